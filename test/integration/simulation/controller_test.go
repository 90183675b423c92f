package simulation

import (
	"context"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/rest"

	"github.com/unstale/unstale/agent/controller"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/test/framework"
)

// runController runs a Controller for the entries of all widgets. It first creates the Node "live".
func (s *apiServer) runController(api *rest.Config, opts controller.Options, target status.Target) (stop func()) {
	s.createNode("live")
	client, err := kube.NewClient(api, "test")
	if err != nil {
		s.Fatal(err)
	}
	target.Resource = widgetResource
	target.Paths = []document.EntryPath{{Path: document.FieldPath{"status", "nodes"}}}
	target.GracePeriod = gracePeriod
	c, err := controller.New(client, opts, target)
	if err != nil {
		s.Fatal(err)
	}
	ctx, stop := context.WithCancel(s.Context())
	go c.Run(ctx)
	return stop
}

// TestControllerWithZeroOptions verifies that a Controller with default options removes only the entry of a deleted Node.
func TestControllerWithZeroOptions(t *testing.T) {
	withAPIServer(t, func(s *apiServer) {
		s.createWidget("shared").Status.Nodes = map[string]int{"live": 1, "deleted": 1}
		conn := &connection{server: s}
		stop := s.runController(conn.config(), controller.Options{}, status.Target{Mode: status.Enforce, Trusted: true})
		defer stop()

		s.advance(2 * gracePeriod)
		framework.Equal(s, sortedKeys(s.widgets["shared"].Status.Nodes), []string{"live"})
	})
}

// TestUnsetModeNeverWrites verifies that a target without a mode keeps a stale entry, even after the grace period.
func TestUnsetModeNeverWrites(t *testing.T) {
	withAPIServer(t, func(s *apiServer) {
		s.createWidget("shared").Status.Nodes = map[string]int{"live": 1, "deleted": 1}
		var stale atomic.Int64
		opts := controller.Options{
			OnResult: func(_, report *status.TargetReport, _ time.Duration) {
				stale.Add(int64(report.Count(verdict.Remove)))
			},
		}
		conn := &connection{server: s}
		stop := s.runController(conn.config(), opts, status.Target{Trusted: true})
		defer stop()

		s.advance(10 * gracePeriod)
		if stale.Load() == 0 {
			s.Error("no entry was reported as stale")
		}
		framework.Equal(s, s.requests["patch widgets"], 0)
	})
}

// withSlowLists runs a Controller for the widget "known", and then calls test. A list of the widgets takes a second.
func withSlowLists(t *testing.T, target status.Target, resyncInterval time.Duration, test func(*apiServer)) {
	withAPIServer(t, func(s *apiServer) {
		s.inject = func(req request) fault {
			if req.action == "list widgets" {
				return fault{delay: time.Second}
			}
			return fault{}
		}
		known := s.createWidget("known")
		known.Labels = map[string]string{"selected": "true"}
		for _, name := range numbered("node", 20) {
			s.createNode(name)
			known.Status.Nodes[name] = 1
		}
		target.Mode, target.Trusted = status.Enforce, true
		conn := &connection{server: s}
		stop := s.runController(conn.config(), controller.Options{ResyncInterval: resyncInterval}, target)
		defer stop()
		s.advance(10 * time.Second)
		clear(s.requests)
		test(s)
	})
}

func TestDeletionDoesNotWaitForList(t *testing.T) {
	withSlowLists(t, status.Target{}, time.Hour, func(s *apiServer) {
		s.deleteNode(numbered("node", 1)[0])
		s.advance(gracePeriod + 500*time.Millisecond)
		framework.Equal(s, len(s.widgets["known"].Status.Nodes), 19)
		framework.Equal(s, s.requests["list widgets"], 0)

		// The list follows later, and causes no read of a known resource.
		clear(s.requests)
		s.advance(5 * time.Minute)
		framework.Equal(s, []int{s.requests["list widgets"], s.requests["get widgets"]}, []int{1, 0})
	})
}

func TestBurstOfDeletionsSharesPatch(t *testing.T) {
	withSlowLists(t, status.Target{}, time.Hour, func(s *apiServer) {
		for _, name := range numbered("node", 8) {
			s.deleteNode(name)
			s.advance(100 * time.Millisecond)
		}
		s.advance(2 * gracePeriod)
		framework.Equal(s, len(s.widgets["known"].Status.Nodes), 12)
		framework.Equal(s, s.requests["patch widgets"], 1)
	})
}

