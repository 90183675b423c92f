package scan

import (
	"fmt"
	"net/http"
	"os"
	"strings"
	"sync"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/liveness"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

func TestMain(m *testing.M) { os.Exit(apiserver.Run(m)) }

var widgets = apiserver.CRD{Group: "scan.example.com"}

// longName is a Node's name that is long enough for its prefixes to count as truncated forms.
var longName = strings.Repeat("x", 40) + "-10"

// newServer returns the shared server, with Widgets and the Nodes live-1, live-2 and longName.
func newServer(t *testing.T) *apiserver.Server {
	server := apiserver.Shared(t)
	server.Install(t, widgets.YAML())
	server.CreateNodes(t, "live-1", "live-2", longName)
	return server
}

// fixture is a namespace to scan.
type fixture struct {
	*testing.T
	server    *apiserver.Server
	proxy     *apiserver.Proxy
	namespace string
}

// newFixture creates a Widget from each text, which holds its fields in YAML flow style, starting within the metadata.
// It starts the deletion of those with the label "deleted".
func newFixture(t *testing.T, server *apiserver.Server, objects ...string) *fixture {
	f := &fixture{T: t, server: server, proxy: server.Proxy(t), namespace: server.Namespace(t)}
	var applied []*unstructured.Unstructured
	for _, fields := range objects {
		applied = append(applied, server.Apply(t, f.namespace, "{apiVersion: scan.example.com/v1, kind: Widget, metadata: "+fields+"}")...)
	}
	for _, obj := range applied {
		if _, deleted := obj.GetLabels()["deleted"]; deleted {
			if err := server.Dynamic().Resource(widgets.GVR()).Namespace(f.namespace).Delete(t.Context(), obj.GetName(), metav1.DeleteOptions{}); err != nil {
				t.Fatal(err)
			}
		}
	}
	return f
}

// scan scans the namespace. target, unless empty, holds the fields of a target for the Widgets in YAML flow style.
func (f *fixture) scan(target string, opts Options) *Result {
	f.Helper()
	client, err := kube.NewClient(f.proxy.Config(), "test")
	if err != nil {
		f.Fatal(err)
	}
	if target != "" {
		kind := "objects"
		if strings.Contains(target, "paths:") {
			kind = "entries"
		}
		cfg, err := config.Parse(fmt.Appendf(nil, "{apiVersion: %s, kind: %s, %s: [{name: widgets, namespace: %s, %s, %s}]}",
			config.APIVersion, config.Kind, kind, f.namespace, "resource: {group: scan.example.com, version: v1, resource: widgets}", target))
		if err != nil {
			f.Fatal(err)
		}
		opts.Targets = cfg.StatusTargets()
	}
	opts.Namespace, opts.Tracker = f.namespace, liveness.NewTracker(client, nil)
	opts.Resources = []kube.APIResource{{GroupVersionResource: widgets.GVR(), Kind: "Widget", Namespaced: true, HasStatus: true}}
	result, err := Cluster(f.Context(), client, opts)
	if err != nil {
		f.Fatal(err)
	}
	return result
}

// describe returns a line for each finding.
func (f *fixture) describe(result *Result) (lines []string) {
	add := func(format string, args ...any) {
		lines = append(lines, strings.ReplaceAll(fmt.Sprintf(format, args...), f.namespace+"/", ""))
	}
	for _, node := range result.Nodes {
		for _, item := range node.Items {
			add("%s: %d %s in %s", node.Name, item.Entries, item.Class, item.Name)
		}
		for _, blocked := range node.Blocks {
			add("%s: blocks %s", node.Name, blocked)
		}
		if len(node.Pods) > 0 {
			add("%s: pods", node.Name)
		}
	}
	for _, guess := range result.PossiblyStale {
		add("guess: %d of %v in %s", guess.Entries, guess.Names, guess.Location)
	}
	for _, failed := range result.NotChecked {
		add("not checked: %s", failed.Reason)
	}
	return lines
}

// TestCluster verifies that each entry of a name without a Node is reported once, by a target or else by discovery.
func TestCluster(t *testing.T) {
	const (
		keep       = "annotations: {unstale.dev/keep: 'true'}"
		nodes      = "status: {nodes: [live-1, live-2, gone-1]}"
		finalizers = "finalizers: [example.com/on-live-1, example.com/on-live-2, example.com/on-gone-1]"
		owner      = "ownerReferences: [{apiVersion: uninstalled.example.com/v1, kind: Pool, name: main, uid: abc}]"
		list       = "trusted: true, paths: [{path: status.nodes}]"
	)
	prefix := strings.TrimSuffix(longName, "0")
	server := newServer(t)
	for name, tc := range map[string]struct {
		objects []string
		target  string
		want    []string
	}{
		"target":           {[]string{"{name: a}, " + nodes}, list, []string{"gone-1: 1 Stale in a"}},
		"untrusted target": {[]string{"{name: a}, " + nodes}, "paths: [{path: status.nodes}]", []string{"guess: 1 of [gone-1] in target widgets"}},
		"no target":        {[]string{"{name: a}, " + nodes}, "", []string{"guess: 1 of [gone-1] in Widget a, status.nodes"}},
		"target for one of two objects": {
			[]string{"{name: a}, " + nodes, "{name: b}, " + nodes}, list + ", names: [a]",
			[]string{"gone-1: 1 Stale in a", "guess: 1 of [gone-1] in widgets, status.nodes"},
		},
		"pattern that excludes the name": {
			[]string{"{name: a}, " + nodes}, "trusted: true, paths: [{path: status.nodes, pattern: '^(live.*)$'}]",
			[]string{"guess: 1 of [gone-1] in Widget a, status.nodes"},
		},
		// The digit must not make discovery mistake the field for data.
		"name twice in a list": {
			[]string{"{name: a}, status: {ipv4Nodes: [live-1, live-2, gone-1, gone-1]}"}, "",
			[]string{"guess: 2 of [gone-1] in Widget a, status.ipv4Nodes"},
		},
		"name twice in a target's list": {
			[]string{"{name: a}, status: {ipv4Nodes: [live-1, live-2, gone-1, gone-1]}"}, "trusted: true, paths: [{path: status.ipv4Nodes}]",
			[]string{"gone-1: 2 Stale in a"},
		},
		"target below a data key": {
			[]string{"{name: a}, status: {pools: {gpu-a: [live-1, live-2, gone-1]}}"}, "trusted: true, paths: [{path: 'status.pools[gpu-a]'}]",
			[]string{"gone-1: 1 Stale in a"},
		},
		"prefix of a Node's name": {
			[]string{"{name: a}, status: {nodes: [live-1, " + longName + ", " + prefix + "]}"}, "",
			[]string{"guess: 1 of [" + prefix + "] in Widget a, status.nodes"},
		},
		"prefix of a Node's name in a target": {
			[]string{"{name: a}, status: {nodes: [live-1, " + prefix + "]}"}, list, []string{"guess: 1 of [" + prefix + "] in target widgets"},
		},
		"owner of an unknown kind": {
			[]string{"{name: gone-1, " + owner + "}", "{name: live-1, " + owner + "}"}, "trusted: true, nodeName: {name: {}}",
			[]string{"gone-1: 1 Blocked in gone-1"},
		},
		"finalizer on an object with an unknown name": {
			[]string{"{name: settings, finalizers: [example.com/in-use]}"}, "nodeName: {name: {}}", []string{"guess: 1 of [settings] in target widgets"},
		},
		"finalizer that holds a deletion": {
			[]string{"{name: a, " + finalizers + "}", "{name: b, labels: {deleted: x}, finalizers: [example.com/on-gone-2]}"},
			"trusted: true, paths: [{path: metadata.finalizers, pattern: '^example[.]com/on-(.+)$'}]",
			[]string{"gone-2: 1 Stale in b", "gone-2: blocks deletion of Widget b", "gone-1: 1 Stale in a"},
		},
		"finalizers and status": {
			[]string{"{name: a, " + finalizers + "}, " + nodes}, "",
			[]string{"guess: 1 of [gone-1] in Widget a, metadata.finalizers", "guess: 1 of [gone-1] in Widget a, status.nodes"},
		},
		"kept object":     {objects: []string{"{name: a, " + keep + ", " + finalizers + "}, " + nodes}},
		"short finalizer": {objects: []string{"{name: a, finalizers: [live-1-deleted]}"}},
		"finalizer at the length limit": {
			[]string{"{name: a, finalizers: [" + strings.Repeat("y", 55) + "-deleted]}"}, "",
			[]string{"not checked: finalizers that may hold a truncated or hashed node name"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, server, tc.objects...)
			framework.Equal(t, f.describe(f.scan(tc.target, Options{})), tc.want)
			if !strings.Contains(tc.target, "names:") { // a request for each object would be too slow
				framework.Equal(t, len(f.proxy.Matching("GET "+widgets.Name())), 0)
			}
		})
	}
}

