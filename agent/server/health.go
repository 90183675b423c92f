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

// serveReadyz responds with 503 if any readiness condition fails. With the query parameter "verbose", the response also
// lists the conditions that pass.
func (v *View) serveReadyz(w http.ResponseWriter, r *http.Request) {
	conditions := v.Conditions()
	if !onLoopback(r) { // do not reveal details to unauthenticated remote clients
		for i := range conditions {
			if conditions[i].Message != "" {
				conditions[i].Message = "see /debug/status or the agent's log"
			}
		}
	}
	text, ready := formatReadiness(conditions, r.URL.Query().Has("verbose"))
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	if !ready {
		w.WriteHeader(http.StatusServiceUnavailable)
	}
	fmt.Fprint(w, text)
}

// formatReadiness returns the body of a /readyz response, and whether all conditions pass. By default, the body is
// either "ready" or a list of the failed conditions. If verbose is set, it lists every condition, marked with [+] or
// [-], followed by "ready" or "not ready".
func formatReadiness(conditions []Condition, verbose bool) (string, bool) {
	ready := true
	var text strings.Builder
	for _, c := range conditions {
		ready = ready && c.OK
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
	return text.String(), ready
}
