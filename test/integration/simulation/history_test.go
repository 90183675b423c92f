package simulation

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/agent"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/undo"
	"github.com/unstale/unstale/test/framework"
)

// The figures that the documentation gives.
const (
	saveInterval    = 10 * time.Second
	maxHistoryBytes = 32 << 20
	minRemovalBytes = 8 << 10
)

func (s *apiServer) createRemoval(req request, body []byte) error {
	removal := &v1alpha1.Removal{}
	if err := json.Unmarshal(body, removal); err != nil || req.dryRun {
		return err
	}
	if s.removals[removal.Name] != nil {
		return apierrors.NewAlreadyExists(v1alpha1.Removals.GroupResource(), removal.Name)
	}
	meta := s.newMeta("", removal.Name)
	removal.UID, removal.ResourceVersion, removal.CreationTimestamp = meta.UID, meta.ResourceVersion, metav1.Now()
	s.removals[removal.Name] = removal
	return nil
}

func (s *apiServer) listRemovals(labelSelector string) (list []*v1alpha1.Removal) {
	selector, err := labels.Parse(labelSelector)
	if err != nil {
		s.Fatal(err)
	}
	for _, name := range sortedKeys(s.removals) {
		if selector.Matches(labels.Set(s.removals[name].Labels)) {
			list = append(list, s.removals[name])
		}
	}
	return list
}

func (s *apiServer) recordsIn(removal *v1alpha1.Removal) []status.UndoRecord {
	file, err := gzip.NewReader(bytes.NewReader(removal.Records))
	if err != nil {
		s.Fatal(err)
	}
	read, err := undo.Read(file)
	if err != nil || read.Problems.Count > 0 || len(read.Records) != int(removal.Count) {
		s.Fatalf("%s has %+v, want %d records: %v", removal.Name, read, removal.Count, err)
	}
	return read.Records
}

// hasRecords holds if the history has the given number of records for each reason, and no others.
func (s *apiServer) hasRecords(want map[string]int) condition {
	return func() error {
		got := map[string]int{}
		for _, removal := range s.removals {
			got[removal.Reason] += len(s.recordsIn(removal))
		}
		return compare("records", got, want)
	}
}

