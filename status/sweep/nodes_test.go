package sweep

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// The items of a Node that is absent at every reconcile, but exists in between, are kept until it has been absent for a
// full grace period.
func TestFlappingNode(t *testing.T) {
	forEachKind(t, 1, []string{"live-0", "flapping"}, func(f *fixture) {
		for range 6 {
			f.expectFindings(f.sweepAfter(6*time.Second), "flapping=Wait/GracePeriodActive")
			f.createNodes("flapping")
			f.clock.Step(14 * time.Second)
			f.deleteNodes("flapping")
		}
		f.expectNoWrites()
		_, elapsed := f.drain()
		expectEqual(f, "grace period", elapsed, time.Minute)
		f.expectRemaining("live-0")
	})
}

func TestNodeReturnsDuringGracePeriod(t *testing.T) {
	forEachKind(t, 1, []string{"live-0", "back", "short", "gone"}, func(f *fixture) {
		f.expireGracePeriod()
		f.createNodes("back", "short.example.net")
		f.expectFindings(f.sweep(), "gone=Remove/NodeNotFound")
		f.start()
		f.sweepTwice()
		f.expectRemaining("back", "live-0", "short")
	})
}

// Short, fully qualified and truncated names, hostname labels and IPs are kept. Names that are only similar are not.
func TestAliases(t *testing.T) {
	long := "pool-" + strings.Repeat("a", 50) + "-" + strings.Repeat("b", 20)
	aliases := []string{"live-0.example.net", "n1", "n1.example", "n1.example.net.more", "host-1", long[:40], long[:63], "10.0.0.1", "fd00::1"}
	similarNames := []string{"live", "live-00", "n11", "n1.other", "n1.example.org", "host-11", long[:39], long[:45] + "x", long + "b", "10-0-0-1"}
	f := newFixture(t, 1, statusWithKeys(aliases, similarNames))
	f.createNodes("n1.example.net", long)
	f.server.CreateNode(t, "labeled", map[string]string{corev1.LabelHostname: "host-1"})
	f.drain()
	f.expectRemaining(aliases...)

	f.deleteNodes("n1.example.net", long, "labeled")
	f.drain()
	f.expectRemaining("live-0.example.net", "10.0.0.1", "fd00::1")
}

func TestNodesNamedByIP(t *testing.T) {
	f := newFixture(t, 1, statusWithKeys([]string{"10.0.0.1", "10.0.0.2", "10.0.0.11"}))
	f.createNodes("10.0.0.1", "10.0.0.2")
	f.start()
	f.deleteNodes("10.0.0.2")
	// Either could be the address of live-0, which may be 10.0.0.2 registered under a new name.
	f.expectFindings(f.sweepTwice(), "10.0.0.11=Keep/UnknownName", "10.0.0.2=Keep/UnknownName")
	f.deleteNodes("live-0")
	f.drain()
	f.expectRemaining("10.0.0.1")
}

// An untrusted target keeps names that were never observed as Nodes. They cause no requests and do not count toward the
// size of a batch.
func TestUntrustedTarget(t *testing.T) {
	kept := append(numbered("a-%d", 600), "default", "Team_C", "live-0")
	f := newFixture(t, 2, statusWithKeys(kept, []string{"live-1"}))
	f.target.Trusted, f.target.MaxRemovals = false, 1
	f.start()
	f.deleteNodes("live-1")
	f.expectState(f.sweepTwice(), status.OK)
	f.expectRemaining(kept...)
	f.expectRequests("GET nodes", 2)
}

func TestMemberProtectsItems(t *testing.T) {
	forEachKind(t, 2, []string{"live-0", "live-1"}, func(f *fixture) {
		f.start()
		f.tracker.SetMember("live-1", true)
		f.deleteNodes("live-1")
		f.expectFindings(f.sweep(), "live-1=Keep/AgentRunning")
		f.expectFindings(f.sweepAfter(48*time.Hour), "live-1=Keep/AgentWithoutNode")
		f.tracker.SetMember("live-1", false)
		f.expireGracePeriod()
		f.tracker.SetMember("live-1", true)
		f.tracker.SetMember("live-1", false)
		f.expectFindings(f.sweep(), "live-1=Wait/GracePeriodActive")
		f.sweepAfter(time.Minute)
		f.expectRemaining("live-0")
	})
}

func TestMemberDoesNotMakeNameKnown(t *testing.T) {
	forEachKind(t, 1, []string{"live-0", "default"}, func(f *fixture) {
		f.target.Trusted = false
		f.start()
		f.tracker.SetMember("default", true)
		f.sweep()
		f.tracker.SetMember("default", false)
		f.expectFindings(f.sweepTwice(), "default=Keep/UnknownName")
		f.expectNoWrites()
	})
}

