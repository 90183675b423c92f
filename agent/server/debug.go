package server

import (
	"encoding/json"
	"net/http"
	"time"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status"
)

type debugHeader struct {
	APIVersion string    `json:"apiVersion"`
	Kind       string    `json:"kind"`
	Node       string    `json:"node"`
	Time       time.Time `json:"time"`
}

// debugList is the response to all debug requests except /debug/status.
type debugList[T any] struct {
	debugHeader
	Items []T `json:"items"`
	More  int `json:"more,omitempty"` // number of items omitted by the limit
}

type debugStatus struct {
	debugHeader
	Status Status `json:"status"`
}

func (v *View) newHeader(kind string) debugHeader {
	return debugHeader{APIVersion: "unstale.dev/debug/v1", Kind: kind, Node: v.Node, Time: time.Now().UTC()}
}

// allParameters lists the query parameters that a Query can hold.
var allParameters = []string{"target", "key", "reason", "limit"}

func registerDebugAPI(mux *http.ServeMux, v *View) {
	mux.HandleFunc("/debug/status", func(w http.ResponseWriter, r *http.Request) {
		if _, err := parseParameters(r.URL.RawQuery); err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		writeJSON(w, debugStatus{debugHeader: v.newHeader("Status"), Status: v.Status()})
	})

	members := func(q Query) ([]Member, int) {
		return filterItems(v.Members(), q.Limit, func(m *Member) bool { return matches(q.Key, m.Name) })
	}
	owners := func(q Query) ([]Owner, int) {
		return filterItems(v.Owners(), q.Limit, func(o *Owner) bool { return matches(q.Target, o.Target) && matches(q.Key, o.Key) })
	}
	released := func(q Query) ([]ReleasedIP, int) {
		return filterItems(v.ReleasedIPs(), q.Limit, func(r *ReleasedIP) bool { return matches(q.Key, r.IP) && matches(q.Reason, string(r.Reason)) })
	}
	configs := func(Query) ([]*config.Config, int) { return []*config.Config{v.Config()}, 0 }

	mux.Handle("/debug/members", newListHandler(v, "Members", members, maxItems, "key", "limit"))
	mux.Handle("/debug/owners", newListHandler(v, "Owners", owners, maxItems, "target", "key", "limit"))
	mux.Handle("/debug/targets", newListHandler(v, "Targets", v.listTargets, maxItems, allParameters...))
	mux.Handle("/debug/released-ips", newListHandler(v, "ReleasedIPs", released, maxItems, "key", "reason", "limit"))
	mux.Handle("/debug/decisions", newListHandler(v, "Decisions", v.Decisions.Find, maxDecisions, allParameters...))
	mux.Handle("/debug/config", newListHandler(v, "Config", configs, 1))
}

// newListHandler serves a debugList. list returns the items that match a query, and the number that its limit omitted.
func newListHandler[T any](v *View, kind string, list func(Query) ([]T, int), maxLimit int, parameters ...string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		q, err := parseQuery(r.URL.RawQuery, maxLimit, parameters...)
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		items, more := list(q)
		writeJSON(w, debugList[T]{debugHeader: v.newHeader(kind), Items: items, More: more})
	})
}

func writeJSON(w http.ResponseWriter, response any) {
	w.Header().Set("Content-Type", "application/json")
	encoder := json.NewEncoder(w)
	encoder.SetIndent("", "  ")
	_ = encoder.Encode(response) // fails only if the client disconnects
}

// listTargets returns the matching targets with their matching findings. q.Limit and more count the findings of all
// targets together.
func (v *View) listTargets(q Query) (targets []Target, more int) {
	unfiltered := q.Key == "" && q.Reason == ""
	include := func(f *verdict.Finding) bool {
		if unfiltered {
			return !f.IsRoutine()
		}
		return matches(q.Key, f.Key) && matches(q.Reason, string(f.Reason))
	}

	targets = []Target{}
	remaining := q.Limit
	for _, target := range v.Targets() {
		if !matches(q.Target, target.Target) {
			continue
		}

		resources := []status.ResourceReport{}
		for _, resource := range target.Resources {
			findings, omitted := filterItems(resource.Findings, remaining, include)
			remaining -= len(findings)
			more += omitted
			if len(findings) > 0 {
				resource.Findings = findings
				resources = append(resources, resource)
			}
		}
		target.Resources = resources

		// A match could still exist on another agent, or turn up in a pending sweep.
		mayMatch := target.HasOtherOwners || target.State == v1alpha1.Pending
		if unfiltered || len(resources) > 0 || mayMatch {
			targets = append(targets, target)
		}
	}
	return targets, more
}