// TestRandomizedHistory verifies that each removal is in the history, unless its agent was killed before the next save. Only an
// applied write may be listed as a removal, and a rejected one not even as Unconfirmed. With even seeds, agents are killed.
// With odd seeds, saves fail instead.
func TestRandomizedHistory(t *testing.T) {
	rejections := []error{
		errForbidden,
		apierrors.NewConflict(widgetResource.GroupResource(), "", errors.New("injected")),
		apierrors.NewInternalError(errors.New(`failed calling webhook "a.example.com": connection refused`)),
	}
	forEachSeed(t, 4, func(server *apiServer, seed int, rng *rand.Rand) {
		f := newFixture(server)
		defer f.close()
		f.extraConfig, f.targetConfig = "maxStale: 100%\ngracePeriod: 10s", "clearOnStop: true"
		nodes := f.startCluster(4)

		type removal struct{ agent, widget, node string }
		applied, exits := map[removal][]time.Time{}, map[string][]time.Time{}
		f.onRemove = func(req request, node string, _ fault) {
			key := removal{req.client, req.name, node}
			applied[key] = append(applied[key], time.Now())
		}
		savesFail := seed%2 == 1
		unanswered := sets.New[removal]()                // the agents and widgets of the patches that got no clear answer
		faults := rand.New(rand.NewPCG(uint64(seed), 1)) // requests would disturb the sequence of rng
		f.inject = func(req request) (injected fault) {
			switch req.action {
			case "patch widgets":
				switch faults.IntN(6) {
				case 0, 1:
					return fault{err: pick(faults, rejections)}
				case 2:
					injected.delay = time.Minute // times out, and is never applied
				case 3, 4:
					injected.loseResponse = true
				default:
					return injected
				}
				unanswered.Insert(removal{agent: req.client, widget: req.name})
			case "get widgets":
				injected.loseResponse = faults.IntN(5) == 0
			case "post removals":
				if savesFail && faults.IntN(4) == 0 {
					return fault{err: apierrors.NewServiceUnavailable("injected")}
				}
				injected.loseResponse = savesFail && faults.IntN(3) == 0
			}
			return injected
		}
		for step := range 12 {
			f.addStaleEntries(numbered(fmt.Sprint("gone-", step), 3)...)
			f.advance(randomDuration(rng, 30*time.Second))
			node := pick(rng, nodes)
			exits[node] = append(exits[node], time.Now())
			if seed%2 == 0 && step%2 == 0 {
				f.kill(node)
				f.advance(time.Minute) // until the others have given it up, and its replacement may take the name
			} else {
				_ = f.stop(node) // the rejections can leave entries
			}
			f.start(time.Hour, node)
			for _, w := range f.widgets {
				w.Status.Nodes[node] = step + 2 // so that its next removal cannot be taken for a retry
			}
		}
		f.inject = nil
		f.advance(6 * time.Minute)

		exitsWithin := func(agent string, t time.Time, d time.Duration) bool {
			return slices.ContainsFunc(exits[agent], func(exit time.Time) bool { return !exit.Before(t) && exit.Sub(t) <= d })
		}
		saved, unconfirmed := map[removal]int{}, map[removal]int{}
		for _, r := range f.removals {
			for _, record := range f.recordsIn(r) {
				key := removal{r.Agent, record.Object.Name, record.Node}
				if r.Reason != string(verdict.Unconfirmed) {
					saved[key]++
					continue
				}
				unconfirmed[key]++
				wasInterrupted := exitsWithin(r.Agent, record.Time, latency)
				if !wasInterrupted && !unanswered.Has(removal{agent: r.Agent, widget: key.widget}) {
					f.Errorf("%+v is Unconfirmed, although every patch got an answer", key)
				}
			}
		}
		for key, n := range saved {
			limit := len(applied[key])
			// An agent that gets no answer cannot tell its own patch from a concurrent one.
			hasRival := slices.ContainsFunc(nodes, func(other string) bool {
				return other != key.agent && len(applied[removal{other, key.widget, key.node}]) > 0
			})
			if hasRival && unanswered.Has(removal{agent: key.agent, widget: key.widget}) {
				limit++
			}
			if n > limit {
				f.Errorf("%+v is in the history %d times, but was applied at %v", key, n, applied[key])
			}
		}
		for key, times := range applied {
			certain := slices.DeleteFunc(slices.Clone(times), func(t time.Time) bool {
				return seed%2 == 0 && exitsWithin(key.agent, t.Add(-latency), saveInterval+time.Second)
			})
			if n := saved[key] + unconfirmed[key]; n < len(certain) {
				f.Errorf("%+v is in the history %d times, but was applied at %v", key, n, times)
			}
		}
		if want := 12 * 3 * len(f.widgets) / 2; len(saved) < want {
			f.Errorf("the history has only %d removals, want at least %d", len(saved), want)
		}
	})
}

// TestRetriesAreSavedOnce lets every patch time out, as when the webhook of a product ran on the lost node.
func TestRetriesAreSavedOnce(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.startCluster(1)
		widgets := len(f.widgets)
		timeOut := func() {
			f.injectOn("patch widgets", fault{delay: time.Minute})
			f.addStaleEntries("deleted")
			f.advance(30 * time.Minute)
		}
		timeOut()
		if patches := f.requests["patch widgets"]; patches < 5*widgets {
			f.Fatalf("got only %d patches", patches)
		}
		f.expect(f.hasEntries("deleted"), f.hasRecords(map[string]int{"Unconfirmed": widgets}))
		framework.Equal(f, f.report.Status.Removed, 0)

		f.inject = nil
		f.eventually(7*time.Minute, f.hasNoEntries("deleted"), f.hasRecords(map[string]int{"Unconfirmed": widgets, "NodeNotFound": widgets}))

		// The same entries return. Their removal is a new write.
		timeOut()
		f.expect(f.hasRecords(map[string]int{"Unconfirmed": 2 * widgets, "NodeNotFound": widgets}))
	})
}

// TestLostResponsesAreNoFailure loses the response to every patch, and to the first attempt at each save.
func TestLostResponsesAreNoFailure(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.startCluster(1)
		saves := 0
		f.inject = func(req request) fault {
			if req.action == "post removals" && !req.dryRun {
				saves++
				return fault{loseResponse: saves%2 == 1}
			}
			return fault{loseResponse: req.action == "patch widgets"}
		}
		for _, node := range numbered("deleted", 3) {
			f.addStaleEntries(node)
			f.advance(time.Second)
		}
		f.consistently(2*gracePeriod, f.isReady, f.hasNoSweepWarnings)
		f.expect(f.hasRecords(map[string]int{"NodeNotFound": 3 * len(f.widgets)}))
	})
}

