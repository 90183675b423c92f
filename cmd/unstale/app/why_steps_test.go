package app

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/diagnosis/stuck"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// TestWhyDuringIncident covers what the step depends on besides Nodes, pods and storage, and how it is printed. The subtests
// share a cluster, in which each has nodes of its own.
func TestWhyDuringIncident(t *testing.T) {
	f := newFixtureOn(t, emptyServer(t))
	f.createNodes("well-1", "well-2")
	nodeWith := func(metadata, name, ready string, age time.Duration) {
		f.server.Apply(t, "", fmt.Sprintf(`{apiVersion: v1, kind: Node, metadata: {name: %s, %s}, status: {conditions: [{type: Ready, status: %q, lastTransitionTime: %q}]}}`,
			name, metadata, ready, time.Now().Add(-age).UTC().Format(time.RFC3339)))
	}
	node := func(name, ready string, age time.Duration) { nodeWith("", name, ready, age) }
	for i := range 6 { // so that the dead Nodes are no outage
		node(fmt.Sprint("ready-", i), "True", time.Hour)
	}
	member := func(set, node string) {
		f.applyLabeled("v1", "Pod", set+"-0", "ownerReferences: [{apiVersion: apps/v1, kind: StatefulSet, name: "+set+", uid: u, controller: true}]",
			`spec: {nodeName: `+node+`, containers: [{name: c, image: none}]}, status: {phase: Running, startTime: "2020-01-01T00:00:00Z"}`)
	}
	localVolume := func(name, nodes string) {
		f.applyLabeled("v1", "PersistentVolume", name, "", `spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1}, local: {path: /d},
			nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [`+nodes+`]}]}]}}}`)
	}
	why := func(args ...string) result {
		return runCLI(t, append([]string{"why", "--kubeconfig", f.kubeconfig}, args...)...).expect(t, exitOK)
	}
	step := func(name string) stuck.Step {
		var output printer.Why
		why(name, "-o", "json").decode(t, &output)
		return *output.Nodes[0].NextStep
	}

	t.Run("agent", func(t *testing.T) {
		node("silent", "Unknown", time.Hour)
		member("silent", "silent")
		f.setReport("silent", 0)
		framework.Equal(t, step("silent").Action, stuck.RepairMachine)

		// The last heartbeat precedes the silence. It vouches for other agents, but its writer may have died since.
		f.setReport("just-silent", 0)
		node("just-silent", "Unknown", 0)
		member("just-silent", "just-silent")
		for reporter, isOn := range map[string]bool{"just-silent": false, "ready-0": true} {
			f.server.PatchStatus(t, v1alpha1.SweepReports, "", f.namespace, `{"status": {"reporter": "`+reporter+`"}}`)
			framework.Equal(t, step("just-silent").Action == stuck.RepairMachine, isOn)
		}
		f.setReport("silent", 0)
		f.server.PatchStatus(t, v1alpha1.SweepReports, "", f.namespace, `{"status": {"reporter": "silent"}}`)
		framework.Equal(t, step("silent").Action, stuck.RepairMachine)

		f.server.PatchStatus(t, v1alpha1.SweepReports, "", f.namespace, `{"status": {"nodes": {"silent": {"missing": true}}}}`)
		framework.Equal(t, step("silent").Action, stuck.Taint)
		// Another agent wrote this heartbeat, so only its age keeps it from vouching for the silent one.
		f.server.PatchStatus(t, v1alpha1.SweepReports, "", f.namespace,
			`{"status": {"reporter": "ready-0", "lastHeartbeatTime": "2020-01-01T00:00:00Z", "nodes": {"silent": {"missing": false}}}}`)
		framework.Equal(t, step("silent").Action, stuck.Taint)

		localVolume("of-running", "running")
		f.setReport("running.example", 0)
		framework.Equal(t, step("running").Action, stuck.RepairMachine)
	})

	t.Run("alias", func(t *testing.T) {
		node("renamed.example", "True", time.Hour)
		localVolume("of-renamed", "renamed, partner")
		framework.Equal(t, step("renamed").Action, stuck.CheckRenamedHost)
		framework.Equal(t, step("partner").Action, stuck.CheckRenamedHost)

		// A template has the short name of a Node. If that Node is down, its own step comes first.
		for name, ready := range map[string]string{"up": "True", "down": "False"} {
			node(name+".example", ready, time.Hour)
			f.applyLabeled("v1", "Pod", "pinned-"+name, "ownerReferences: [{apiVersion: apps/v1, kind: ReplicaSet, name: web, uid: u, controller: true}]",
				"spec: {nodeName: "+name+", containers: [{name: c, image: none}]}")
		}
		framework.Equal(t, step("up").Action, stuck.RemoveNodeName)
		framework.Equal(t, step("down").Action, stuck.RepairMachine)

		node("short", "Unknown", 2*time.Hour)
		member("short", "short")
		localVolume("of-short", "short.example")
		result{stdout: step("short").Command}.expect(t, exitOK, "kubectl taint node short node.kubernetes.io")
		framework.Equal(t, step("short.example").Action, stuck.DeleteVolume)
	})

	t.Run("address", func(t *testing.T) {
		f.server.Apply(t, "", `{apiVersion: v1, kind: Node, metadata: {name: addressed},
			status: {addresses: [{type: InternalIP, address: 10.0.0.4}], conditions: [{type: Ready, status: "True"}]}}`)
		f.applyLabeled("v1", "ConfigMap", "routes", "finalizers: [example.com/route.10.0.0.4, example.com/route.10.0.0.5]", "")
		f.startDeletion(corev1.SchemeGroupVersion.WithResource("configmaps"), "routes")
		why("10.0.0.4").expect(t, exitOK, "Node addressed").expectAbsent(t, "kubectl")
		why("10.0.0.5").expect(t, exitOK, "kubectl patch")
		f.server.Apply(t, "", `{apiVersion: v1, kind: Node, metadata: {name: addressed},
			status: {addresses: [{type: InternalIP, address: 10.0.0.4}], conditions: [{type: Ready, status: Unknown}]}}`)
		why("10.0.0.4").expect(t, exitOK, "Node addressed").expectAbsent(t, "kubectl", "kubelet reports")
		f.server.Delete(t, apiserver.Nodes, "", "addressed")
	})

	t.Run("local data", func(t *testing.T) {
		f.server.Apply(t, "", `{apiVersion: v1, kind: Node, metadata: {name: leaving, finalizers: [example.com/machine]},
			status: {conditions: [{type: Ready, status: "True"}]}}`)
		f.applyLabeled("v1", "PersistentVolume", "of-leaving", "", `spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1}, hostPath: {path: /d},
			claimRef: {namespace: `+f.namespace+`, name: orders},
			nodeAffinity: {required: {nodeSelectorTerms: [{matchFields: [{key: metadata.name, operator: In, values: [leaving]}]}]}}}, status: {phase: Bound}`)
		f.applyLabeled("v1", "Pod", "orders-0", "", `spec: {volumes: [{name: v, persistentVolumeClaim: {claimName: orders}}], containers: [{name: c, image: none}]}`)
		why("leaving").expectAbsent(t, "Blocks", "is local to this node")
		if err := f.server.Dynamic().Resource(apiserver.Nodes).Delete(t.Context(), "leaving", metav1.DeleteOptions{}); err != nil {
			t.Fatal(err)
		}
		why("leaving").expect(t, exitOK, "Blocks", "/orders-0", "/orders: its volume of-leaving is local")
	})

	t.Run("selector", func(t *testing.T) {
		for pod, hostname := range map[string]string{"mon-a": "rack-1", "mon-b": "rakc-1", "mon-c": "well-1"} {
			f.applyLabeled("v1", "Pod", pod, "", "spec: {nodeSelector: {kubernetes.io/hostname: "+hostname+"}, containers: [{name: c, image: none}]}")
		}
		scan := func() result { return runCLI(t, "-o", "wide", "--kubeconfig", f.kubeconfig).expect(t, exitOK) }
		scan().expect(t, exitOK, "Node rack-1 does not exist", "/mon-a", "Node rakc-1 does not exist", "/mon-b").expectAbsent(t, "/mon-c")
		f.applyLabeled("v1", "ConfigMap", "mon-endpoints", "annotations: {node: rakc-1}", "")
		why("rakc-1").expect(t, exitOK, "does not exist", "/mon-b", "typo", "/mon-endpoints")
		why("well-1").expectAbsent(t, "/mon-")

		f.createReport()
		f.server.PatchStatus(t, v1alpha1.SweepReports, "", f.namespace,
			`{"status": {"deletedNodes": [{"name": "store-1", "hostname": "rack-1", "deletionTime": "2020-01-01T00:00:00Z"}]}}`)
		scan().expect(t, exitOK, "Node store-1 (also rack-1) is deleted", "/mon-a").expectAbsent(t, "Node rack-1", "/mon-c")
		framework.Equal(t, step("store-1").Action, stuck.ChangeSelector)
		f.server.Delete(t, apiserver.Pods, f.namespace, "mon-a")
		why("store-1").expectAbsent(t, "Next step")
	})

	t.Run("KUBECONFIG", func(t *testing.T) {
		localVolume("of-lost", "lost")
		for value, flags := range map[string]string{
			f.kubeconfig: " --kubeconfig=" + f.kubeconfig,
			f.kubeconfig + string(os.PathListSeparator) + "other": "",
		} {
			cmd := newCommand(t, "why", "lost")
			cmd.Env = append(cmd.Env, "KUBECONFIG="+value)
			runCommand(t, cmd).expect(t, exitOK, "kubectl delete pv of-lost --wait=false"+flags+" --context=test\n", "unstale why lost"+flags+"\n")
		}
	})

	t.Run("one step", func(t *testing.T) {
		crd := f.installOwnWidgets()
		f.applyWidget(crd, "main", "status: {nodes: [well-1, well-2, gone-1]}")
		localVolume("of-gone", "gone-1")
		member("db", "gone-1")
		expectOneStep := func(r result, start string) result {
			_, last, _ := strings.Cut(r.stdout, "\nNext step: ")
			if !strings.HasPrefix(last, start) || strings.Count(r.stdout, "Next step") != 1 {
				t.Errorf("want one step, which starts with %q:\n%s", start, r.stdout)
			}
			return result{stdout: last}
		}

		blocking := why("gone-1").expect(t, exitOK, "also in 1 object")
		blocking.expectAbsent(t, "Widget", "unstale init")
		const restartOrWait = "If a Ready worker Node was deleted by mistake"
		expectOneStep(blocking, restartOrWait)
		expectOneStep(why("gone-1", "-o", "wide").expect(t, exitOK, "Widget", "unstale init"), restartOrWait).expectAbsent(t, "unstale init")
		f.server.Delete(t, apiserver.Pods, f.namespace, "db-0")
		idle := why("gone-1").expect(t, exitOK, "Widget")
		idle.expectAbsent(t, "unstale init")
		expectOneStep(idle, "No claim")
		const keep = `{"metadata": {"annotations": {"unstale.dev/keep": "true"}}}`
		volumes := f.server.Dynamic().Resource(status.PersistentVolumes.GroupVersionResource)
		if _, err := volumes.Patch(t.Context(), "of-gone", types.MergePatchType, []byte(keep), metav1.PatchOptions{}); err != nil {
			t.Fatal(err)
		}
		expectOneStep(why("gone-1"), "Only you").expect(t, exitOK, "unstale init").expectAbsent(t, "a node of this cluster")
	})

	t.Run("node recovery", func(t *testing.T) {
		node("awaited", "Unknown", 3*time.Hour)
		node("ignored", "Unknown", 4*time.Hour)
		status := func() result { return runCLI(t, "status", f.namespace, "--kubeconfig", f.kubeconfig).expect(t, exitOK) }
		report := func(age time.Duration, actions ...v1alpha1.UpcomingAction) {
			f.setReport("well-1", age, v1alpha1.TargetStatus{Name: v1alpha1.RecoveryTarget, Result: v1alpha1.Result{Upcoming: actions}})
			f.setReady()
		}
		const advertisement = "node recovery can take these steps"
		due := metav1.NewTime(time.Now().Add(time.Hour))
		taint := v1alpha1.UpcomingAction{Node: "awaited", Action: "Taint", DueTime: due}
		announced := []string{"awaited will be tainted in", due.UTC().Format(time.TimeOnly), "kubectl annotate sweepreport " + f.namespace}

		report(0, v1alpha1.UpcomingAction{Node: "ready-1", Action: "Prune"}, taint)
		status().expect(t, exitOK, announced...).expect(t, exitOK, "ready-1 will be deleted at any moment")
		why("awaited").expect(t, exitOK, announced...).expectAbsent(t, "ready-1", "denied", advertisement)
		why("ignored").expectAbsent(t, "Node recovery", advertisement)
		why("ready-1").expectAbsent(t, "Node recovery") // it has returned

		report(0, slices.Repeat([]v1alpha1.UpcomingAction{taint}, v1alpha1.MaxUpcoming)...)
		why("ignored").expect(t, exitOK, "may be affected", "kubectl annotate")

		// A full report may have left out the deletion that follows a taint.
		others := slices.Repeat([]v1alpha1.UpcomingAction{{Node: "other", Action: "Taint"}}, v1alpha1.MaxUpcoming-1)
		report(0, append(others, taint)...)
		why("awaited").expect(t, exitOK, "awaited will be tainted", "may be affected")
		report(0, append(others[1:], taint, v1alpha1.UpcomingAction{Node: "awaited", Action: "Prune", DueTime: due})...)
		why("awaited").expect(t, exitOK, "awaited will be tainted", "awaited will be deleted in").expectAbsent(t, "may be affected")

		denied := v1alpha1.Result{State: v1alpha1.Forbidden, Upcoming: []v1alpha1.UpcomingAction{{Node: "awaited", Action: "Taint"}}}
		f.setReport("well-1", 0, v1alpha1.TargetStatus{Name: v1alpha1.RecoveryTarget, Result: denied})
		why("awaited").expect(t, exitOK, "denied").expectAbsent(t, "at any moment")

		report(time.Hour, taint)
		status().expectAbsent(t, "Node recovery")
		why("awaited").expect(t, exitOK, advertisement).expectAbsent(t, "will be tainted")

		report(0, taint)
		f.server.Apply(t, "", `{apiVersion: unstale.dev/v1alpha1, kind: SweepReport, metadata: {name: `+f.namespace+`, annotations: {unstale.dev/node-recovery-paused: ""}}}`)
		status().expect(t, exitOK, "is paused").expectAbsent(t, "kubectl annotate")
		why("awaited").expect(t, exitOK, "is paused").expectAbsent(t, "kubectl annotate")
	})

	t.Run("Machine", func(t *testing.T) {
		machines := apiserver.CRD{Group: "cluster.x-k8s.io", Plural: "machines", Kind: "Machine"}
		f.server.Install(t, machines.YAML())
		nodeWith("annotations: {cluster.x-k8s.io/machine: own, cluster.x-k8s.io/cluster-namespace: "+f.namespace+"}", "managed", "Unknown", 5*time.Hour)
		for _, name := range []string{"own", "earlier"} {
			f.applyLabeled("cluster.x-k8s.io/v1", "Machine", name, "finalizers: [example.com/machine]", "status: {nodeRef: {name: managed}}")
		}
		f.startDeletion(machines.GVR(), "earlier")
		framework.Equal(t, step("managed").Action, stuck.DeleteMachine)
		f.startDeletion(machines.GVR(), "own")
		why("managed").expect(t, exitOK, "/own is already terminating", "kubectl delete node managed").expectAbsent(t, "delete the Cluster API")
	})

	t.Run("lock", func(t *testing.T) {
		f.server.Apply(t, "default", kuredYAML("kured", "default", "locker"))
		scan := func() result { return runCLI(t, "--kubeconfig", f.kubeconfig).expect(t, exitOK) }
		node("locker", "Unknown", time.Second) // an ordinary reboot
		scan().expectAbsent(t, "lock of")
		node("locker", "Unknown", 10*time.Minute)
		scan().expect(t, exitOK, "lock of DaemonSet default/kured").expectAbsent(t, "Briefly not Ready")
		for fields, isLock := range map[string]bool{"name: reboots, lock: true": true, "name: reboot-lock": false} {
			f.configure("entries: [{" + fields + `, resource: {group: apps, version: v1, resource: daemonsets},
  paths: [{path: metadata.annotations, keys: [weave.works/kured-node-lock], nodeField: ., pattern: '"nodeID":"([^"]+)"'}]}]`)
			framework.Equal(t, strings.Contains(f.run().expect(t, exitOK).stdout, "lock of"), isLock)
		}

		const release, keep, parked = "release the lock of DaemonSet default/kured by hand", "Keep the lock", `annotations: {unstale.dev/keep: "true"}`
		why("locker").expect(t, exitOK, "kubectl delete node locker", "More advice follows")
		nodeWith(parked, "locker", "Unknown", time.Hour)
		why("locker").expect(t, exitOK, "Next step: (1) Check that no member of the control plane has failed", release, "weave.works/kured-node-lock", "uncordon").expectAbsent(t, "unstale sweep")
		nodeWith(parked, "locker", "Unknown", time.Second)
		why("locker", "-o", "wide").expectAbsent(t, release, keep)
		nodeWith(parked, "locker", "False", time.Hour)
		why("locker", "-o", "wide").expect(t, exitOK, keep).expectAbsent(t, release)
		nodeWith(parked+`, labels: {node-role.kubernetes.io/control-plane: ""}`, "locker", "Unknown", time.Hour)
		why("locker").expect(t, exitOK, "Next step: "+keep, "majority").expectAbsent(t, release)
		nodeWith(parked, "locker", "Unknown", time.Hour)
		f.setReport("locker", 0)
		why("locker").expect(t, exitOK, "Next step: "+keep, "machine is on").expectAbsent(t, release)

		node("locker", "True", time.Hour)
		scan().expectAbsent(t, "locker")

		// The step itself speaks of the lock if it would be too late once the Node is deleted.
		f.setReport("ready-0", 0)
		nodeWith(`labels: {node-role.kubernetes.io/control-plane: ""}`, "locker", "Unknown", time.Hour)
		why("locker").expect(t, exitOK, keep).expectAbsent(t, release, "become stale")
		for name, ready := range map[string]string{"locker": "Unknown", "locker.example": "True"} {
			f.server.Apply(t, "", fmt.Sprintf(`{apiVersion: v1, kind: Node, metadata: {name: %s}, status: {nodeInfo: {systemUUID: u},
				addresses: [{type: InternalIP, address: 10.0.0.9}], conditions: [{type: Ready, status: %q}]}}`, name, ready))
		}
		why("locker").expect(t, exitOK, "delete this Node", "control plane has failed", release)
		f.server.Delete(t, daemonSets, "default", "kured")
		why("locker").expect(t, exitOK, "delete this Node").expectAbsent(t, "the lock")
	})
}

