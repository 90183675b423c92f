package sweep

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// TestNamedNodes verifies that Target.Nodes limits an unattended sweep, makes it trust exactly those names, and overrides
// no other safeguard.
func TestNamedNodes(t *testing.T) {
	long := "pool-" + strings.Repeat("x", 40)
	cut := strings.Repeat("x", 63)
	gone := numbered("gone-%d", 10)
	deleted := func(name, hostname string, held bool) func(*virtualCluster) {
		return func(f *virtualCluster) {
			f.reportDeletion(v1alpha1.DeletedNode{Name: name, Hostname: hostname, Held: held, DeletionTime: metav1.NewTime(time.Now().Add(-time.Minute))})
		}
	}
	for _, tc := range []struct {
		name                       string
		nodes, items, named, wants []string // wants has the items that are removed
		trusted                    bool
		before, duringGracePeriod  func(*virtualCluster)
	}{
		{name: "never seen", items: []string{"a", "b", "c", "a1"}, named: []string{"a", "c"}, wants: []string{"a", "c"}},
		{name: "other stale nodes", trusted: true, items: []string{"a", "b", "a1"}, named: []string{"a"}, wants: []string{"a"}},
		{name: "an alias is not trusted", items: []string{"a", "a.eu", "a.eu.example"}, named: []string{"a.eu"}, wants: []string{"a.eu"}},
		{name: "stale aliases", trusted: true, items: []string{"a", "a.eu", "a.us"}, named: []string{"a.eu"}, wants: []string{"a", "a.eu"}},
		{name: "hostname of a deleted Node", before: deleted("a", "host", false), items: []string{"host"}, named: []string{"a"}},
		{name: "trusted hostname of a deleted Node", trusted: true, before: deleted("a", "host", false), items: []string{"host"}, named: []string{"a"}, wants: []string{"host"}},
		{name: "a truncated name is not trusted", items: []string{cut}, named: []string{cut + "y"}},
		{name: "stale truncated name", trusted: true, items: []string{cut}, named: []string{cut + "y"}, wants: []string{cut}},
		{name: "numbered sibling", trusted: true, items: []string{long + "1"}, named: []string{long + "10"}},

		{name: "truncated name of a Node too", trusted: true, nodes: []string{cut + "z"}, items: []string{cut}, named: []string{cut + "y", cut}},
		{name: "existing Node", nodes: []string{"a"}, items: []string{"a"}, named: []string{"a"}},
		{name: "short name of a Node", nodes: []string{"a.example"}, items: []string{"a"}, named: []string{"a"}},
		{name: "long name of a Node", nodes: []string{"a"}, items: []string{"a.example"}, named: []string{"a.example"}},
		{name: "prefix of a Node", nodes: []string{long + "1"}, items: []string{long}, named: []string{long}},
		{name: "IP", items: []string{"10.0.0.1"}, named: []string{"10.0.0.1"}},
		{name: "running agent", before: func(f *virtualCluster) { f.tracker.SetMember("a", true) }, items: []string{"a"}, named: []string{"a"}},
		{name: "report-only target", before: func(f *virtualCluster) { f.target.ReportOnly = true }, items: []string{"a"}, named: []string{"a"}},
		{name: "Report mode", before: func(f *virtualCluster) { f.target.Mode = status.Report }, items: []string{"a"}, named: []string{"a"}},
		{name: "grace period", duringGracePeriod: func(f *virtualCluster) { f.createNodes("a") }, items: []string{"a"}, named: []string{"a"}},
		{name: "confirming list", duringGracePeriod: func(f *virtualCluster) { f.nodes.Insert("a.example") }, items: []string{"a"}, named: []string{"a"}},
		{
			name: "failing list", items: []string{"a"}, named: []string{"a"},
			duringGracePeriod: func(f *virtualCluster) { f.fault = apiserver.On("LIST nodes", serverError) },
		},

		{name: "maxStale counts other stale nodes", trusted: true, items: gone, named: gone[:1]},
		{name: "maxStale counts other unseen names", items: gone, named: gone[:1]},
		{name: "maxStale counts other live nodes", nodes: liveNodes(10), items: slices.Concat(gone, liveNodes(10)), named: gone, wants: gone},
		{name: "hold of the agents", before: deleted("a", "", true), items: []string{"a"}, named: []string{"a"}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			items := append([]string{"live"}, tc.items...)
			inVirtualTime(t, append([]string{"live"}, tc.nodes...), items, func(f *virtualCluster) {
				f.target.Nodes, f.target.Trusted, f.target.MaxStale = tc.named, tc.trusted, status.DefaultMaxStale
				f.start()
				if tc.before != nil {
					tc.before(f)
				}
				plan := NewPlan(f.client, f.tracker)
				plan.SkipOverLimit = true
				if err := plan.Add(f.Context(), f.target); err != nil {
					f.Fatal(err)
				}
				must(plan.Execute(f.Context(), ExecuteOptions{Wait: func(_ context.Context, end time.Time) {
					if tc.duringGracePeriod != nil {
						tc.duringGracePeriod(f)
					}
					time.Sleep(time.Until(end))
				}}))
				f.expectRemaining(slices.DeleteFunc(slices.Clone(items), func(item string) bool { return slices.Contains(tc.wants, item) })...)
			})
		})
	}
}

// TestNamedNodesKeepProtectedObjects covers the safeguards that depend on the metadata of an object.
func TestNamedNodesKeepProtectedObjects(t *testing.T) {
	f := newFixture(t, liveNodes(1), noWidget)
	f.target.Paths, f.target.Objects = nil, &status.Objects{NodeName: status.NodeNameSource{Label: "node"}}
	truncated := strings.Repeat("x", document.TruncatedLabelLength)
	f.target.Trusted, f.target.Nodes = false, []string{"gone", "long" + truncated, truncated + "y"}
	for name, metadata := range map[string]string{
		"plain":     "labels: {node: gone}",
		"annotated": `labels: {node: gone}, annotations: {unstale.dev/keep: "true"}`,
		"managed":   "labels: {node: gone, app.kubernetes.io/managed-by: Helm}",
		"owned":     "labels: {node: gone}, ownerReferences: [{apiVersion: apps/v1, kind: Deployment, name: d, uid: u}]",
		"long":      "labels: {node: long" + truncated + "}",
		"truncated": "labels: {node: " + truncated + "}",
	} {
		f.applyObject(name, metadata, "")
	}
	must(f.newPlan().Execute(f.Context(), ExecuteOptions{}))
	f.expectRemaining("annotated", "managed", "owned", "truncated")
}