// TestHistoryStaysWithinItsBound starts with a full history, and with an older one of another release.
func TestHistoryStaysWithinItsBound(t *testing.T) {
	runScenario(t, func(f *fixture) {
		add := func(report, name string, size int) {
			removal := &v1alpha1.Removal{ObjectMeta: f.newMeta("", name)}
			removal.CreationTimestamp = metav1.Now()
			removal.Labels = map[string]string{v1alpha1.ReportLabel: report}
			removal.Annotations = map[string]string{v1alpha1.SizeAnnotation: strconv.Itoa(size)}
			f.removals[name] = removal
			f.advance(time.Second)
		}
		add("other", "of-another-release", 1<<20)
		add("unstale", "99991231-forged-time", 1)
		for _, name := range numbered("small", 127) {
			add("unstale", name, 1)
		}
		for _, name := range numbered("large", 31) {
			add("unstale", name, 1<<20)
		}
		size := func() (total int) {
			for _, removal := range f.listRemovals(v1alpha1.ReportLabel + "=unstale") {
				claimed, _ := strconv.Atoi(removal.Annotations[v1alpha1.SizeAnnotation])
				total += max(claimed, minRemovalBytes)
			}
			return total
		}
		framework.Equal(f, size(), maxHistoryBytes)

		const agents, minutes = 3, 5
		f.extraConfig = "maxStale: 100%\ngracePeriod: 10s"
		f.startCluster(agents)
		framework.Equal(f, f.requests["list removals"], 0)
		for i := range minutes * 30 {
			f.addStaleEntries(fmt.Sprint("gone-", i))
			f.advance(time.Second)
			if savesPerMinute := agents * int(time.Minute/saveInterval+1); size() > maxHistoryBytes+savesPerMinute*minRemovalBytes {
				f.Fatalf("the history has grown to %d bytes", size())
			}
		}
		f.expect(f.hasAtMostRequests("list removals", agents*(minutes+1)))
		f.advance(3 * time.Minute)
		framework.Equal(f, size(), maxHistoryBytes)
		for name, want := range map[string]bool{"of-another-release": true, "99991231-forged-time": false, "small-0": false, "large-0": true} {
			f.expect(func() error { return compare(name+" exists", f.removals[name] != nil, want) })
		}

		clear(f.requests)
		saved := sortedKeys(f.removals)
		f.advance(10 * time.Minute)
		f.expect(f.hasRequests("list removals", 0))
		framework.Equal(f, sortedKeys(f.removals), saved)

		// A failed prune stops nothing.
		f.injectOn("delete removals", fault{err: errForbidden})
		for _, node := range []string{"next", "last"} {
			f.addStaleEntries(node)
			f.eventually(time.Minute, f.hasNoEntries(node), f.isReady)
		}
	})
}

// TestSweepsStopWithoutHistory verifies that no entry is swept while the history cannot be saved, that the error says what to
// apply, and that sweeps resume. Agents still clear their own entries, and record that once they can.
func TestSweepsStopWithoutHistory(t *testing.T) {
	const denial = `User "agent" cannot create resource "removals" in API group "unstale.dev" at the cluster scope`
	for name, tc := range map[string]struct {
		injected fault
		state    v1alpha1.State
		message  string
	}{
		"no CRD":        {fault{err: errNotServed}, v1alpha1.Unavailable, "unstale crd"},
		"no permission": {fault{err: apierrors.NewForbidden(v1alpha1.Removals.GroupResource(), "", errors.New(denial))}, v1alpha1.Forbidden, undo.HistoryRule().String()},
		"no response":   {fault{delay: 20 * time.Second, err: errLost}, v1alpha1.Unavailable, "history"},
	} {
		t.Run(name, func(t *testing.T) {
			runScenario(t, func(f *fixture) {
				f.targetConfig = "clearOnStop: true"
				nodes := f.startCluster(3)
				f.injectOn("post removals", tc.injected)
				f.addStaleEntries("deleted")
				f.consistently(3*gracePeriod, f.hasEntries("deleted"))
				f.expect(f.hasState(tc.state))
				if got := f.report.Status.Target("widgets").Message; !strings.Contains(got, tc.message) {
					f.Errorf("got the message %q, want %q in it", got, tc.message)
				}

				start := time.Now()
				f.stopCleanly(nodes[0])
				f.expect(f.hasNoEntries(nodes[0]), f.hasEntries("deleted"))
				if elapsed := time.Since(start); elapsed > agent.StopTimeout {
					f.Errorf("the shutdown took %s", elapsed)
				}

				f.inject = nil
				f.eventually(7*time.Minute, f.hasNoEntries("deleted"), f.isReady)
				f.advance(saveInterval + time.Second)
				saved := 0
				for _, removal := range f.removals {
					if removal.Reason == string(verdict.NodeNotFound) {
						saved += len(f.recordsIn(removal))
					}
				}
				framework.Equal(f, saved, len(f.widgets))
			})
		})
	}
}