// TestOnlyItsOwnSweepReleasesTheLockOfAServer has one target with the locks of a server and a worker. Both have other
// entries too. That of the worker needs --node, so the sweep that the scan suggests names both nodes.
func TestOnlyItsOwnSweepReleasesTheLockOfAServer(t *testing.T) {
	f := newFixtureOn(t, emptyServer(t))
	crd := f.installOwnWidgets()
	f.applyWidget(crd, "slots", "status: {nodes: {gone-a: 1, gone-b: 1}}")
	f.configure("entries:\n" + f.widgetTarget(crd, "slots", "paths: [{path: status.nodes}], lock: true") + f.policyTarget(""))
	f.setReport(f.nodes[0], 0)
	f.server.PatchStatus(t, v1alpha1.SweepReports, "", f.namespace,
		`{"status": {"deletedNodes": [{"name": "gone-a", "controlPlane": true, "deletionTime": "2020-01-01T00:00:00Z"}]}}`)
	holders := func() []string { return statusKeys(f.getWidget(crd, "slots")) }
	follow := func(r result) {
		for _, args := range r.expect(t, exitOK).suggestions(t) {
			if args[0] == "sweep" {
				runCLI(t, append(args, "--yes")...).expect(t, exitOK)
			}
		}
	}
	const caution = "no member of the control plane has failed"

	follow(f.run())
	f.expectKeys("gone-c n0 n1")
	f.run("why", "gone-b").expect(t, exitOK, "Next step: (1) Check that "+caution, "If gone-b was a member", "sweep slots --node=gone-b")
	f.sweep("slots", "--node=gone-b", "--dry-run").expect(t, exitOK, caution).expectAbsent(t, "gone-a")
	f.sweep("slots").expect(t, exitOK, "ControlPlaneLock")
	framework.Equal(t, holders(), []string{"gone-a"})

	f.configure("entries:\n" + f.widgetTarget(crd, "slots", "paths: [{path: status.nodes}], lock: true, gracePeriod: 1h"))
	f.run("plan").expect(t, exitOK, "that target and --node", "unstale why gone-a")
	follow(f.run("why", "gone-a").expect(t, exitOK, "Next step: (1) Check that "+caution, "gone-a was a member, so"))
	framework.Equal(t, len(holders()), 0)
}
