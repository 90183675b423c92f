package server

import (
	"encoding/json"
	"net/http"
	"slices"
	"time"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/agent/kernel"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/status/noderecovery"
	"github.com/unstale/unstale/status/verdict"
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

// debugList is the response to all debug requests except /debug/status.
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

func (v *View) newHeader(kind string) debugHeader {
	return debugHeader{APIVersion: debugAPIVersion, Kind: kind, Node: v.Node, Time: time.Now().UTC()}
}

// allParameters lists the query parameters that a Query can hold.
var allParameters = []string{"target", "key", "reason", "limit"}

// registerDebugAPI adds the JSON endpoints under /debug to mux. See newListHandler for the arguments of each list
// endpoint.
func registerDebugAPI(mux *http.ServeMux, v *View) {
	mux.HandleFunc("/debug/status", v.serveStatus)
	mux.Handle("/debug/members", newListHandler(v, "Members", v.listMembers, maxItems, "key", "limit"))
	mux.Handle("/debug/owners", newListHandler(v, "Owners", v.listOwners, maxItems, "target", "key", "limit"))
	mux.Handle("/debug/targets", newListHandler(v, "Targets", v.listTargets, maxItems, allParameters...))
	mux.Handle("/debug/recovery", newListHandler(v, "Recovery", v.listRecovery, maxItems, "key", "reason", "limit"))
	mux.Handle("/debug/released-ips", newListHandler(v, "ReleasedIPs", v.listReleasedIPs, maxItems, allParameters...))
	mux.Handle("/debug/decisions", newListHandler(v, "Decisions", v.listDecisions, maxDecisions, allParameters...))
	mux.Handle("/debug/config", newListHandler(v, "Config", v.listConfig, 1))
}

// serveStatus responds with the agent's Status. It rejects requests that have query parameters.
func (v *View) serveStatus(w http.ResponseWriter, r *http.Request) {
	if _, err := parseParameters(r.URL.RawQuery); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	writeJSON(w, debugStatus{debugHeader: v.newHeader("Status"), Status: v.Status()})
}

// listFunc returns the items that match a query, and the number of matches that its limit omitted.
type listFunc[T any] func(Query) (items []T, more int)

// newListHandler returns a handler that responds with a debugList of the given kind. The handler calls list to get the
// items. It rejects query parameters other than the given names, and a "limit" above maxLimit.
func newListHandler[T any](v *View, kind string, list listFunc[T], maxLimit int, parameters ...string) http.Handler {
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

// listMembers returns the gossip members whose name matches the query's key.
func (v *View) listMembers(q Query) ([]Member, int) {
	return filterItems(v.Members(), q.Limit, func(m *Member) bool { return matches(q.Key, m.Name) })
}

// listOwners returns the election keys and their owners, filtered by q.Target and q.Key.
func (v *View) listOwners(q Query) ([]Owner, int) {
	return filterItems(v.Owners(), q.Limit, func(o *Owner) bool {
		return matches(q.Target, o.Target) && matches(q.Key, o.Key)
	})
}

// listTargets returns the targets that match q.Target. Each target includes only its matching findings. q.Limit applies
// to the findings of all targets together, and more counts the findings beyond the limit.
//   - Without q.Key and q.Reason, all findings match except those about ordinary live state (see IsRoutine).
//   - With q.Key or q.Reason, a target with no findings to return is omitted. The exception is a target that has other
//     owners or is Pending.
func (v *View) listTargets(q Query) (targets []Target, more int) {
	unfiltered := q.Key == "" && q.Reason == ""
	include := func(f *verdict.Finding) bool {
		if unfiltered {
			return !IsRoutine(f)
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
		findingsIncomplete := target.HasOtherOwners || target.State == v1alpha1.Pending
		if unfiltered || len(resources) > 0 || findingsIncomplete {
			targets = append(targets, target)
		}
	}
	return targets, more
}

// listRecovery is listTargets for the node recovery target.
func (v *View) listRecovery(q Query) ([]Target, int) {
	q.Target = noderecovery.Target
	return v.listTargets(q)
}

// listReleasedIPs returns the IPs that pods on this node have released, filtered by q. If q.Key is set, the IP must
// equal q.Key. In addition, one of these must hold:
//   - One of the IP's kernel tables matches both q.Target and q.Reason.
//   - q.Target is empty, and q.Reason matches the reason for the release.
func (v *View) listReleasedIPs(q Query) ([]kernel.ReleasedIP, int) {
	matchesTable := func(table kernel.ReleasedIPTable) bool {
		return matches(q.Target, table.Target) && matches(q.Reason, table.Reason)
	}
	return filterItems(v.ReleasedIPs(), q.Limit, func(released *kernel.ReleasedIP) bool {
		if !matches(q.Key, released.IP) {
			return false
		}
		if q.Target == "" && matches(q.Reason, released.Reason) {
			return true
		}
		return slices.ContainsFunc(released.Tables, matchesTable)
	})
}

func (v *View) listDecisions(q Query) ([]DecisionRecord, int) {
	return v.Decisions.Find(q)
}

// listConfig returns the configuration in use as a list of one item, so that it has the format of the other responses.
func (v *View) listConfig(Query) ([]*config.Config, int) {
	return []*config.Config{v.Config()}, 0
}
