package kernel

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-logr/logr"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/tools/record"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/scrub"
	"github.com/unstale/unstale/test/framework"
)

// entryCounts is the number of entries that a sweep removed and kept.
type entryCounts struct{ removed, kept int }

// sweepReports returns the reports of a sweep of one released IP in the target "pods".
func sweepReports(ipText string, counts entryCounts) []scrub.TargetReport {
	ip := netip.MustParseAddr(ipText)
	report := scrub.TargetReport{Target: "pods", State: v1alpha1.OK, SweptIPs: map[netip.Addr]bool{ip: true}}
	for i := range counts.removed + counts.kept {
		f := scrub.Finding{Entry: dataplane.Entry{IP: ip}, Since: time.Now(), Decision: verdict.Keep.Because(verdict.NotNodeLocal, "")}
		if i < counts.removed {
			f.Removed, f.Decision = true, verdict.Remove.Because(verdict.PodNotFound, "")
		}
		report.Findings = append(report.Findings, f)
	}
	return []scrub.TargetReport{report}
}

func removalReports(target string, counts entryCounts) []scrub.TargetReport {
	reports := sweepReports("10.0.0.1", counts)
	reports[0].Target = target
	return reports
}

func TestRemovalEvents(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		recorder := record.NewFakeRecorder(10)
		events := newRemovalEvents(recorder, "n1")
		go events.run(t.Context())
		expect := func(want ...string) {
			t.Helper()
			synctest.Wait()
			framework.Equal(t, len(recorder.Events), len(want))
			for _, counts := range want {
				framework.Equal(t, <-recorder.Events, "Normal Scrubbed removed stale entries: "+counts+"; the agent's log lists them")
			}
		}

		// A sweep without removals neither causes nor delays an Event.
		events.count(removalReports("conntrack", entryCounts{kept: 1}))
		expect()
		events.count(removalReports("conntrack", entryCounts{removed: 2, kept: 1}))
		expect("2 from conntrack")

		events.count(slices.Concat(removalReports("host-local", entryCounts{removed: 1}), removalReports("backend", entryCounts{removed: 3})))
		time.Sleep(15*time.Minute - time.Second)
		events.count(removalReports("backend", entryCounts{removed: 1}))
		expect()
		time.Sleep(time.Second)
		expect("4 from backend, 1 from host-local")

		time.Sleep(time.Hour)
		expect()
		events.count(removalReports("backend", entryCounts{removed: 1}))
		expect("1 from backend")
	})
}

func TestStoppingReportsRemainingRemovals(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		recorder := record.NewFakeRecorder(10)
		cleaner, err := New(Options{Events: recorder, OnReports: func([]scrub.TargetReport, time.Duration) {}})
		framework.Equal(t, err, nil)
		ctx, stop := context.WithCancel(t.Context())
		go cleaner.removals.run(ctx)
		for range 2 {
			cleaner.OnReports(removalReports("backend", entryCounts{removed: 1}), 0)
			synctest.Wait()
		}
		framework.Equal(t, len(recorder.Events), 1)

		stop()
		cleaner.Config = &config.Kernel{}
		cleaner.Run(ctx)
		framework.Equal(t, len(recorder.Events), 2)
	})
}

// writtenEvents is a record.EventSink that keeps the last version of each Event.
type writtenEvents map[string]*corev1.Event

func (w writtenEvents) Create(event *corev1.Event) (*corev1.Event, error) {
	w[event.Name] = event
	return event, nil
}

func (w writtenEvents) Update(event *corev1.Event) (*corev1.Event, error) { return w.Create(event) }

func (w writtenEvents) Patch(event *corev1.Event, _ []byte) (*corev1.Event, error) {
	return w.Create(event)
}

// TestRemovalEventsUnderChurn passes the Events through client-go, which drops and merges frequent ones.
func TestRemovalEventsUnderChurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		written := writtenEvents{}
		broadcaster := record.NewBroadcaster(record.WithContext(t.Context()))
		broadcaster.StartRecordingToSink(written)
		recorder := broadcaster.NewRecorder(runtime.NewScheme(), corev1.EventSource{}).WithLogger(logr.Discard())
		events := newRemovalEvents(recorder, "n1")
		ctx, stop := context.WithCancel(t.Context())
		go events.run(ctx)

		const hours = 12
		removed := 0
		for i := range hours * 60 {
			events.count(removalReports("conntrack", entryCounts{removed: 1 + i/10}))
			removed += 1 + i/10
			time.Sleep(time.Minute - time.Millisecond)
		}
		stop()
		events.flush()

		// client-go allows a burst of 25 Events about one object. The removals must have left all of it to warnings.
		const burst = 25
		for i := range burst {
			time.Sleep(time.Millisecond) // the time is part of an Event's name
			recorder.Event(nodeReference("n1"), corev1.EventTypeWarning, fmt.Sprint("Warning", i), "")
		}
		synctest.Wait()

		byType := map[string]int{}
		reported := 0
		for _, event := range written {
			byType[event.Type] += int(event.Count)
			var n int
			_, _ = fmt.Sscanf(event.Message, "removed stale entries: %d", &n)
			reported += n * int(event.Count)
		}
		framework.Equal(t, byType, map[string]int{corev1.EventTypeNormal: 4*hours + 1, corev1.EventTypeWarning: burst})
		framework.Equal(t, reported, removed)
	})
}
