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

// newClient returns a client for a cluster in which a Widget has keys for one live and one deleted Node.
func newClient() *kube.Client {
	var t exampleTB
	cluster := apiserver.Shared(t)
	cluster.Install(t, apiserver.CRD{Group: "example.com"}.YAML())
	cluster.Apply(t, "", "apiVersion: v1\nkind: Node\nmetadata: {name: live}")
	cluster.Apply(t, "default", "apiVersion: example.com/v1\nkind: Widget\nmetadata: {name: shared}\nstatus: {nodes: {live: Ready, deleted: Ready}}")
	client, err := kube.NewClient(cluster.Config(), "my-agent")
	if err != nil {
		t.Fatal(err)
	}
	return client
}

func newTarget(mode status.Mode) status.Target {
	return status.Target{
		Resource: schema.GroupVersionResource{Group: "example.com", Version: "v1", Resource: "widgets"},
		Paths:    []document.EntryPath{{Path: document.FieldPath{"status", "nodes"}}},
		Mode:     mode, Trusted: true, GracePeriod: time.Second,
	}
}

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

func getKeys(t *testing.T) []string {
	t.Helper()
	nodes, _, _ := unstructured.NestedMap(apiserver.Shared(t).Get(t, newTarget("").Resource, "default", "shared").Object, "status", "nodes")
	return slices.Sorted(maps.Keys(nodes))
}

func TestZeroOptions(t *testing.T) {
	startController(t, controller.Options{}, newTarget(status.Enforce))
	apiserver.Eventually(t, "the removal", func() error {
		if got := getKeys(t); !slices.Equal(got, []string{"live"}) {
			return fmt.Errorf("got keys %v", got)
		}
		return nil
	})
}

func TestUnsetModeNeverWrites(t *testing.T) {
	var expired atomic.Int64
	startController(t, controller.Options{OnResult: func(_ *status.Target, _, result *sweep.Result, _ time.Duration) {
		expired.Add(int64(result.Report.Count(verdict.Remove)))
	}}, newTarget(""))
	apiserver.Eventually(t, "the grace period", func() error {
		if expired.Load() == 0 {
			return errors.New("no entry has expired")
		}
		return nil
	})
	framework.Equal(t, getKeys(t), []string{"deleted", "live"})
}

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

// The owner of a resource can fail together with its Node, and its successor may not have observed that Node.
func TestNonOwnerRecordsDeletedNodes(t *testing.T) {
	target := newTarget(status.Enforce)
	history := &sweep.History{}
	target.Trusted = false
	c := startController(t, controller.Options{
		Sweep: sweep.Options{History: history},
		Owns:  func(*status.Target, types.NamespacedName) bool { return false },
	}, target)
	if err := c.Tracker().Source(nil).WaitForSync(t.Context()); err != nil {
		t.Fatal(err)
	}
	apiserver.Shared(t).CreateNodes(t, "short-lived")
	apiserver.Shared(t).DeleteNode(t, "short-lived")
	apiserver.Eventually(t, "the record", func() error {
		records, _ := history.Merge(nil, time.Now())
		if len(records) != 1 || records[0].Name != "short-lived" || !records[0].Known {
			return fmt.Errorf("got records %v", records)
		}
		return nil
	})
}

// The API server in this test completes a patch in time only if no other patch overlaps it.
func TestOverloadedServerGetsFewerWrites(t *testing.T) {
	const widgets = 8
	cfg := newClient().Config()
	cluster := apiserver.Shared(t)
	target := newTarget(status.Enforce)
	target.Namespace = cluster.Namespace(t)
	for i := range widgets {
		cluster.Apply(t, target.Namespace, fmt.Sprintf("apiVersion: example.com/v1\nkind: Widget\nmetadata: {name: w%d}\nstatus: {nodes: {deleted: Ready}}", i))
	}
	cfg.Wrap(func(next http.RoundTripper) http.RoundTripper { return &overloadedTransport{next: next} })
	client, err := kube.NewClient(cfg, "test")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	var removed atomic.Int64
	c, err := controller.New(client, controller.Options{ResyncInterval: time.Second, OnResult: func(_ *status.Target, _, result *sweep.Result, _ time.Duration) {
		if removed.Add(int64(result.Report.Removed())) == widgets {
			cancel()
		}
	}}, target)
	if err != nil {
		t.Fatal(err)
	}
	c.Run(ctx)
	framework.Equal(t, removed.Load(), int64(widgets))
}

// overloadedTransport makes a patch hang until it is canceled if another patch is in flight.
type overloadedTransport struct {
	next    http.RoundTripper
	patches atomic.Int64
}

func (o *overloadedTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	if req.Method == http.MethodPatch {
		o.patches.Add(1)
		defer o.patches.Add(-1)
		time.Sleep(200 * time.Millisecond) // the duration of a patch
		if o.patches.Load() > 1 {
			<-req.Context().Done()
			return nil, req.Context().Err()
		}
	}
	return o.next.RoundTrip(req)
}