func TestLiveReadRequiresStrictNotFound(t *testing.T) {
	notFound := func(code int, kind, name string) *apiserver.Fault {
		return jsonResponse(code, fmt.Sprintf(`{"kind":"Status","apiVersion":"v1","status":"Failure","code":404,"reason":"NotFound","details":{"kind":%q,"name":%q}}`, kind, name))
	}
	for name, fault := range map[string]*apiserver.Fault{
		"401":                   apiserver.StatusFault(401, metav1.StatusReasonUnauthorized, "unauthorized"),
		"403":                   deniedError,
		"410":                   expiredError,
		"429":                   apiserver.RetryAfterFault(429, metav1.StatusReasonTooManyRequests, "busy", 0),
		"500":                   serverError,
		"503 without Status":    {Status: 503, Body: "upstream connect error"},
		"dropped":               {Drop: true},
		"truncated":             {Truncate: true, TruncateAfter: 20},
		"timeout":               {Hang: true},
		"plain 404":             apiserver.PlainNotFound,
		"HTML 404":              apiserver.HTMLNotFound,
		"empty 404":             {Status: 404},
		"404 for another name":  notFound(404, "nodes", "other"),
		"404 for another kind":  notFound(404, "pods", "gone-a"),
		"404 without details":   apiserver.StatusFault(404, metav1.StatusReasonNotFound, "not found"),
		"500 with NotFound":     notFound(500, "nodes", "gone-a"),
		"200 with NotFound":     notFound(200, "nodes", "gone-a"),
		"200 with another Node": jsonResponse(200, `{"kind":"PartialObjectMetadata","metadata":{"name":"other","uid":"1"}}`),
		"200 with HTML":         {Status: 200, Body: "<html>login</html>"},
		"204":                   {Status: 204},
		"302":                   {Status: 302},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, 1, `{nodes: {live-0: 1, gone-a: 1, gone-b: 1}}`)
			f.expireGracePeriod()
			f.proxy.SetFault(onURL("GET nodes", "/gone-a", fault))
			result := f.sweep()
			f.expectFindings(result, "gone-a=Keep/Unconfirmed", "gone-b=Remove/NodeNotFound")
			expectEqual(t, "failed", result.Report.State.Failed(), true)
			f.expectRemaining("gone-a", "live-0")
		})
	}
}

func TestGracePeriodStartsWithLiveRead(t *testing.T) {
	f := newFixture(t, 1, oneStale)
	f.proxy.SetFault(apiserver.On("GET nodes", serverError).Times(1))
	f.expectFindings(f.sweep(), "gone=Keep/Unconfirmed")
	expectEqual(t, "RequeueAfter", f.sweepAfter(time.Hour).RequeueAfter, time.Minute)
	f.expectNoWrites()
}

func TestLiveReadCatchesLaggingWatch(t *testing.T) {
	for _, key := range []string{"back", "back-hostname"} {
		t.Run(key, func(t *testing.T) {
			f := newFixture(t, 1, statusWithKeys([]string{key}))
			f.server.CreateNode(t, "back", map[string]string{corev1.LabelHostname: "back-hostname"})
			f.start()
			f.deleteNodes("back")
			f.expireGracePeriod()
			f.stallWatches()
			f.server.CreateNodes(t, "back")
			f.expectFindings(f.sweep(), key+"=Keep/Unconfirmed")
			f.server.DeleteNode(t, "back")
			expectEqual(t, "RequeueAfter", f.sweep().RequeueAfter, time.Minute)
			f.expectNoWrites()
		})
	}
}

func TestChangeBetweenLiveReadAndWrite(t *testing.T) {
	for name, change := range map[string]func(*fixture){
		"Node returns":         func(f *fixture) { f.createNodes("gone") },
		"alias appears":        func(f *fixture) { f.createNodes("gone.example.net") },
		"member joins":         func(f *fixture) { f.tracker.SetMember("gone", true) },
		"last Node is deleted": func(f *fixture) { f.deleteNodes("live-0") },
		"live read expires":    func(f *fixture) { f.clock.Step(6 * time.Second) },
	} {
		t.Run(name, func(t *testing.T) {
			forEachKind(t, 1, []string{"gone"}, func(f *fixture) {
				f.opts.Undo.Save = func(...status.UndoRecord) error { change(f); return nil }
				f.expectFindings(f.sweepTwice(), "gone=Wait/BatchFull")
				f.expectNoWrites()
			})
		})
	}
}

func TestWriteDeadline(t *testing.T) {
	if maxFinalConfirmationAge+confirmBudget+kube.CheckTimeout+minWriteTime > writeWindow {
		t.Error("one slow live read leaves no time for the write")
	}
	forEachKind(t, 1, []string{"gone"}, func(f *fixture) {
		f.expireGracePeriod()
		f.proxy.SetFault(apiserver.On("GET nodes", runBefore(func() { f.clock.Step(6 * time.Second) })))
		f.sweep()
		f.expectNoWrites()

		// The time of a slow live read is deducted from the timeout of the write.
		f.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
			if apiserver.Class(r) == "GET nodes" {
				f.clock.Step(5 * time.Second)
			}
			return &apiserver.Fault{Hang: r.Method != http.MethodGet}
		})
		f.expectState(f.sweep(), status.Unavailable)
		for _, r := range append(f.proxy.Matching(patchWidget), f.proxy.Matching(deleteWidget)...) {
			if timeout, _ := time.ParseDuration(r.Query.Get("timeout")); timeout <= 0 || timeout > time.Second {
				f.Errorf("got server-side timeout %s, want at most 1s", timeout)
			}
		}

		// A retry repeats the live read.
		f.proxy.SetFault(nil)
		f.stallWatches()
		f.server.CreateNodes(f, "gone")
		f.sweep()
		f.expectRemaining("gone")
	})
}