// TestResourceCreatedSinceLastListIsCleaned expects the next list after 100 seconds, or at the resync if that comes first.
func TestResourceCreatedSinceLastListIsCleaned(t *testing.T) {
	for resyncInterval, listed := range map[time.Duration]time.Duration{time.Hour: 100 * time.Second, 30 * time.Second: 30 * time.Second} {
		withSlowLists(t, status.Target{}, resyncInterval, func(s *apiServer) {
			deleted := numbered("node", 1)[0]
			s.createWidget("new").Status.Nodes = map[string]int{"live": 1, deleted: 1}
			s.deleteNode(deleted)
			s.advance(listed + gracePeriod)
			framework.Equal(s, sortedKeys(s.widgets["new"].Status.Nodes), []string{"live"})
		})
	}
}

func TestResourceDeselectedSinceLastListIsKept(t *testing.T) {
	withSlowLists(t, status.Target{LabelSelector: "selected"}, time.Hour, func(s *apiServer) {
		s.widgets["known"].Labels = nil
		s.deleteNode(numbered("node", 1)[0])
		s.advance(2 * gracePeriod)
		framework.Equal(s, len(s.widgets["known"].Status.Nodes), 20)
	})
}

// TestOverloadedServerGetsFewerWrites verifies that workers pause after a timeout. The API server can complete only a
// limited number of patches at once. The Controllers must still remove all stale entries.
func TestOverloadedServerGetsFewerWrites(t *testing.T) {
	for name, tc := range map[string]struct {
		owners   int
		capacity int64
		within   time.Duration
	}{
		"one write per worker is too many": {owners: 1, capacity: 1, within: 11 * time.Second}, // one timeout, and no pause
		"one write per owner is too many":  {owners: 5, capacity: 4, within: 10 * time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			withAPIServer(t, func(s *apiServer) {
				widgets := numbered("widget", 8*tc.owners) // about two for each worker
				for _, name := range widgets {
					s.createWidget(name).Status.Nodes = map[string]int{"live": 1, "deleted": 1}
				}
				conn := &connection{server: s}
				api := conn.config()
				api.Transport = &overloadedTransport{next: conn, capacity: tc.capacity}
				owners := numbered("owner", tc.owners)
				for _, owner := range owners {
					opts := controller.Options{
						ResyncInterval: time.Second, // it also limits the backoff of each widget
						Owns:           func(_ *status.Target, key types.NamespacedName) bool { return widgetOwner(owners, key.Name) == owner },
					}
					stop := s.runController(api, opts, status.Target{Mode: status.Enforce, Trusted: true})
					defer stop()
				}

				end := time.Now().Add(gracePeriod + tc.within) // stop before that if possible, because the resyncs are slow to simulate
				for _, name := range widgets {
					for len(s.widgets[name].Status.Nodes) > 1 && time.Now().Before(end) {
						s.advance(time.Second)
					}
					framework.Equal(s, sortedKeys(s.widgets[name].Status.Nodes), []string{"live"})
				}
			})
		})
	}
}

// overloadedTransport delays each patch. If more than capacity are then in flight, the patch hangs until it is canceled.
type overloadedTransport struct {
	next     http.RoundTripper
	capacity int64
	patches  atomic.Int64 // in flight
}

func (o *overloadedTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	if req.Method == http.MethodPatch {
		o.patches.Add(1)
		defer o.patches.Add(-1)
		time.Sleep(200 * time.Millisecond)
		if o.patches.Load() > o.capacity {
			<-req.Context().Done()
			return nil, req.Context().Err()
		}
	}
	return o.next.RoundTrip(req)
}

// TestFailingTargetRetriesOnlyItsList verifies that the resources of a target that fails as a whole are not each retried, and
// that they are read again as soon as its list works.
func TestFailingTargetRetriesOnlyItsList(t *testing.T) {
	withSlowLists(t, status.Target{}, 2*time.Minute, func(s *apiServer) {
		s.inject = func(req request) fault {
			if strings.HasSuffix(req.action, " widgets") {
				return fault{err: errForbidden}
			}
			return fault{}
		}
		s.advance(3 * time.Minute) // until a resync has failed
		clear(s.requests)
		s.deleteNode(numbered("node", 1)[0])
		s.advance(10 * time.Minute)
		framework.Equal(s, s.requests["get widgets"], 0)

		s.inject = nil
		for lists := s.requests["list widgets"]; s.requests["list widgets"] == lists; {
			s.advance(time.Second)
		}
		s.advance(gracePeriod + time.Second)
		framework.Equal(s, len(s.widgets["known"].Status.Nodes), 19)
	})
}
