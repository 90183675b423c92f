package app

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/deploy"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

const releaseWarning = "they can release a deleted Node's lock"

// applyHolder creates the Node "holder", whose Ready condition has long had the given status.
func (f *fixture) applyHolder(ready, labels string) {
	f.server.Apply(f.T, "", fmt.Sprintf(`{apiVersion: v1, kind: Node, metadata: {name: holder, labels: {%s}}, status: {
		addresses: [{type: InternalIP, address: 10.0.0.9}],
		conditions: [{type: Ready, status: %q, lastTransitionTime: "2020-01-01T00:00:00Z"}]}}`, labels, ready))
}

// TestWarningThatAgentsReleaseALock lists the commands that print the warning in each state. A command appears twice if it
// repeats the warning. "release" is the sweep that names the target and the node.
func TestWarningThatAgentsReleaseALock(t *testing.T) {
	type setup []func(*fixture)
	agents := func(f *fixture) { f.setReport(f.nodes[0], 0) }
	agentOnHolder := func(f *fixture) { f.setReport("holder", 0) }
	outdated := func(f *fixture) { f.setReport(f.nodes[0], time.Hour) }
	unreadable := func(f *fixture) { f.proxy.SetFault(apiserver.On(getReport, forbiddenFault("get", "sweepreports"))) }
	disabled := func(f *fixture) { f.config = writeFile(f.T, configHeader+"presets: [kured]\nreport: {name: ''}") }
	notEnforced := func(f *fixture) { f.configure("enforce: []\npresets: [kured]") }
	deleted := func(f *fixture) { f.setDeletedNodes(time.Minute, "holder") }
	deletedServer := func(f *fixture) {
		f.server.PatchStatus(f.T, v1alpha1.SweepReports, "", f.namespace,
			`{"status": {"deletedNodes": [{"name": "holder", "controlPlane": true, "deletionTime": "2020-01-01T00:00:00Z"}]}}`)
	}
	ready := func(f *fixture) { f.applyHolder("True", "") }
	notReady := func(f *fixture) { f.applyHolder("False", "") }
	down := func(f *fixture) { f.applyHolder("Unknown", "") }
	downServer := func(f *fixture) { f.applyHolder("Unknown", "node-role.kubernetes.io/control-plane: ''") }
	servesAPI := func(f *fixture) {
		f.server.Apply(f.T, "default", `{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {name: kubernetes},
			addressType: IPv4, endpoints: [{addresses: [10.0.0.9]}]}`)
	}
	workload := func(f *fixture) {
		f.applyLabeled("v1", "Pod", "db-0", "ownerReferences: [{apiVersion: apps/v1, kind: StatefulSet, name: db, uid: u, controller: true}]",
			`spec: {nodeName: holder, containers: [{name: c, image: none}]}, status: {phase: Running, startTime: "2020-01-01T00:00:00Z"}`)
	}
	annotated := func(f *fixture) { f.annotateKured("unstale.dev/keep", "true") }
	twoObjects := func(fields string) func(*fixture) {
		return func(f *fixture) {
			crd := f.installWidgets()
			f.applyWidget(crd, "a", "spec: {node: holder}")
			f.applyWidget(crd, "b", "spec: {node: holder}")
			f.configure("objects:\n" + f.widgetTarget(crd, "kured-lock", "nodeName: {field: spec.node}, "+fields))
		}
	}

	const all = "why plan sweep release"
	for _, tc := range []struct {
		name    string
		holder  string // defaults to "holder"
		setup   setup
		want    string
		whySays string
	}{
		{name: "deleted", setup: setup{agents, deleted}, want: all, whySays: "if agents enforce kured,"},
		{name: "deleted while its agent runs", setup: setup{agentOnHolder, deleted}, want: "why"},
		{name: "deletion not recorded", setup: setup{agents}, want: "why release"},
		{name: "down", setup: setup{agents, down}, want: "why"},
		{name: "NotReady", setup: setup{agents, notReady}, want: "why"},
		{name: "urgent step", setup: setup{agents, down, workload}, want: "why", whySays: "Its name is also in 1 object. For"},
		{name: "server without a role", setup: setup{agents, down, servesAPI}, want: "why", whySays: "control plane"},
		{name: "outdated report", setup: setup{outdated, deleted}, want: all},
		{name: "unreadable report", setup: setup{unreadable}, want: all},
		{name: "disabled report", setup: setup{disabled}, want: all},
		{name: "file that may not be the agents'", setup: setup{agents, deleted, notEnforced}, want: all},
		{name: "two objects", setup: setup{agents, twoObjects("lock: true")}, want: all, whySays: "annotate its Widget"},

		{name: "gone without agents"},
		{name: "down without agents", setup: setup{down}},
		{name: "Ready", setup: setup{agents, ready}},
		{name: "deleted and annotated", setup: setup{agents, deleted, annotated}, whySays: "Find out why the lock was kept"},
		{name: "down and annotated", setup: setup{agents, down, annotated}, whySays: "would keep these even after"},
		{name: "annotated with an unreadable report", setup: setup{unreadable, annotated}},
		{name: "deleted server", setup: setup{agents, deletedServer}},
		{name: "deleted server whose agent runs", setup: setup{agentOnHolder, deletedServer}},
		{name: "server that is down", setup: setup{agents, downServer}},
		{name: "name that no Node can have", holder: "Freeze_1", setup: setup{agents}},
		{name: "report only", setup: setup{agents, twoObjects("lock: true, reportOnly: true")}},
		{name: "no lock", setup: setup{agents, twoObjects("gracePeriod: 1h")}, whySays: "would remove"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f := newFixtureOn(t, emptyServer(t))
			holder := cmp.Or(tc.holder, "holder")
			f.configure("presets: [kured]")
			f.server.Apply(t, "", kuredYAML("kured", "kube-system", holder))
			for _, apply := range tc.setup {
				apply(f)
			}

			var got []string
			check := func(command string, r result) {
				r.expect(t, exitOK).expectAbsent(t, "annotate its  with") // an empty kind
				got = append(got, slices.Repeat([]string{command}, strings.Count(r.stdout, releaseWarning))...)
			}
			check("why", f.run("why", holder).expect(t, exitOK, cmp.Or(tc.whySays, "lock of")))
			check("plan", f.run("plan"))
			check("sweep", f.run("sweep", "--dry-run"))
			check("release", f.run("sweep", "kured-lock", "--node=holder", "--dry-run"))
			framework.Equal(t, strings.Join(got, " "), tc.want)
		})
	}
}

