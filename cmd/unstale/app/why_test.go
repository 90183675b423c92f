package app

import (
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

func TestAgentOutlook(t *testing.T) {
	now := time.Date(2026, 7, 1, 12, 0, 0, 0, time.UTC)
	hold := func(age time.Duration) func(*v1alpha1.SweepReportStatus) {
		return func(s *v1alpha1.SweepReportStatus) {
			s.PendingNodes = []v1alpha1.PendingNode{{Name: "gone", HoldStartTime: metav1.NewTime(now.Add(-age))}}
		}
	}
	for name, tc := range map[string]struct {
		modify     func(*v1alpha1.SweepReportStatus)
		willRemove bool
		want       string
	}{
		"pending removal": {func(*v1alpha1.SweepReportStatus) {}, true, "going to remove"},
		"expired hold":    {hold(2 * time.Hour), true, "going to remove"},
		"active hold":     {hold(time.Minute), false, "until 2026-07-01T12:59:00Z"},
		"no agents":       {func(s *v1alpha1.SweepReportStatus) { s.Nodes = nil }, false, "no running agent"},
		"not configured":  {func(s *v1alpha1.SweepReportStatus) { s.Targets = nil }, false, "not part of their configuration"},
		"Report mode":     {func(s *v1alpha1.SweepReportStatus) { s.Targets[0].Mode = status.Report }, false, "only report"},
		"TooManyStale":    {func(s *v1alpha1.SweepReportStatus) { s.Targets[0].State = status.TooManyStale }, false, "TooManyStale"},
		"Forbidden":       {func(s *v1alpha1.SweepReportStatus) { s.Targets[0].State = status.Forbidden }, false, "Forbidden"},
		"kept by agents":  {func(s *v1alpha1.SweepReportStatus) { s.Targets[0].Owners = nil }, false, "not listed"},
		"partition": {func(s *v1alpha1.SweepReportStatus) {
			s.Conditions = []metav1.Condition{{Type: v1alpha1.ConditionDegraded, Status: metav1.ConditionTrue, Reason: v1alpha1.ReasonAgentsUnreachable}}
		}, false, "degraded"},
	} {
		report := &v1alpha1.SweepReport{Status: v1alpha1.SweepReportStatus{
			Nodes: map[string]v1alpha1.AgentStatus{"live": {}},
			Targets: []v1alpha1.TargetStatus{{
				Name: "nri", SweepSummary: v1alpha1.SweepSummary{Mode: status.Enforce, State: status.OK},
				Owners: []v1alpha1.OwnerStatus{{StaleNames: []string{"gone"}}},
			}},
		}}
		tc.modify(&report.Status)
		got := agentOutlook([]*v1alpha1.SweepReport{report}, &status.TargetReport{Target: "nri"}, "gone", now)
		if got.WillRemove != tc.willRemove || !strings.Contains(got.Message, tc.want) {
			t.Errorf("%s: got %+v, want WillRemove = %t and a message containing %q", name, got, tc.willRemove, tc.want)
		}
	}
}

func TestWhyReadsSweepReport(t *testing.T) {
	f := newFixture(t)
	for _, tc := range []struct {
		state string
		age   time.Duration
		want  string
	}{
		{"OK", 0, `"willRemove": true`},
		{"TooManyStale", 0, `"willRemove": false`},
		{"OK", time.Hour, `"willRemove": false`},
	} {
		f.setReport(f.nodes[0], tc.age, map[string]any{"name": "nri", "mode": "Enforce", "state": tc.state, "owners": []any{map[string]any{"name": "owner", "staleNames": []any{"gone-a"}}}})
		f.run("why", "gone-a", "-n", f.namespace, "-o", "json").expect(t, exitOK, tc.want)
	}
}

func TestWhyFindsEveryReference(t *testing.T) {
	f := newFixture(t)
	node := apiserver.Unique("deleted")
	f.server.CreateNodes(t, node+"-gpu")
	crd := f.installWidgets()
	f.addKeys(node)
	for _, name := range []string{node, node + "0", "x" + node, node + "-gpu"} {
		f.server.Apply(t, f.namespace, strings.NewReplacer("NODE", name, "GROUP", crd.Group, "LIVE", f.nodes[0]).Replace(`
apiVersion: GROUP/v1
kind: Widget
metadata: {name: state-NODE, labels: {node: NODE}, annotations: {example.com/NODE: x}, finalizers: [example.com/NODE-done]}
spec: {url: "https://NODE:10250"}
status: {nodes: {NODE: {name: NODE}}}
---
apiVersion: storage.k8s.io/v1
kind: VolumeAttachment
metadata: {name: NODE}
spec: {attacher: example.com, nodeName: LIVE, source: {persistentVolumeName: data}}
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: NODE}
spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], hostPath: {path: /data}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: NODE}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: NODE}
spec:
  selector: {matchLabels: {app: a}}
  template: {metadata: {labels: {app: a}}, spec: {nodeName: NODE, containers: [{name: a, image: a}]}}
`))
	}
	var why printer.Why
	f.run("why", node, "-o", "json").expect(t, exitOK).decode(t, &why)
	var got []string
	for _, r := range why.References {
		got = append(got, r.Location+": "+strings.Join(r.Fields, " "))
	}
	framework.Equal(t, len(why.Targets), 1)
	framework.Equal(t, f.normalize(strings.ReplaceAll(strings.Join(got, "\n"), node, "NODE")), `Deployment NAMESPACE/NODE: metadata.name spec.template.spec.nodeName
PersistentVolume NODE: metadata.name
PersistentVolumeClaim NAMESPACE/NODE: metadata.name
VolumeAttachment NODE: metadata.name
Widget NAMESPACE/state-NODE: metadata.annotations[example.com/NODE] metadata.finalizers[0] metadata.labels.node metadata.name spec.url status.nodes[NODE]`)
}
