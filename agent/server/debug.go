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

// debugAPIVersion identifies the JSON format of debug responses.
const debugAPIVersion = "unstale.dev/debug/v1"

// debugHeader holds the fields that all debug responses share.
type debugHeader struct {
	APIVersion string    `json:"apiVersion"`
	Kind       string    `json:"kind"`
	Node       string    `json:"node"`
	Time       time.Time `json:"time"`
}

// debugList is a response with items.
type debugList[T any] struct {
	debugHeader
	Items []T `json:"items"`
	More  int `json:"more,omitempty"` // number of items omitted by the limit
}

// debugStatus is the response to /debug/status.
type debugStatus struct {
	debugHeader
	Status Status `json:"status"`
}

func (v *View) head(kind string) debugHeader {
	return debugHeader{debugAPIVersion, kind, v.Node, time.Now().UTC()}
}

// maxProfiles limits concurrent pprof requests.
const maxProfiles = 2

// allParameters lists the supported query parameters.
var allParameters = []string{"target", "key", "reason", "limit"}

// serveList returns a handler that accepts the given query parameters and serves up to maxCount items.
func serveList[T any](v *View, kind string, maxCount int, parameters []string,
	items func(Query) (found []T, more int)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		q, err := parseQuery(r.URL.RawQuery, maxCount, parameters...)
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		found, more := items(q)
		sendJSON(w, debugList[T]{v.head(kind), found, more})
	}
}

func sendJSON(w http.ResponseWriter, response any) {
	w.Header().Set("Content-Type", "application/json")
	encoder := json.NewEncoder(w)
	encoder.SetIndent("", "  ")
	_ = encoder.Encode(response) // fails only if the client disconnects
}

// NewHandler serves the page, /healthz, /readyz, /debug and, with profiling, /debug/pprof.
func NewHandler(v *View, profiling bool) *http.ServeMux {
	mux := http.NewServeMux()
	mux.HandleFunc("/healthz", serveHealth)
	mux.HandleFunc("/readyz", func(w http.ResponseWriter, r *http.Request) {
		conditions := v.Conditions()
		if !onLoopback(r) { // the request is unauthenticated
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
	mux.Handle("/", limitConcurrency(debug, maxDebugRequests))
	registerPage(debug, v)
	debug.HandleFunc("/debug/status", func(w http.ResponseWriter, r *http.Request) {
		if _, err := parseParameters(r.URL.RawQuery); err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		sendJSON(w, debugStatus{v.head("Status"), v.Status()})
	})
	debug.HandleFunc("/debug/members", serveList(v, "Members", maxItems, []string{"key", "limit"},
		func(q Query) ([]Member, int) {
			return filterItems(v.Members(), q.Limit, func(m *Member) bool { return matches(q.Key, m.Name) })
		}))
	debug.HandleFunc("/debug/owners", serveList(v, "Owners", maxItems, []string{"target", "key", "limit"},
		func(q Query) ([]Owner, int) {
			return filterItems(v.Owners(), q.Limit, func(o *Owner) bool {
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
	debug.HandleFunc("/debug/released-ips", serveList(v, "ReleasedIPs", maxItems, allParameters,
		func(q Query) ([]kernel.ReleasedIP, int) {
			return q.releasedIPs(v.ReleasedIPs())
		}))
	debug.HandleFunc("/debug/decisions", serveList(v, "Decisions", maxDecisions, allParameters,
		func(q Query) ([]DecisionRecord, int) {
			return v.Decisions.Find(q), 0
		}))
	debug.HandleFunc("/debug/config", serveList(v, "Config", 1, nil, func(Query) ([]*config.Config, int) {
		return []*config.Config{v.Config()}, 0
	}))
	if profiling {
		profiles := http.NewServeMux()
		mux.Handle("/debug/pprof/", limitConcurrency(profiles, maxProfiles))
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

// serveHealth always succeeds. The agent retries after failures, so a restart would not help.
func serveHealth(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	fmt.Fprintln(w, "ok")
}

// readiness reports whether all conditions hold. The text lists the failed conditions, or all of them if verbose is
// set.
func readiness(conditions []Condition, verbose bool) (bool, string) {
	ready := true
	var text strings.Builder
	for _, c := range conditions {
		ready = ready && c.OK
		mark, message := "+", c.Message
		if !c.OK {
			mark = "-"
		} else if message == "" {
			message = "ok"
		}
		if verbose {
			fmt.Fprintf(&text, "[%s] %s: %s\n", mark, c.Name, message)
		} else if !c.OK {
			fmt.Fprintf(&text, "%s: %s\n", c.Name, message)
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