// TestAnnotationKeepsALockFromAgents follows the warning beside a real agent. A second lock of the same holder has a longer grace
// period and no annotation, so its release shows that the first one was due.
func TestAnnotationKeepsALockFromAgents(t *testing.T) {
	f := newFixtureOn(t, emptyServer(t))
	f.server.Install(t, deploy.RemovalCRD)
	f.createReport()
	f.applyHolder("Unknown", "")
	const lock = "weave.works/kured-node-lock"
	config := "sweepInterval: 10s\nhttp: {debugAddress: '', metricsAddress: ''}\n" +
		"gossip: {insecure: true, bindAddress: " + apiserver.LoopbackIP() + "}\nentries:\n"
	for name, gracePeriod := range map[string]string{"kured": "1s", "control": "3s"} {
		f.server.Apply(t, "", kuredYAML(name, "kube-system", "holder"))
		config += fmt.Sprintf(`- {name: %s-copy, resource: {group: apps, version: v1, resource: daemonsets}, namespace: kube-system, names: [%[1]s],
  paths: [{path: metadata.annotations, keys: [%s], nodeField: ., pattern: '"nodeID":"([^"]+)"'}], lock: true, trusted: true, gracePeriod: %s}
`, name, lock, gracePeriod)
	}
	f.configure(config)
	startAgent(t, f.command("agent", "--node", f.nodes[0]))

	why := func() result { return runCLI(t, "why", "holder", "--kubeconfig", f.kubeconfig).expect(t, exitOK) }
	isHeld := func(name string) bool {
		return f.server.Get(t, daemonSets, "kube-system", name).GetAnnotations()[lock] != ""
	}
	waitForRelease := func(name string) {
		apiserver.Eventually(t, "the agent releases the lock of "+name, func() error {
			if isHeld(name) {
				return errors.New("it is held")
			}
			return nil
		})
	}

	out := why().stdout
	annotation := regexp.MustCompile(`to stop them, annotate its DaemonSet with (\S+)=(\w+)`).FindStringSubmatch(out)
	if annotation == nil {
		t.Fatalf("why does not say how to stop the agents:\n%s", out)
	}
	f.annotateKured(annotation[1], annotation[2])
	f.server.DeleteNode(t, "holder")
	waitForRelease("control")
	framework.Equal(t, isHeld("kured"), true)
	runCLI(t, "--kubeconfig", f.kubeconfig).expect(t, exitOK).expectAbsent(t, "lock of")
	why().expect(t, exitOK, "Only once that is resolved, remove the annotation").expectAbsent(t, releaseWarning)

	f.annotateKured(annotation[1], nil)
	waitForRelease("kured")
}

// annotateKured sets an annotation of kured's DaemonSet, or removes it if value is nil.
func (f *fixture) annotateKured(key string, value any) {
	f.Helper()
	patch, err := json.Marshal(map[string]any{"metadata": map[string]any{"annotations": map[string]any{key: value}}})
	if err != nil {
		f.Fatal(err)
	}
	client := f.server.Dynamic().Resource(daemonSets).Namespace("kube-system")
	if _, err := client.Patch(f.Context(), "kured", types.MergePatchType, patch, metav1.PatchOptions{}); err != nil {
		f.Fatal(err)
	}
}