// TestOtherEvidenceVerifiesName covers an untrusted target, of whose names a pod proves one to have been a Node's.
func TestOtherEvidenceVerifiesName(t *testing.T) {
	f := newFixture(t, newServer(t), "{name: a}, status: {nodes: [live-1, gone-1, zone-1]}")
	f.applyPod("gone-1")
	const target = "paths: [{path: status.nodes}]"
	result := f.scan(target, Options{})
	framework.Equal(t, f.describe(result), []string{"gone-1: 1 Stale in a", "gone-1: pods", "guess: 1 of [zone-1] in target widgets"})
	framework.Equal(t, result.Nodes[0].Items[0].NeedsNodeFlag, true)
	framework.Equal(t, f.describe(f.scan(target, Options{Node: "zone-1"})), []string{"zone-1: 1 Unverified in a"})
}

func (f *fixture) applyPod(node string) {
	f.server.Apply(f, f.namespace, `{apiVersion: v1, kind: Pod, metadata: {name: web},
		spec: {nodeName: `+node+`, containers: [{name: c, image: none}]}, status: {startTime: '2020-01-01T00:00:00Z'}}`)
}

// TestJoiningNodeIsNotReported lets a node join while the scan reads the only object that names it.
func TestJoiningNodeIsNotReported(t *testing.T) {
	server := newServer(t)
	const list = "{name: a}, status: {nodes: [live-1, live-2, new-1]}"
	for name, tc := range map[string]struct{ object, target, class string }{
		"target":    {list, "trusted: true, paths: [{path: status.nodes}]", "LIST " + widgets.Name()},
		"discovery": {list, "", "LIST " + widgets.Name()},
		"pod":       {"{name: a}", "", "LIST pods"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, server, tc.object)
			if name == "pod" {
				f.applyPod("new-1")
			}
			framework.Equal(t, len(f.describe(f.scan(tc.target, Options{}))), 1)

			join := sync.OnceFunc(func() { server.CreateNodes(t, "new-1") })
			f.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
				if apiserver.Class(r) == tc.class {
					join()
				}
				return nil
			})
			framework.Equal(t, f.describe(f.scan(tc.target, Options{})), nil)
		})
	}
}
