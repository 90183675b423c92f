package controller_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/agent/controller"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/sweep"
	"github.com/unstale/unstale/status/verdict"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

func TestMain(m *testing.M) { os.Exit(apiserver.Run(m)) }

// exampleTB lets examples, which have no testing.T, use the shared API server.
type exampleTB struct{ testing.TB }

func (exampleTB) Helper()                           {}
func (exampleTB) Fatal(args ...any)                 { panic(fmt.Sprint(args...)) }
func (exampleTB) Fatalf(format string, args ...any) { panic(fmt.Sprintf(format, args...)) }

var widgetResource = schema.GroupVersionResource{Group: "example.com", Version: "v1", Resource: "widgets"}

// widgetYAML returns a Widget whose status.nodes is the given YAML map.
func widgetYAML(name, nodes string) string {
	return fmt.Sprintf(`apiVersion: example.com/v1
kind: Widget
metadata: {name: %s}
status: {nodes: %s}`, name, nodes)
}

// newClient prepares the shared API server and returns a client for it. The Widget default/shared has the keys "live" and
// "deleted", and only the former has a Node.
func newClient() *kube.Client {
	var t exampleTB
	cluster := apiserver.Shared(t)
	cluster.Install(t, apiserver.CRD{Group: "example.com"}.YAML())
	cluster.Apply(t, "", "apiVersion: v1\nkind: Node\nmetadata: {name: live}")
	cluster.Apply(t, "default", widgetYAML("shared", "{live: Ready, deleted: Ready}"))

	client, err := kube.NewClient(cluster.Config(), "my-agent")
	if err != nil {
		t.Fatal(err)
	}
	return client
}

// newTarget returns a target for status.nodes of all Widgets.
func newTarget(mode status.Mode) status.Target {
	return status.Target{
		Resource:    widgetResource,
		Paths:       []document.EntryPath{{Path: document.FieldPath{"status", "nodes"}}},
		Mode:        mode,
		Trusted:     true,
		GracePeriod: time.Second,
	}
}

// startController runs a Controller in the cluster that newClient prepares, until the test ends.
func startController(t *testing.T, opts controller.Options, target status.Target) *controller.Controller {
	t.Helper()
	c, err := controller.New(newClient(), opts, target)
	if err != nil {
		t.Fatal(err)
	}
	var wg sync.WaitGroup
	wg.Go(func() { c.Run(t.Context()) })
	t.Cleanup(wg.Wait)
	return c
}

// getKeys returns the sorted keys of status.nodes in the Widget default/shared.
func getKeys(t *testing.T) []string {
	t.Helper()
	widget := apiserver.Shared(t).Get(t, widgetResource, "default", "shared")
	nodes, _, _ := unstructured.NestedMap(widget.Object, "status", "nodes")
	return slices.Sorted(maps.Keys(nodes))
}

// TestZeroOptions verifies that a Controller works with default options. newClient creates a Widget with two keys. The
// Controller must remove "deleted", which has no Node, and keep "live".
func TestZeroOptions(t *testing.T) {
	startController(t, controller.Options{}, newTarget(status.Enforce))
	apiserver.Eventually(t, "the removal", func() error {
		if got := getKeys(t); !slices.Equal(got, []string{"live"}) {
			return fmt.Errorf("got keys %v", got)
		}
		return nil
	})
}

// TestUnsetModeNeverWrites verifies that a target without a mode keeps a stale entry, even after the grace period.
// newClient creates the stale entry: the Widget key "deleted".
func TestUnsetModeNeverWrites(t *testing.T) {
	const unsetMode status.Mode = ""
	var expired atomic.Int64
	opts := controller.Options{
		OnResult: func(_ *status.Target, _, result *sweep.Result, _ time.Duration) {
			removable := result.Report.Count(verdict.Remove)
			expired.Add(int64(removable))
		},
	}
	startController(t, opts, newTarget(unsetMode))

	apiserver.Eventually(t, "the grace period", func() error {
		if expired.Load() == 0 {
			return errors.New("no entry has expired")
		}
		return nil
	})
	framework.Equal(t, getKeys(t), []string{"deleted", "live"})
}

