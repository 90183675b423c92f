package kube

import (
	"net/http"
	"reflect"
	"strings"
	"sync"
	"testing"

	"k8s.io/apimachinery/pkg/api/equality"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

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

func newReportFixture(t *testing.T) *reportFixture {
	t.Helper()
	f := &reportFixture{T: t, server: apiserver.Shared(t), name: apiserver.Unique("report")}
	f.server.Install(t, framework.ReadFile(t, "../../deploy/crds/unstale.dev_sweepreports.yaml"))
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
		for i := range v.NumField() {
			fillValue(v.Field(i))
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

// The API server prunes fields that the CRD lacks, so this test fails if the CRD was not regenerated.
func TestCRDRoundTrip(t *testing.T) {
	f := newReportFixture(t)
	var full v1alpha1.SweepReportStatus
	fillValue(reflect.ValueOf(&full).Elem())
	minimal := v1alpha1.SweepReportStatus{
		Nodes:        map[string]v1alpha1.AgentStatus{"n1": {}},
		Targets:      []v1alpha1.TargetStatus{{Name: "a", Owners: []v1alpha1.OwnerStatus{{Name: "n1"}}}},
		PendingNodes: []v1alpha1.PendingNode{{Name: "n2"}},
		Recovery:     &v1alpha1.RecoveryStatus{},
	}
	for _, want := range []v1alpha1.SweepReportStatus{full, minimal, {}} {
		f.updateStatus(func(r *v1alpha1.SweepReport) { r.Status = want })
		f.expectStatus(want)
	}
}

func TestUpdateReportStatusPatchesOnlyChanges(t *testing.T) {
	f := newReportFixture(t)
	f.updateStatus(func(r *v1alpha1.SweepReport) { r.Status.Nodes = map[string]v1alpha1.AgentStatus{"n1": {}, "n2": {}} })
	f.server.PatchStatus(t, v1alpha1.SweepReports, "", f.name, `{"status":{"recovery":{"highWaterMark":7}}}`)
	f.proxy.Reset()
	f.updateStatus(func(r *v1alpha1.SweepReport) { delete(r.Status.Nodes, "n2") })
	f.updateStatus(func(*v1alpha1.SweepReport) {})
	if patches := f.proxy.Matching(patchReport); len(patches) != 1 || !strings.HasSuffix(patches[0].Body, `"status":{"nodes":{"n2":null}}}`) {
		t.Errorf("got patches %+v, want one that removes n2", patches)
	}
	framework.Equal(t, len(f.proxy.Matching(getReport)), 2)
	f.expectStatus(v1alpha1.SweepReportStatus{
		Nodes:    map[string]v1alpha1.AgentStatus{"n1": {}},
		Recovery: &v1alpha1.RecoveryStatus{HighWaterMark: 7},
	})
}

func TestUpdateReportStatusConcurrently(t *testing.T) {
	f := newReportFixture(t)
	var wg sync.WaitGroup
	for range 20 {
		wg.Go(func() { f.updateStatus(incrementRemoved) })
	}
	wg.Wait()
	f.expectStatus(v1alpha1.SweepReportStatus{Removed: 20})
}

func TestUpdateReportStatusRereadsRecreatedReport(t *testing.T) {
	f := newReportFixture(t)
	f.updateStatus(incrementRemoved)
	f.proxy.SetFault(apiserver.On(patchReport, &apiserver.Fault{Before: func(*http.Request) {
		f.server.Delete(t, v1alpha1.SweepReports, "", f.name)
		f.createReport()
	}}).Times(1))
	f.updateStatus(incrementRemoved)
	f.expectStatus(v1alpha1.SweepReportStatus{Removed: 1})
}

func TestUpdateReportStatusWithLostResponse(t *testing.T) {
	f := newReportFixture(t)
	f.proxy.SetFault(apiserver.On(patchReport, &apiserver.Fault{DropResponse: true}))
	f.updateStatus(incrementRemoved)
	f.expectStatus(v1alpha1.SweepReportStatus{Removed: 1})
}

func TestUpdateReportStatusErrors(t *testing.T) {
	f := newReportFixture(t)
	if _, err := f.client.UpdateReportStatus(t.Context(), "missing", incrementRemoved); !apierrors.IsNotFound(err) || !strings.Contains(err.Error(), "unstale crd") {
		t.Errorf("got %v, want NotFound with a remedy", err)
	}
	const forbidden = `User "u" cannot patch resource "sweepreports/status" in API group "unstale.dev"`
	for want, fault := range map[string]apiserver.FaultFunc{
		"lacks this rule":     apiserver.On(patchReport, apiserver.StatusFault(403, metav1.StatusReasonForbidden, forbidden)),
		"patch sweepreports":  apiserver.On(patchReport, &apiserver.Fault{Drop: true}),
		"decode sweepreports": apiserver.On(getReport, &apiserver.Fault{Status: 200, Body: `{"status":{"nodes":[]}}`}),
		"unexpected response": apiserver.On(getReport, &apiserver.Fault{Status: 200, Body: `{}`}),
	} {
		f.proxy.SetFault(fault)
		if _, err := f.client.UpdateReportStatus(t.Context(), f.name, incrementRemoved); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error containing %q", err, want)
		}
	}
}
