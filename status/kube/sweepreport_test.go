package kube

import (
	"encoding/json"
	"net/http"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"k8s.io/apimachinery/pkg/api/equality"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// Requests for a SweepReport, in the form that the proxy matches.
const (
	getReport   = "GET sweepreports.unstale.dev"
	patchReport = "PATCH sweepreports.unstale.dev/status"
)

// reportFixture is a SweepReport on a real API server, with a client behind a fault-injecting proxy.
type reportFixture struct {
	*testing.T
	server *apiserver.Server
	proxy  *apiserver.Proxy
	client *Client
	name   string
}

// newReportFixture installs the SweepReport CRD, and creates a report with a unique name and no status.
func newReportFixture(t *testing.T) *reportFixture {
	t.Helper()
	f := &reportFixture{T: t, server: apiserver.Shared(t), name: apiserver.Unique("report")}
	f.server.Install(t, framework.ReadFile(t, "../../deploy/chart/unstale/crds/sweepreports.yaml"))
	f.createReport()
	f.proxy = f.server.Proxy(t)
	f.client = newTestClient(t, f.proxy.Config())
	return f
}

func (f *reportFixture) createReport() {
	f.server.Apply(f, "", "apiVersion: unstale.dev/v1alpha1\nkind: SweepReport\nmetadata: {name: "+f.name+"}\n")
}

func (f *reportFixture) updateStatus(mutate func(*v1alpha1.SweepReport)) {
	f.Helper()
	if _, err := f.client.UpdateReportStatus(f.Context(), f.name, mutate); err != nil {
		f.Error(err)
	}
}

func (f *reportFixture) expectStatus(want v1alpha1.SweepReportStatus) {
	f.Helper()
	got, err := f.client.GetReport(f.Context(), f.name)
	if err != nil {
		f.Fatal(err)
	}
	if !equality.Semantic.DeepEqual(got.Status, want) {
		f.Errorf("got status %+v, want %+v", got.Status, want)
	}
}

func incrementRemoved(r *v1alpha1.SweepReport) { r.Status.Removed++ }

// fillValue recursively sets every field to a valid non-zero value.
func fillValue(v reflect.Value) {
	switch kind := v.Kind(); {
	case v.Type() == reflect.TypeFor[metav1.Time]():
		v.Set(reflect.ValueOf(metav1.Unix(1e9, 0)))
	case v.Type() == reflect.TypeFor[metav1.MicroTime]():
		v.Set(reflect.ValueOf(metav1.UnixMicro(1e9, 123456000)))
	case kind == reflect.Struct:
		for _, field := range v.Fields() {
			fillValue(field)
		}
	case kind == reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fillValue(v.Elem())
	case kind == reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		fillValue(v.Index(0))
	case kind == reflect.Map:
		elem := reflect.New(v.Type().Elem()).Elem()
		fillValue(elem)
		v.Set(reflect.MakeMap(v.Type()))
		v.SetMapIndex(reflect.ValueOf("key"), elem)
	case kind == reflect.String:
		v.SetString("True") // valid in every field of a Condition
	case kind == reflect.Bool:
		v.SetBool(true)
	default:
		v.SetInt(7)
	}
}

// TestCRDRoundTrip verifies that a full, a minimal and an empty status are each read back unchanged. The API server
// prunes fields that the CRD lacks, so this test fails if the CRD was not regenerated.
func TestCRDRoundTrip(t *testing.T) {
	f := newReportFixture(t)
	var full v1alpha1.SweepReportStatus
	fillValue(reflect.ValueOf(&full).Elem())
	minimal := v1alpha1.SweepReportStatus{
		Nodes:        map[string]v1alpha1.AgentStatus{"n1": {}},
		Targets:      []v1alpha1.TargetStatus{{Name: "a", Owners: []v1alpha1.OwnerStatus{{Name: "n1"}}}},
		DeletedNodes: []v1alpha1.DeletedNode{{Name: "n2"}},
		Recovery:     &v1alpha1.RecoveryStatus{},
	}
	for _, want := range []v1alpha1.SweepReportStatus{full, minimal, {}} {
		f.updateStatus(func(r *v1alpha1.SweepReport) { r.Status = want })
		f.expectStatus(want)
	}
}

// TestUpdateReportStatusPatchesOnlyChanges verifies that a patch holds only the changed fields, so that it preserves
// those of other writers, and that an update without changes sends no patch.
func TestUpdateReportStatusPatchesOnlyChanges(t *testing.T) {
	f := newReportFixture(t)
	f.updateStatus(func(r *v1alpha1.SweepReport) { r.Status.Nodes = map[string]v1alpha1.AgentStatus{"n1": {}, "n2": {}} })
	f.server.PatchStatus(t, v1alpha1.SweepReports, "", f.name, `{"status":{"recovery":{"highWaterMark":7}}}`)
	f.proxy.Reset()

	// Both updates read the report, but only the first one changes it.
	f.updateStatus(func(r *v1alpha1.SweepReport) { delete(r.Status.Nodes, "n2") })
	f.updateStatus(func(*v1alpha1.SweepReport) {})

	patches := f.proxy.Matching(patchReport)
	if len(patches) != 1 || !strings.HasSuffix(patches[0].Body, `"status":{"nodes":{"n2":null}}}`) {
		t.Errorf("got patches %+v, want one that removes n2", patches)
	}
	framework.Equal(t, len(f.proxy.Matching(getReport)), 2)
	f.expectStatus(v1alpha1.SweepReportStatus{
		Nodes:    map[string]v1alpha1.AgentStatus{"n1": {}},
		Recovery: &v1alpha1.RecoveryStatus{HighWaterMark: 7},
	})
}

// TestUpdateReportStatusConcurrently verifies that no increment is lost when concurrent writers conflict.
func TestUpdateReportStatusConcurrently(t *testing.T) {
	const writers = 20
	f := newReportFixture(t)
	var wg sync.WaitGroup
	for range writers {
		wg.Go(func() { f.updateStatus(incrementRemoved) })
	}
	wg.Wait()
	f.expectStatus(v1alpha1.SweepReportStatus{Removed: writers})
}

// TestUpdateReportStatusRereadsRecreatedReport verifies that if a report is recreated between the read and the patch,
// the update starts over from the new report instead of writing a value that is based on the old one.
func TestUpdateReportStatusRereadsRecreatedReport(t *testing.T) {
	f := newReportFixture(t)
	f.updateStatus(incrementRemoved)

	recreateReport := &apiserver.Fault{Before: func(*http.Request) {
		f.server.Delete(t, v1alpha1.SweepReports, "", f.name)
		f.createReport()
	}}
	f.proxy.SetFault(apiserver.On(patchReport, recreateReport).Times(1))
	f.updateStatus(incrementRemoved)
	f.expectStatus(v1alpha1.SweepReportStatus{Removed: 1}) // the first increment was deleted with the old report
}

// TestUpdateReportStatusWithLostResponse verifies that a patch that is applied but whose response is lost counts as a
// success, and is not repeated.
func TestUpdateReportStatusWithLostResponse(t *testing.T) {
	f := newReportFixture(t)
	f.proxy.SetFault(apiserver.On(patchReport, &apiserver.Fault{DropResponse: true}))
	f.updateStatus(incrementRemoved)
	f.expectStatus(v1alpha1.SweepReportStatus{Removed: 1})
}

// TestUpdateReportStatusErrors verifies that each kind of failure results in an error that names its cause or remedy.
func TestUpdateReportStatusErrors(t *testing.T) {
	f := newReportFixture(t)
	_, err := f.client.UpdateReportStatus(t.Context(), "missing", incrementRemoved)
	if !apierrors.IsNotFound(err) || !strings.Contains(err.Error(), "unstale crd") {
		t.Errorf("missing report: got %v, want NotFound with a remedy", err)
	}

	const forbidden = `User "u" cannot patch resource "sweepreports/status" in API group "unstale.dev"`
	tests := []struct {
		name    string
		fault   apiserver.FaultFunc
		wantErr string
	}{
		{
			name:    "patch is forbidden",
			fault:   apiserver.On(patchReport, apiserver.StatusFault(http.StatusForbidden, metav1.StatusReasonForbidden, forbidden)),
			wantErr: "lacks this rule",
		},
		{
			name:    "patch is dropped",
			fault:   apiserver.On(patchReport, &apiserver.Fault{Drop: true}),
			wantErr: "patch sweepreports",
		},
		{
			name:    "report has a field of the wrong type",
			fault:   apiserver.On(getReport, &apiserver.Fault{Status: http.StatusOK, Body: `{"status":{"nodes":[]}}`}),
			wantErr: "decode sweepreports",
		},
		{
			name:    "response is not a report",
			fault:   apiserver.On(getReport, &apiserver.Fault{Status: http.StatusOK, Body: `{}`}),
			wantErr: "unexpected response",
		},
	}
	for _, test := range tests {
		f.proxy.SetFault(test.fault)
		_, err := f.client.UpdateReportStatus(t.Context(), f.name, incrementRemoved)
		if err == nil || !strings.Contains(err.Error(), test.wantErr) {
			t.Errorf("%s: got %v, want an error containing %q", test.name, err, test.wantErr)
		}
	}
}

// TestInvalidTimesAreRepaired writes times that the CRD's schema accepts, but that Go cannot decode or write back, to each
// time field. The report must stay readable without being healthy, and the next update must repair it.
func TestInvalidTimesAreRepaired(t *testing.T) {
	f := newReportFixture(t)
	var healthy v1alpha1.SweepReportStatus
	fillValue(reflect.ValueOf(&healthy).Elem())
	healthy.Conditions[0].Type, healthy.Conditions[0].Reason = v1alpha1.ConditionReady, string(v1alpha1.OK)
	now := healthy.LastHeartbeatTime.Time
	valid, err := json.Marshal(healthy)
	if err != nil {
		t.Fatal(err)
	}
	times := regexp.MustCompile(`2001-[^"]+`).FindAllIndex(valid, -1)
	if len(times) == 0 {
		t.Fatal("the status has no times")
	}

	for _, span := range times {
		for _, invalid := range []string{"2026-01-01t00:00:00z", "0001-01-01T00:00:00.000000Z", "9999-12-31T23:00:00.000000-02:00"} {
			stored := string(valid[:span[0]]) + invalid + string(valid[span[1]:])
			f.server.PatchStatus(t, v1alpha1.SweepReports, "", f.name, `{"status":`+stored+`}`)

			reports, err := f.client.FindReports(t.Context(), "")
			if err != nil {
				t.Fatalf("read %s: %v", stored, err)
			}
			got := reports[slices.IndexFunc(reports, func(r *v1alpha1.SweepReport) bool { return r.Name == f.name })].Status
			if state, _ := got.State(now); state.Health() != v1alpha1.Unknown {
				t.Errorf("got state %s for %s", state, stored)
			}
			// An earlier time would shorten a hold, or the interval between the deletions of Nodes.
			if !got.DeletedNodes[0].Held || got.DeletedNodes[0].DeletionTime.Time.Before(now) || got.Recovery.LastDeletionTime.Time.Before(now) {
				t.Errorf("got %+v and %+v for %s", got.DeletedNodes, got.Recovery, stored)
			}

			f.updateStatus(func(*v1alpha1.SweepReport) {})
			if after := f.server.GetJSON(t, "/apis/unstale.dev/v1alpha1/sweepreports/"+f.name); strings.Contains(string(after), invalid) {
				t.Errorf("an update did not repair %s", after)
			}
		}
	}
}

func TestReportWithUndecodableManagedFields(t *testing.T) {
	f := newReportFixture(t)
	f.proxy.SetFault(apiserver.On(getReport, &apiserver.Fault{
		Status: http.StatusOK,
		Body:   `{"metadata": {"resourceVersion": "1", "managedFields": [{"time": "10000-01-01T22:59:59Z"}]}, "status": {"removed": 1}}`,
	}))
	f.expectStatus(v1alpha1.SweepReportStatus{Removed: 1})
}