// TestNewRejectsInvalidInput verifies that New fails for negative options and for an empty target.
func TestNewRejectsInvalidInput(t *testing.T) {
	for _, opts := range []controller.Options{{Workers: -1}, {ResyncInterval: -1}} {
		if _, err := controller.New(nil, opts); err == nil {
			t.Errorf("%+v was accepted", opts)
		}
	}
	if _, err := controller.New(nil, controller.Options{}, status.Target{}); err == nil {
		t.Error("an empty target was accepted")
	}
}

// TestNonOwnerRecordsDeletedNodes verifies that a Controller records the name of a deleted Node even if the Controller
// owns nothing. An untrusted target needs that record: an owner can fail together with its Node, and the next owner may
// never have seen that Node.
func TestNonOwnerRecordsDeletedNodes(t *testing.T) {
	target := newTarget(status.Enforce)
	target.Trusted = false // a key is removed only if it is known to have named a Node
	history := &sweep.History{}
	opts := controller.Options{
		Sweep: sweep.Options{History: history},
		Owns:  func(*status.Target, types.NamespacedName) bool { return false },
	}
	c := startController(t, opts, target)
	nodes := c.Tracker().Source(nil)
	if err := nodes.WaitForSync(t.Context()); err != nil {
		t.Fatal(err)
	}

	cluster := apiserver.Shared(t)
	cluster.CreateNodes(t, "short-lived")
	cluster.DeleteNode(t, "short-lived")

	apiserver.Eventually(t, "the record", func() error {
		records, _ := history.Merge(nil, time.Now()) // merging nothing returns the current records
		if len(records) != 1 || records[0].Name != "short-lived" || !records[0].Known {
			return fmt.Errorf("got records %v", records)
		}
		return nil
	})
}

// TestOverloadedServerGetsFewerWrites verifies that workers pause after a timeout. The API server completes a patch
// only if no other patch overlaps it. The Controller must still remove all stale entries.
func TestOverloadedServerGetsFewerWrites(t *testing.T) {
	const widgets = 8 // two for each worker, with one stale entry each
	cfg := newClient().Config()
	cluster := apiserver.Shared(t)
	target := newTarget(status.Enforce)
	target.Namespace = cluster.Namespace(t)
	for i := range widgets {
		name := fmt.Sprintf("w%d", i)
		cluster.Apply(t, target.Namespace, widgetYAML(name, "{deleted: Ready}"))
	}

	cfg.Wrap(func(next http.RoundTripper) http.RoundTripper { return &overloadedTransport{next: next} })
	client, err := kube.NewClient(cfg, "test")
	if err != nil {
		t.Fatal(err)
	}

	// Run the Controller until it has removed every entry, or for a minute.
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	var removed atomic.Int64
	opts := controller.Options{
		ResyncInterval: time.Second,
		OnResult: func(_ *status.Target, _, result *sweep.Result, _ time.Duration) {
			total := removed.Add(int64(result.Report.Removed()))
			if total == widgets {
				cancel()
			}
		},
	}
	c, err := controller.New(client, opts, target)
	if err != nil {
		t.Fatal(err)
	}
	c.Run(ctx)
	framework.Equal(t, removed.Load(), int64(widgets))
}

// overloadedTransport makes a patch hang until it is canceled if another patch is in flight.
type overloadedTransport struct {
	next    http.RoundTripper
	patches atomic.Int64 // the number of patches in flight
}

// RoundTrip simulates an overloaded API server. It delays each patch. If another patch is in flight after the delay,
// RoundTrip blocks until the request is canceled. Other requests pass through.
func (o *overloadedTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	if req.Method == http.MethodPatch {
		o.patches.Add(1)
		defer o.patches.Add(-1)
		time.Sleep(200 * time.Millisecond) // real time must pass, so that the patches of concurrent workers overlap
		if o.patches.Load() > 1 {
			<-req.Context().Done()
			return nil, req.Context().Err()
		}
	}
	return o.next.RoundTrip(req)
}
