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

// TestAgentOutlook verifies that agentOutlook predicts from a SweepReport whether the agents will remove the entries
// of the node "gone", and explains why. Each case modifies a report in which that removal is pending.
func TestAgentOutlook(t *testing.T) {
	now := time.Date(2026, 7, 1, 12, 0, 0, 0, time.UTC)

	// withHold records that maxStale has been delaying the removal for the given time. Such a hold lasts one hour.
	withHold := func(age time.Duration) func(*v1alpha1.SweepReportStatus) {
		return func(s *v1alpha1.SweepReportStatus) {
			s.PendingNodes = []v1alpha1.PendingNode{{Name: "gone", HoldStartTime: metav1.NewTime(now.Add(-age))}}
		}
	}
	for name, tc := range map[string]struct {
		modify     func(*v1alpha1.SweepReportStatus)
		willRemove bool
		want       string
	}{
		"pending removal": {modify: func(*v1alpha1.SweepReportStatus) {}, willRemove: true, want: "going to remove"},
		"expired hold":    {modify: withHold(2 * time.Hour), willRemove: true, want: "going to remove"},
		"active hold":     {modify: withHold(time.Minute), willRemove: false, want: "until 2026-07-01T12:59:00Z"},
		"no agents": {
			modify:     func(s *v1alpha1.SweepReportStatus) { s.Nodes = nil },
			willRemove: false,
			want:       "no running agent",
		},
		"not configured": {
			modify:     func(s *v1alpha1.SweepReportStatus) { s.Targets = nil },
			willRemove: false,
			want:       "not part of their configuration",
		},
		"Report mode": {
			modify:     func(s *v1alpha1.SweepReportStatus) { s.Targets[0].Mode = status.Report },
			willRemove: false,
			want:       "only report",
		},
		"TooManyStale": {
			modify:     func(s *v1alpha1.SweepReportStatus) { s.Targets[0].State = status.TooManyStale },
			willRemove: false,
			want:       "TooManyStale",
		},
		"Forbidden": {
			modify:     func(s *v1alpha1.SweepReportStatus) { s.Targets[0].State = status.Forbidden },
			willRemove: false,
			want:       "Forbidden",
		},
		"kept by agents": {
			modify:     func(s *v1alpha1.SweepReportStatus) { s.Targets[0].Owners = nil },
			willRemove: false,
			want:       "not listed",
		},
		"partition": {
			modify: func(s *v1alpha1.SweepReportStatus) {
				s.Conditions = []metav1.Condition{{
					Type:   v1alpha1.ConditionDegraded,
					Status: metav1.ConditionTrue,
					Reason: v1alpha1.ReasonAgentsUnreachable,
				}}
			},
			willRemove: false,
			want:       "degraded",
		},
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

// TestWhyReadsSweepReport verifies that why predicts a removal only if the target's state is OK and the SweepReport
// has a recent heartbeat.
func TestWhyReadsSweepReport(t *testing.T) {
	f := newFixture(t)
	for _, tc := range []struct {
		state        string
		heartbeatAge time.Duration
		want         string
	}{
		{state: "OK", heartbeatAge: 0, want: `"willRemove": true`},
		{state: "TooManyStale", heartbeatAge: 0, want: `"willRemove": false`},
		{state: "OK", heartbeatAge: time.Hour, want: `"willRemove": false`},
	} {
		owner := map[string]any{"name": "owner", "staleNames": []any{"gone-a"}}
		target := map[string]any{"name": "nri", "mode": "Enforce", "state": tc.state, "owners": []any{owner}}
		f.setReport(f.nodes[0], tc.heartbeatAge, target)
		f.run("why", "gone-a", "-n", f.namespace, "-o", "json").expect(t, exitOK, tc.want)
	}
}

// TestWhyFindsEveryReference verifies that why lists each field that mentions a deleted node, in built-in and custom
// resources, and ignores longer names that contain the node's name.
func TestWhyFindsEveryReference(t *testing.T) {
	f := newFixture(t)
	node := apiserver.Unique("deleted")
	f.server.CreateNodes(t, node+"-gpu")
	crd := f.installWidgets()
	f.addKeys(node)

	// Create the same objects for the deleted node and for three similar names, one of which is an existing Node. NODE
	// stands for that name. The VolumeAttachments are on an existing Node, LIVE, so that they are not storage findings.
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
	framework.Equal(t, len(why.Targets), 1) // the fixture's policy, to which addKeys added the node
	references := f.normalize(strings.ReplaceAll(strings.Join(got, "\n"), node, "NODE"))
	framework.Equal(t, references, `Deployment NAMESPACE/NODE: metadata.name spec.template.spec.nodeName
PersistentVolume NODE: metadata.name
PersistentVolumeClaim NAMESPACE/NODE: metadata.name
VolumeAttachment NODE: metadata.name
Widget NAMESPACE/state-NODE: metadata.annotations[example.com/NODE] metadata.finalizers[0] metadata.labels.node metadata.name spec.url status.nodes[NODE]`)
}