// TestIdleSweepsCheckTheHistory verifies that the loss of the history shows before clearOnStop needs it, although no sweep has
// anything to remove. That must cost one request for each sweep, however many resources it reads.
func TestIdleSweepsCheckTheHistory(t *testing.T) {
	const sweepInterval = 5*time.Minute + 30*time.Second // with the largest jitter
	runScenario(t, func(f *fixture) {
		f.targetConfig = "clearOnStop: true"
		for _, name := range numbered("more", 100) {
			f.createWidget(name)
		}
		f.startCluster(1)
		clear(f.requests)
		f.advance(2 * sweepInterval)
		sweeps := f.requests["get widgets"] / len(f.widgets)
		if checks := f.requests["post removals"]; sweeps < 2 || checks < sweeps || checks > sweeps+1 {
			f.Errorf("got %d checks in %d complete sweeps", checks, sweeps)
		}
		framework.Equal(f, len(f.removals), 0)

		f.injectOn("post removals", fault{err: errNotServed})
		f.eventually(sweepInterval+time.Minute, f.hasState(v1alpha1.Unavailable))
		f.inject = nil
		f.eventually(sweepInterval+time.Minute, f.isReady)

		// Agents that only report have no permission to save.
		f.reconfigureAll("paused: true")
		f.advance(time.Minute)
		clear(f.requests)
		f.advance(2 * sweepInterval)
		f.expect(f.hasRequests("post removals", 0))
	})
}

// TestFailedSaveStopsSweeps has an API server that accepts the dry run, but cannot store a Removal.
func TestFailedSaveStopsSweeps(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.startCluster(1)
		f.inject = func(req request) fault {
			if req.action == "post removals" && !req.dryRun {
				return fault{err: apierrors.NewInternalError(errors.New("etcdserver: mvcc: database space exceeded"))}
			}
			return fault{}
		}
		f.addStaleEntries("first")
		f.advance(2 * gracePeriod)
		f.addStaleEntries("second")
		f.consistently(3*gracePeriod, f.hasEntries("second"))
		f.expect(f.hasState(v1alpha1.Unavailable))

		f.inject = nil
		f.eventually(7*time.Minute, f.hasNoEntries("first", "second"), f.hasRecords(map[string]int{"NodeNotFound": 2 * len(f.widgets)}))
	})
}

// TestShutdownSavesHistory verifies that the last agent saves what it has cleared, although no save is due.
func TestShutdownSavesHistory(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.targetConfig = "clearOnStop: true"
		nodes := f.startCluster(1)
		f.addStaleEntries("deleted")
		f.eventually(2*gracePeriod, f.hasNoEntries("deleted"))
		f.stopCleanly(nodes...)
		f.expect(f.hasRecords(map[string]int{"NodeNotFound": len(f.widgets), "AgentStopped": len(f.widgets)}))
	})
}

// TestLastSaveGetsTheRemainingTime stops an agent while its saves are slow or fail.
func TestLastSaveGetsTheRemainingTime(t *testing.T) {
	unavailable := fault{err: apierrors.NewServiceUnavailable("injected")}
	for name, tc := range map[string]struct {
		injected        fault
		lasts, maxDelay time.Duration
		saved           bool
	}{
		"no fault":     {maxDelay: 10 * time.Second, saved: true},
		"slow webhook": {injected: fault{delay: 10 * time.Second}, lasts: time.Hour, maxDelay: 30 * time.Second, saved: true},
		"short outage": {injected: unavailable, lasts: 50 * time.Second, maxDelay: 52 * time.Second, saved: true},
		"long outage":  {injected: unavailable, lasts: time.Hour, maxDelay: agent.StopTimeout},
	} {
		t.Run(name, func(t *testing.T) {
			runScenario(t, func(f *fixture) {
				f.targetConfig = "clearOnStop: true"
				nodes := f.startCluster(1)
				start := time.Now()
				f.inject = func(req request) fault {
					if req.action == "post removals" && time.Since(start) < tc.lasts {
						return tc.injected
					}
					return fault{}
				}
				f.stopCleanly(nodes...)
				if elapsed := time.Since(start); elapsed > tc.maxDelay {
					f.Errorf("the shutdown took %s, want at most %s", elapsed, tc.maxDelay)
				}
				if tc.saved {
					f.expect(f.hasRecords(map[string]int{"AgentStopped": len(f.widgets)}))
				}
			})
		})
	}
}

