package sweep

import (
	"encoding/base64"
	"fmt"
	"math/rand/v2"
	"net/http"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/zap"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/deploy"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/undo"
	"github.com/unstale/unstale/test/framework/apiserver"
)

const createRemoval = "CREATE removals.unstale.dev"

var installRemovals sync.Once

// newBackupFixture is like newObjectFixture, with a history that is named after the fixture's namespace.
func newBackupFixture(t *testing.T, objects ...string) *fixture {
	f := newObjectFixture(t, liveNodes(1), objects...)
	installRemovals.Do(func() { f.server.Install(t, deploy.RemovalCRD) })
	f.useHistory(f.target.Namespace)
	return f
}

func (f *fixture) useHistory(report string) {
	opts := undo.HistoryOptions{Client: f.newClient(), Agent: "agent", Report: func() string { return report }, Logger: zap.NewNop()}
	f.opts.Undo.Backup = undo.NewBackup(undo.NewHistory(opts))
}

// backups returns the manifests in the history, by the name of the object.
func (f *fixture) backups() map[string]string {
	history := must(undo.ReadHistory(f.Context(), f.newClient(), f.target.Namespace, time.Time{}, func(*status.UndoRecord) bool { return true }))
	expectEqual(f, "damaged Removals", history.Problems.Count, 0)
	manifests := map[string]string{}
	for _, record := range history.Records {
		manifests[record.Object.Name] = string(record.Manifest)
	}
	return manifests
}

// noise returns text that compresses to about the given size.
func noise(size int) string {
	data := make([]byte, size)
	_, _ = rand.NewChaCha8([32]byte{}).Read(data)
	return base64.StdEncoding.EncodeToString(data)
}

// TestBackupComesFirst verifies that the content is stored before the Node is confirmed to be gone, and that it is not logged.
func TestBackupComesFirst(t *testing.T) {
	f := newBackupFixture(t, "live-0")
	f.applyObject("gone", "", "spec: {password: confidential}\nstatus: {phase: Ready}")
	f.expireGracePeriod()
	f.proxy.Reset()
	f.sweep()
	f.expectRemaining("live-0")

	var order []string
	for _, request := range f.proxy.Requests() {
		if request.Class == deleteWidget || request.Class == createRemoval || request.Class == "GET nodes" {
			order = append(order, request.Class+request.Query.Get("dryRun"))
		}
	}
	expectSliceEqual(t, "requests", order, []string{deleteWidget + metav1.DryRunAll, createRemoval, "GET nodes", deleteWidget})
	manifest := f.backups()["gone"]
	if !strings.Contains(manifest, "confidential") || !strings.Contains(manifest, "Ready") || strings.Contains(manifest, "managedFields") {
		t.Errorf("got the manifest %q, want the spec and the status without managedFields", manifest)
	}
	for _, entry := range f.logs.All() {
		if record, ok := entry.ContextMap()["undo"].(status.UndoRecord); ok && record.Manifest != nil {
			t.Errorf("the log has the manifest %s", record.Manifest)
		}
	}
}

func TestNoDeletionWithoutBackup(t *testing.T) {
	for name, tc := range map[string]struct {
		fault apiserver.FaultFunc
		want  status.State
	}{
		"the history is denied":      {apiserver.On(createRemoval, deniedError), status.Forbidden},
		"the history is down":        {apiserver.On(createRemoval, serverError), status.Unavailable},
		"the objects cannot be read": {apiserver.On(getWidget, serverError), status.Unavailable},
		"the deletions are denied":   {apiserver.On(deleteWidget, deniedError), status.Forbidden},
	} {
		t.Run(name, func(t *testing.T) {
			gone := numbered("gone-%02d", 20)
			f := newBackupFixture(t, gone...)
			f.proxy.SetFault(tc.fault)
			f.expectState(f.sweepAcrossGracePeriod(), tc.want, "was not deleted")
			f.expectRemaining(gone...)
			expectEqual(t, "backups", len(f.backups()), 0)
			if reads := len(f.proxy.Matching(getWidget)); name == "the objects cannot be read" && reads > 10 {
				t.Errorf("got %d reads, want the failures to end the batch", reads)
			}

			f.proxy.SetFault(nil)
			f.sweepUntilIdle()
			f.expectRemaining()
			expectEqual(t, "backups", len(f.backups()), len(gone))
		})
	}
}

// TestDryRunsAreSampled verifies that a large batch needs few dry runs, unless a policy protects some of its objects.
func TestDryRunsAreSampled(t *testing.T) {
	for _, protected := range [][]string{nil, {"gone-00", "gone-20"}} {
		t.Run(fmt.Sprint(len(protected), " protected"), func(t *testing.T) {
			gone := numbered("gone-%02d", 30)
			f := newBackupFixture(t, gone...)
			f.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
				if r.Method == http.MethodDelete && slices.Contains(protected, path.Base(r.URL.Path)) {
					return deniedError
				}
				return nil
			})
			f.sweepAcrossGracePeriod()
			f.expectRemaining(protected...)
			expectEqual(t, "backups", len(f.backups()), len(gone)-len(protected))
			if protected == nil {
				f.expectRequests(deleteWidget, len(gone)+10)
			}
		})
	}
}