// Nothing is removed while the API server has no Nodes, because it may have been restored from an empty backup
// (kubescape/node-agent#963).
func TestNoNodes(t *testing.T) {
	f := newFixture(t, 1, oneStale)
	f.expireGracePeriod()
	f.deleteNodes("live-0")
	f.expectFindings(f.sweepTwice(), "gone=Keep/Unconfirmed", "live-0=Keep/Unconfirmed")
	f.createNodes("live-0")
	f.expectFindings(f.sweep(), "gone=Wait/GracePeriodActive")
	f.deleteNodes("live-0")
	f.start()
	f.expectState(f.sweepTwice(), status.Unavailable, "lists no Node at all")
	f.expectNoWrites()
}

func TestIncompleteNodeList(t *testing.T) {
	for name, secondPage := range map[string]*apiserver.Fault{
		"complete":       nil,
		"expired":        expiredError,
		"500":            serverError,
		"truncated":      {Truncate: true, TruncateAfter: 50},
		"empty object":   jsonResponse(200, "{}"),
		"HTML":           apiserver.HTMLNotFound,
		"repeated token": metadataList("again", ""),
	} {
		t.Run(name, func(t *testing.T) {
			// The live read does not protect an alias.
			f := newFixture(t, 2, `{nodes: {live-1.example.net: 1}}`)
			f.proxy.SetFault(paginate("LIST nodes", secondPage))
			expectEqual(t, "failed", f.sweepTwice().Report.State.Failed(), secondPage != nil)
			f.expectNoWrites()
		})
	}
}

// paginate limits the first page of a list to one item, and injects a fault into later pages.
func paginate(class string, fault *apiserver.Fault) apiserver.FaultFunc {
	return func(r *http.Request) *apiserver.Fault {
		switch query := r.URL.Query(); {
		case apiserver.Class(r) != class:
		case query.Has("continue"):
			return fault
		case query.Has("limit"):
			query.Set("limit", "1")
			r.URL.RawQuery = query.Encode()
		}
		return nil
	}
}

// breakWatch ends the Node watch and fails new ones with fault, until repairWatch is called.
func (f *fixture) breakWatch(fault *apiserver.Fault) {
	f.proxy.SetFault(apiserver.On("WATCH nodes", fault))
	f.proxy.CutConnections()
	f.waitFor("the watch to fail", func() bool { return f.tracker.WatchErr() != nil })
}

func (f *fixture) repairWatch() {
	f.proxy.SetFault(nil)
	f.waitFor("the watch to recover", func() bool { return f.tracker.WatchErr() == nil })
}

func TestResumedWatchKeepsGracePeriod(t *testing.T) {
	f := newFixture(t, 2, `{nodes: {live-0: 1, live-1: 1, flapping: 1}}`)
	f.start()
	f.deleteNodes("live-1") // the Reflector relists after a short watch without events
	f.expireGracePeriod()
	f.breakWatch(apiserver.StatusFault(429, metav1.StatusReasonTooManyRequests, "busy"))
	result := f.sweep()
	f.expectState(result, status.Unavailable, "watch nodes")
	f.expectFindings(result, "flapping=Keep/Unconfirmed", "live-1=Keep/Unconfirmed")
	f.expectNoWrites()

	f.server.CreateNodes(t, "flapping")
	f.server.DeleteNode(t, "flapping")
	f.repairWatch()
	f.waitFor("the missed events", func() bool { return !f.reconciler.source.Lookup("flapping").LastSeen.IsZero() })
	f.expectFindings(f.sweep(), "flapping=Wait/GracePeriodActive", "live-1=Remove/NodeNotFound")
	f.expectRequests("LIST nodes", 1)
}

func TestRelistRestartsGracePeriodButNotHold(t *testing.T) {
	f := newFixture(t, 1, oneStale)
	f.applyWidget("held", statusWithKeys(numbered("held-%d", 5)))
	f.target.MaxStale = 50
	f.sweep()
	f.breakWatch(expiredError)
	f.expectState(f.sweepAfter(30*time.Minute), status.Unavailable)
	f.repairWatch()
	expectEqual(t, "RequeueAfter", f.sweep().RequeueAfter, time.Minute)
	f.expectNoWrites()
	removed, elapsed := f.drain()
	expectEqual(t, "removed", removed, 6)
	expectEqual(t, "rest of the hold", elapsed, 30*time.Minute)
}

func TestLiveReadChecksShortNamesOfUnknownNode(t *testing.T) {
	forEachKind(t, 1, []string{"late.example.net", "live-0"}, func(f *fixture) {
		f.expireGracePeriod()
		f.stallWatches()
		f.server.CreateNodes(f, "late")
		f.sweep()
		f.expectNoWrites()
	})
}