func TestEmptyReportNameTurnsHistoryOff(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.extraConfig = `report: {name: ""}`
		f.start(time.Hour, "node-0")
		f.advance(time.Minute)
		f.expectCleanup()
		f.advance(time.Minute)
		f.expect(f.hasRequests("post removals", 0))
		framework.Equal(f, len(f.logsMatching(`^WARN.*no history`)), 1)
	})
}

// TestHistoryListsNodeRecovery verifies that a missing CRD does not stop node recovery, whose action is saved later.
func TestHistoryListsNodeRecovery(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.extraConfig = "nodeRecovery: {confirm: Label, taint: {after: 30s}}"
		f.setOptions = setPrunerRole
		pruners := numbered("pruner", 3)
		f.setReady(corev1.ConditionTrue, append(pruners, "failed")...)
		f.start(time.Hour, pruners...)
		f.injectOn("post removals", fault{err: errNotServed})
		f.setReady(corev1.ConditionUnknown, "failed")
		f.eventually(10*time.Minute, f.hasEvent("failed", "NodeTainted"))

		f.inject = nil
		f.eventually(2*saveInterval, f.hasRecords(map[string]int{"NodeTainted": 1}))
		removal := f.listRemovals("")[0]
		framework.Equal(f, []string{removal.Target, removal.Nodes}, []string{v1alpha1.RecoveryTarget, "failed"})
	})
}

// TestHistoryBatches verifies when records are saved, how they are split, and which are dropped.
func TestHistoryBatches(t *testing.T) {
	withAPIServer(t, func(s *apiServer) {
		client, err := kube.NewClient((&connection{server: s, client: "agent"}).config(), "test")
		if err != nil {
			s.Fatal(err)
		}
		history := undo.NewHistory(undo.HistoryOptions{Client: client, Agent: "agent", Report: func() string { return "unstale" }, Logger: zap.NewNop()})
		ctx, cancel := context.WithCancel(s.Context())
		defer cancel()
		go history.Run(ctx)

		// add adds n records with values of the given size, and waits for a second.
		add := func(target string, reason verdict.Reason, n, size int) {
			var records []status.UndoRecord
			for _, node := range numbered("node", n) {
				records = append(records, status.UndoRecord{
					TypeMeta: status.UndoRecordType, Time: time.Now(), Target: target, Node: node, Object: status.ObjectRef{Namespace: "a", Name: "b"},
					Entries: []status.RemovedEntry{{Value: mustMarshal(strings.Repeat("x", size))}}, Manifest: mustMarshal("confidential"),
				})
			}
			history.Add(reason, records...)
			s.advance(time.Second)
		}
		// expectSaved takes the sorted counts of the new Removals.
		expectSaved := func(want ...int) {
			s.Helper()
			var got []int
			for _, removal := range s.removals {
				records := s.recordsIn(removal)
				framework.Equal(s, records[0].Manifest, nil)
				got = append(got, len(records))
			}
			framework.Equal(s, slices.Sorted(slices.Values(got)), want)
			clear(s.removals)
		}
		check := func() (err error) {
			s.unlocked(func() { err = history.Check(ctx) })
			return err
		}

		add("a", verdict.NodeNotFound, 5, 1)
		first := s.listRemovals("")[0]
		framework.Equal(s, []string{first.Name[:16], first.Objects, first.Nodes}, []string{"20000101-000000-", "a/b", "node-0,node-1,node-2 + 2 more"})
		expectSaved(5)

		add("a", verdict.NodeNotFound, 1, 1)
		add("b", verdict.NodeNotFound, 2, 1)
		add("a", verdict.AgentStopped, 3, 1)
		add("a", verdict.NodeNotFound, 3, 1)
		expectSaved()
		s.advance(saveInterval - 4*time.Second)
		expectSaved(2, 3, 4)

		add("a", verdict.NodeNotFound, 1001, 1)
		expectSaved(1, 500, 500)
		add("a", verdict.NodeNotFound, 5, 100<<10)
		expectSaved(1, 2, 2)
		add("a", verdict.NodeNotFound, 2, 1000<<10)
		expectSaved(1, 1)
		add("a", verdict.NodeNotFound, 1, 4<<20)
		s.advance(time.Minute)
		expectSaved()

		// A write is a retry even if its item has moved in the list, but not if the item has another value, or the action differs.
		for i, attempt := range []struct {
			reason verdict.Reason
			value  int
		}{{verdict.NodeNotFound, 1}, {verdict.NodeNotFound, 1}, {verdict.NodeNotFound, 2}, {verdict.AgentStopped, 2}} {
			entries := []status.RemovedEntry{{Index: &i, Value: mustMarshal(attempt.value)}}
			history.AddUnconfirmed(attempt.reason, status.UndoRecord{TypeMeta: status.UndoRecordType, Time: time.Now(), Entries: entries})
			s.advance(time.Minute)
		}
		expectSaved(1, 1, 1)

		// A proxy can have a lower limit.
		s.inject = func(request) fault { return fault{err: apierrors.NewRequestEntityTooLargeError("injected")} }
		add("a", verdict.NodeNotFound, 1, 1000<<10)
		s.inject = nil
		framework.Equal(s, check(), nil)
		s.advance(time.Minute)
		expectSaved()

		// While a save hangs, sweeps stop long before the queue is full.
		s.inject = func(req request) fault {
			if req.dryRun {
				return fault{}
			}
			return fault{delay: 5 * time.Second}
		}
		add("a", verdict.NodeNotFound, 8, 1000<<10)
		framework.Equal(s, check(), nil)
		add("a", verdict.NodeNotFound, 12, 1000<<10)
		if check() == nil {
			s.Error("sweeps go on although the queue is full")
		}
		s.advance(3 * time.Minute)
		expectSaved(slices.Repeat([]int{1}, 16)...)
		framework.Equal(s, check(), nil)
	})
}

