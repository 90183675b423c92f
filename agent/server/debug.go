package server

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/pprof"
	"strings"
	"time"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/agent/kernel"
	"github.com/unstale/unstale/status/noderecovery"
)

// debugAPIVersion stands in each debug answer. Its JSON is stable.
const debugAPIVersion = "unstale.dev/debug/v1"

// A debugHead begins each debug answer.
type debugHead struct {
	APIVersion string    `json:"apiVersion"`
	Kind       string    `json:"kind"`
	Node       string    `json:"node"`
	Time       time.Time `json:"time"`
}

// A debugList is a debug answer with items.
type debugList[T any] struct {
	debugHead
	Items []T `json:"items"`
	More  int `json:"more,omitempty"` // how many the limit left out
}

// A debugStatus is the answer to /debug/status.
type debugStatus struct {
	debugHead
	Status Status `json:"status"`
}

// head begins an answer now.
func (v *View) head(kind string) debugHead {
	return debugHead{debugAPIVersion, kind, v.Node, time.Now().UTC()}
}

// maxProfiles is how many profiles are taken at once.
const maxProfiles = 2

// allParameters are those that a query may have.
var allParameters = []string{"target", "key", "reason", "limit"}

// serveList serves the items that a request asks for with these parameters, most at most.
func serveList[T any](v *View, kind string, most int, parameters []string,
	items func(Query) (found []T, more int)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		q, err := parseQuery(r.URL.RawQuery, most, parameters...)
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		found, more := items(q)
		sendJSON(w, debugList[T]{v.head(kind), found, more})
	}
}

func sendJSON(w http.ResponseWriter, answer any) {
	w.Header().Set("Content-Type", "application/json")
	encoder := json.NewEncoder(w)
	encoder.SetIndent("", "  ")
	_ = encoder.Encode(answer) // an error here is a client that went away
}

// NewHandler serves the page, /healthz, /readyz, /debug and, with profiling, /debug/pprof.
func NewHandler(v *View, profiling bool) *http.ServeMux {
	mux := http.NewServeMux()
	mux.HandleFunc("/healthz", serveHealth)
	mux.HandleFunc("/readyz", func(w http.ResponseWriter, r *http.Request) {
		conditions := v.Conditions()
		if !onLoopback(r) { // anybody may ask there
			for i := range conditions {
				if conditions[i].Message != "" {
					conditions[i].Message = "see /debug/status or the agent's log"
				}
			}
		}
		ready, text := readiness(conditions, r.URL.Query().Has("verbose"))
		w.Header().Set("Content-Type", "text/plain; charset=utf-8")
		if !ready {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
		fmt.Fprint(w, text)
	})
	debug := http.NewServeMux()
	mux.Handle("/", fewAtOnce(debug, maxAnswers))
	servePages(debug, v)
	debug.HandleFunc("/debug/status", func(w http.ResponseWriter, r *http.Request) {
		if _, err := parseQuery(r.URL.RawQuery, 1); err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		sendJSON(w, debugStatus{v.head("Status"), v.Status()})
	})
	debug.HandleFunc("/debug/members", serveList(v, "Members", maxItems, []string{"key", "limit"},
		func(q Query) ([]Member, int) {
			return pick(v.Members(), q.Limit, func(m *Member) bool { return matches(q.Key, m.Name) })
		}))
	debug.HandleFunc("/debug/owners", serveList(v, "Owners", maxItems, []string{"target", "key", "limit"},
		func(q Query) ([]Owner, int) {
			return pick(v.Owners(), q.Limit, func(o *Owner) bool {
				return matches(q.Target, o.Target) && matches(q.Key, o.Key)
			})
		}))
	debug.HandleFunc("/debug/targets", serveList(v, "Targets", maxItems, allParameters, func(q Query) ([]Target, int) {
		return q.findings(v.Targets())
	}))
	debug.HandleFunc("/debug/recovery", serveList(v, "Recovery", maxItems, []string{"key", "reason", "limit"},
		func(q Query) ([]Target, int) {
			q.Target = noderecovery.Target
			return q.findings(v.Targets())
		}))
	debug.HandleFunc("/debug/lost-addresses", serveList(v, "LostAddresses", maxItems, allParameters,
		func(q Query) ([]kernel.LostAddress, int) {
			return q.lostAddresses(v.LostAddresses())
		}))
	debug.HandleFunc("/debug/decisions", serveList(v, "Decisions", maxDecisions, allParameters,
		func(q Query) ([]Decision, int) {
			return v.Decisions.Find(q), 0
		}))
	debug.HandleFunc("/debug/config", serveList(v, "Config", 1, nil, func(Query) ([]*config.Config, int) {
		return []*config.Config{v.Config()}, 0
	}))
	if profiling {
		profiles := http.NewServeMux()
		mux.Handle("/debug/pprof/", fewAtOnce(profiles, maxProfiles))
		profiles.HandleFunc("/debug/pprof/", pprof.Index)
		profiles.HandleFunc("/debug/pprof/cmdline", pprof.Cmdline)
		profiles.HandleFunc("/debug/pprof/profile", pprof.Profile)
		profiles.HandleFunc("/debug/pprof/symbol", pprof.Symbol)
		profiles.HandleFunc("/debug/pprof/trace", pprof.Trace)
	}
	return mux
}

// newMetricsHandler serves /metrics and /healthz.
func newMetricsHandler(metrics http.Handler) *http.ServeMux {
	mux := http.NewServeMux()
	mux.Handle("/metrics", metrics)
	mux.HandleFunc("/healthz", serveHealth)
	return mux
}

// serveHealth says that the process runs. That it answers is all there is to say: an agent that cannot work waits until
// it can, and a restart would help nobody.
func serveHealth(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	fmt.Fprintln(w, "ok")
}

// readiness reports whether all conditions hold, with a line for each that does not, or (verbose) for each.
func readiness(conditions []Condition, verbose bool) (bool, string) {
	ready := true
	var text strings.Builder
	for _, c := range conditions {
		ready = ready && c.OK
		mark, what := "+", c.Message
		if !c.OK {
			mark = "-"
		} else if what == "" {
			what = "ok"
		}
		if verbose {
			fmt.Fprintf(&text, "[%s] %s: %s\n", mark, c.Name, what)
		} else if !c.OK {
			fmt.Fprintf(&text, "%s: %s\n", c.Name, what)
		}
	}
	switch {
	case ready:
		text.WriteString("ready\n")
	case verbose:
		text.WriteString("not ready\n")
	}
	return ready, text.String()
}