// TestBackupIsStoredOnce lets the confirmation of the Node fail. Only a new version of the object, or the loss of its backup, may
// cause another one.
func TestBackupIsStoredOnce(t *testing.T) {
	f := newBackupFixture(t, "gone")
	f.proxy.SetFault(apiserver.On("GET nodes", serverError))
	f.sweepAcrossGracePeriod()
	f.sweepAfter(time.Minute)
	f.expectRequests(createRemoval, 1)

	f.applyObject("gone", "", "spec: {version: second}")
	f.sweepAcrossGracePeriod()
	f.expectRequests(createRemoval, 2)

	all := metav1.ListOptions{LabelSelector: v1alpha1.ReportLabel + "=" + f.target.Namespace}
	must(0, f.server.Dynamic().Resource(v1alpha1.Removals).DeleteCollection(t.Context(), metav1.DeleteOptions{}, all))
	f.proxy.SetFault(nil)
	f.sweepAfter(time.Minute)
	f.expectRemaining()
	expectEqual(t, "the last version is stored", strings.Contains(f.backups()["gone"], "second"), true)
}

func TestObjectChangesDuringBackup(t *testing.T) {
	f := newBackupFixture(t, "gone")
	f.expireGracePeriod()
	modify := func(*http.Request) { f.applyObject("gone", "", "spec: {version: second}") }
	f.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
		if apiserver.Class(r) != getWidget {
			return nil
		}
		r.URL.RawQuery = "" // the cache of the API server might still have the first version
		return &apiserver.Fault{Before: modify}
	})
	f.expectState(f.sweep(), status.OK)
	f.expectRemaining("gone")
	expectEqual(t, "backups", len(f.backups()), 0)
}

// TestLargeObjects has objects that need a Removal each, and one that fits in none.
func TestLargeObjects(t *testing.T) {
	f := newBackupFixture(t, "small")
	f.applyObject("large-0", "", "spec: {data: "+noise(900_000)+"}")
	f.applyObject("large-1", "", "spec: {data: "+noise(900_000)+"}")
	f.applyObject("huge", "", "spec: {data: "+noise(1_100_000)+"}")
	f.sweepUntilIdle()
	f.expectRemaining("huge")
	expectEqual(t, "backups", len(f.backups()), 3)

	f.proxy.Reset()
	result := f.sweepAfter(time.Hour)
	f.expectState(result, status.OK, "/huge is kept as TooLargeForHistory")
	f.expectRequests(getWidget, 0)
	expectEqual(t, "counts", result.Report.Counts, v1alpha1.Counts{Blocked: 1})
	finding := result.Report.Resources[0].Findings[0]
	if finding.Reason != verdict.TooLargeForHistory || !strings.Contains(finding.Message, "unstale sweep test --node huge") {
		t.Errorf("got %+v, want the sweep that deletes the object", finding)
	}
}

// TestLargeEntries verifies that an agent removes an entry only if the history can hold its record.
func TestLargeEntries(t *testing.T) {
	for name, tc := range map[string]struct {
		value     string
		isRemoved bool
	}{
		"compressible":   {strings.Repeat("x", 1_450_000), true},
		"fits barely":    {noise(1_000_000), true},
		"incompressible": {noise(1_100_000), false},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, liveNodes(1), "{nodes: {live-0: 1, small: 1, large: "+tc.value+"}}")
			installRemovals.Do(func() { f.server.Install(t, deploy.RemovalCRD) })
			history := undo.NewHistory(undo.HistoryOptions{Client: f.newClient(), Agent: "agent", Report: func() string { return f.target.Namespace }, Logger: zap.NewNop()})
			f.opts.Undo.History = history
			f.sweepUntilIdle()
			must(0, history.Drain(f.Context()))

			saved := must(undo.ReadHistory(f.Context(), f.newClient(), f.target.Namespace, time.Time{}, func(r *status.UndoRecord) bool { return r.Node == "large" }))
			expectEqual(t, "the record is saved", len(saved.Records) == 1 && len(saved.Records[0].Entries[0].Value) == len(tc.value)+2, tc.isRemoved)
			if tc.isRemoved {
				f.expectRemaining("live-0")
			} else {
				f.expectRemaining("live-0", "large")
				f.expectState(f.sweep(), status.OK, "the entry of large in "+f.target.Namespace+"/default is kept as TooLargeForHistory")
			}
		})
	}
}

func TestLowerSizeLimitKeepsObject(t *testing.T) {
	f := newBackupFixture(t, "gone")
	f.proxy.SetFault(apiserver.On(createRemoval, apiserver.StatusFault(http.StatusRequestEntityTooLarge, metav1.StatusReasonRequestEntityTooLarge, "")))
	f.sweepUntilIdle()
	f.expectRemaining("gone")
	expectEqual(t, "counts", f.sweep().Report.Counts, v1alpha1.Counts{Blocked: 1})
}

func TestDeletionsWithoutBackup(t *testing.T) {
	t.Run("no history", func(t *testing.T) {
		f := newBackupFixture(t, "gone")
		f.useHistory("")
		f.sweepUntilIdle()
		f.expectRemaining()
		f.expectRequests(getWidget, 0)
	})
	t.Run("Secret", func(t *testing.T) {
		f := newBackupFixture(t)
		f.target.Resource = corev1.SchemeGroupVersion.WithResource("secrets")
		f.server.Apply(t, f.target.Namespace, "{apiVersion: v1, kind: Secret, metadata: {name: gone}, stringData: {password: confidential}}")
		f.sweepUntilIdle()
		f.expectRemaining()
		f.expectRequests(createRemoval, 0)
	})
}
