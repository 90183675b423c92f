package server

import (
	"cmp"
	"fmt"
	"net/http"
	"strings"
)

// serveHealthz always succeeds. The agent retries after failures, so a restart would not help.
func serveHealthz(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	fmt.Fprintln(w, "ok")
}

// serveReadyz lists the conditions that fail, or all of them with the query parameter "verbose".
func (v *View) serveReadyz(w http.ResponseWriter, r *http.Request) {
	verbose := r.URL.Query().Has("verbose")
	ready := true
	var text strings.Builder
	for _, c := range v.Conditions() {
		ready = ready && c.OK
		if c.Message != "" && !onLoopback(r) { // do not reveal details to unauthenticated remote clients
			c.Message = "see /debug/status or the agent's log"
		}
		switch {
		case verbose && c.OK:
			fmt.Fprintf(&text, "[+] %s: %s\n", c.Name, cmp.Or(c.Message, "ok"))
		case verbose:
			fmt.Fprintf(&text, "[-] %s: %s\n", c.Name, c.Message)
		case !c.OK:
			fmt.Fprintf(&text, "%s: %s\n", c.Name, c.Message)
		}
	}
	switch {
	case ready:
		text.WriteString("ready\n")
	case verbose:
		text.WriteString("not ready\n")
	}

	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	if !ready {
		w.WriteHeader(http.StatusServiceUnavailable)
	}
	fmt.Fprint(w, text.String())
}