// TestBackupsHaveTheirOwnBudget fills both parts of the history, and then lets an agent save and prune.
func TestBackupsHaveTheirOwnBudget(t *testing.T) {
	runScenario(t, func(f *fixture) {
		records, backups := numbered("record", 31), numbered("backup", 70)
		f.addRemovals(string(verdict.NodeNotFound), records)
		f.addRemovals(v1alpha1.ReasonBackup, backups)
		f.advance(time.Hour)
		f.startCluster(1)
		f.expectCleanup()
		f.advance(time.Minute)

		isGone := func(name string) bool { return f.removals[name] == nil }
		framework.Equal(f, slices.DeleteFunc(slices.Concat(records, backups), isGone), slices.Concat(records, backups[6:]))
	})
}

// TestRecentBackupsStay has a cleanup that is larger than the usual limit of 64 MiB, and one that exceeds even 256.
func TestRecentBackupsStay(t *testing.T) {
	for count, expired := range map[int]int{200: 0, 260: 4} {
		runScenario(t, func(f *fixture) {
			old, recent := numbered("old", 3), numbered("recent", count)
			f.addRemovals(v1alpha1.ReasonBackup, old)
			f.advance(time.Hour)
			f.addRemovals(v1alpha1.ReasonBackup, recent)
			f.startCluster(1)
			f.expectCleanup()
			f.advance(time.Minute)

			framework.Equal(f, slices.DeleteFunc(slices.Concat(old, recent), func(name string) bool { return f.removals[name] == nil }), recent[expired:])
		})
	}
}

// addRemovals adds one of 1 MiB each second.
func (f *fixture) addRemovals(reason string, names []string) {
	for _, name := range names {
		removal := &v1alpha1.Removal{ObjectMeta: f.newMeta("", name)}
		removal.CreationTimestamp = metav1.Now()
		removal.Labels = map[string]string{v1alpha1.ReportLabel: "unstale", v1alpha1.ReasonLabel: reason}
		removal.Annotations = map[string]string{v1alpha1.SizeAnnotation: strconv.Itoa(1 << 20)}
		f.removals[name] = removal
		f.advance(time.Second)
	}
}
