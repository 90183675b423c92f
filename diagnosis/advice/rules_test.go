package advice

import (
	"fmt"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/dynamic"

	"github.com/unstale/unstale/diagnosis/scan"
	"github.com/unstale/unstale/diagnosis/storage"
	"github.com/unstale/unstale/diagnosis/stuck"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
	"github.com/unstale/unstale/test/framework/incident"
)

func TestMain(m *testing.M) { os.Exit(apiserver.Run(m)) }

type fixture = incident.Fixture

const held, running, done, pending = incident.Held, incident.Running, incident.Done, incident.Pending

var ownedBy, uses = incident.OwnedBy, incident.Uses

// TestNextStep has each rule, followed by the states that look like it, but in which its step would do harm.
func TestNextStep(t *testing.T) {
	const (
		outOfService = "taints: [{key: node.kubernetes.io/out-of-service, value: nodeshutdown, effect: NoExecute}]"
		shutDown     = "taints: [{key: node.cloudprovider.kubernetes.io/shutdown, effect: NoSchedule}]"
		etcd         = `labels: {node-role.kubernetes.io/etcd: "true"}`
		server       = `labels: {node-role.kubernetes.io/control-plane: ""}`
		microK8s     = "labels: {node.kubernetes.io/microk8s-controlplane: microk8s-controlplane}"
		zoneA        = "labels: {topology.kubernetes.io/zone: a}"
		keep         = `annotations: {unstale.dev/keep: "true"}`

		taint        = "Taint: taint node w node.kubernetes.io/out-of-service=nodeshutdown:NoExecute (data)"
		deletePod    = "DeletePod: delete pod db-0 --namespace=NS --wait=false (data)"
		deleteNode   = "DeleteNode: delete node w --wait=false"
		deleteVolume = "DeleteVolume: delete pv local --wait=false (data)"
		retainVolume = `RetainVolume: patch pv local --patch {"spec":{"persistentVolumeReclaimPolicy":"Retain"}}`
		deleteClaim  = "DeleteClaim: delete pvc local --namespace=NS --wait=false (data)"
	)
	remove := func(ref, finalizer string, index int) string {
		return fmt.Sprintf(`RemoveFinalizer: patch %s --type=json --patch [{"op":"test","path":"/metadata/finalizers/%d","value":%q},`+
			`{"op":"remove","path":"/metadata/finalizers/%[2]d"}] (data)`, ref, index, finalizer)
	}
	unfinalize := remove("pod db-0 --namespace=NS", "example.com/hold", 0)

	// Each case describes the node w, in a cluster that has one other, Ready Node.
	type part func(*fixture)
	applyNode := func(f *fixture, name, ready string, age time.Duration, metadata, spec, status string) func() {
		return f.Apply(kube.Nodes, "Node", name, metadata, spec,
			fmt.Sprintf("conditions: [{type: Ready, status: %q, lastTransitionTime: %s}], %s", ready, f.Ago(age), status))
	}
	w := func(ready, metadata, spec string) part {
		return func(f *fixture) { applyNode(f, "w", ready, time.Hour, metadata, spec, "") }
	}
	recently := func(ready string) part { return func(f *fixture) { f.Node("w", "", ready, time.Minute) } }
	terminating := func(ready, finalizer string) part {
		return func(f *fixture) { f.Node("w", "finalizers: ["+finalizer+"]", ready, time.Hour)() }
	}
	justDeleted := func(f *fixture) { f.Now = time.Now() } // otherwise, each deletion is an hour old
	ready, dead, tainted := w("True", "", ""), w("Unknown", "", ""), w("Unknown", "", outOfService)
	others := func(count int, ready string, age time.Duration, metadata string) part {
		return func(f *fixture) {
			for range count {
				f.Node(apiserver.Unique("other"), metadata, ready, age)
			}
		}
	}
	const weeks = 8 * 24 * time.Hour
	oldOutage := func(metadata string) part {
		return func(f *fixture) {
			f.Node("w", metadata, "Unknown", weeks)
			f.Node("x", "labels: {kubernetes.io/hostname: x}", "Unknown", weeks)
			f.Node("z", "labels: {kubernetes.io/hostname: z}", "Unknown", weeks)
		}
	}
	podOnX := func(status string) part { return func(f *fixture) { f.Pod("other", "x", "", "", status) } }
	host := func(name, ready, metadata, address, uuid string) part {
		return func(f *fixture) {
			applyNode(f, name, ready, time.Hour, metadata, "", fmt.Sprintf("addresses: [{type: InternalIP, address: %s}], nodeInfo: {systemUUID: %q}", address, uuid))
		}
	}
	pod := func(spec string) part { return func(f *fixture) { f.Pod("db-0", "w", "", spec, running) } }
	evicted := func(metadata, spec string) part {
		return func(f *fixture) { f.Pod("db-0", "w", metadata, spec, running)() }
	}
	finalized := func(f *fixture) { f.Pod("db-0", "w", held, "", done)() }
	forced := func(f *fixture) {
		f.Pod("db-0", "w", held, "", running)
		if err := f.Server.Dynamic().Resource(kube.Pods).Namespace(f.Namespace).Delete(f.Context(), "db-0", *metav1.NewDeleteOptions(0)); err != nil {
			f.Fatal(err)
		}
	}
	daemons := func(f *fixture) {
		f.Pod("daemon", "w", ownedBy("DaemonSet", "daemon"), "tolerations: [{operator: Exists}]", running)
		f.Pod("mirror", "w", ownedBy("Node", "w"), "", running)()
	}
	attached := func(f *fixture) { f.Volume("disk", "ReadWriteOnce", "w") }
	detachFails := func(f *fixture) {
		f.Apply(status.VolumeAttachments.GroupVersionResource, "VolumeAttachment", "disk", held,
			"attacher: disks.example.com, nodeName: w, source: {persistentVolumeName: disk}", "attached: true, detachError: {message: no route}")()
	}
	attachment := func(source string) part {
		return func(f *fixture) {
			f.Apply(status.VolumeAttachments.GroupVersionResource, "VolumeAttachment", "old", "", "attacher: disks.example.com, nodeName: w, source: {"+source+"}", "")
		}
	}
	movedOn := func(f *fixture) {
		f.Apply(status.VolumeAttachments.GroupVersionResource, "VolumeAttachment", "elsewhere", "",
			"attacher: disks.example.com, nodeName: well, source: {persistentVolumeName: disk}", "attached: true")
	}
	orphan := attachment("persistentVolumeName: long-gone")
	inline := attachment("inlineVolumeSpec: {accessModes: [ReadWriteOnce], csi: {driver: disks.example.com, volumeHandle: h}}")
	volume := func(phase, key, values string) part {
		return func(f *fixture) { f.LocalVolume("local", phase, key, values) }
	}
	const hostname = "kubernetes.io/hostname"
	labeled := "labels: {" + hostname + ": w}"
	local := volume("Bound", hostname, "w")
	replica := func(ready, spec string) part {
		return func(f *fixture) {
			applyNode(f, "replica", ready, 2*time.Hour, "labels: {"+hostname+": replica}", spec, "")
			volume("Bound", hostname, "w, replica")(f)
		}
	}
	clientFor := func(f *fixture, resource kube.APIResource) dynamic.ResourceInterface {
		if resource.Kind == "PersistentVolumeClaim" {
			return f.Server.Dynamic().Resource(resource.GroupVersionResource).Namespace(f.Namespace)
		}
		return f.Server.Dynamic().Resource(resource.GroupVersionResource)
	}
	patched := func(resource kube.APIResource, name, patch string) part {
		return func(f *fixture) {
			if _, err := clientFor(f, resource).Patch(f.Context(), name, types.MergePatchType, []byte(patch), metav1.PatchOptions{}); err != nil {
				f.Fatal(err)
			}
		}
	}
	erasable := patched(status.PersistentVolumes, "local", `{"spec": {"persistentVolumeReclaimPolicy": "Delete"}}`)
	kept := func(resource kube.APIResource, name string) part {
		return patched(resource, name, `{"metadata": {"annotations": {"unstale.dev/keep": "true"}}}`)
	}
	deleted := func(resource kube.APIResource, name, finalizers string) part {
		return func(f *fixture) {
			patched(resource, name, `{"metadata": {"finalizers": [`+finalizers+`]}}`)(f)
			if err := clientFor(f, resource).Delete(f.Context(), name, metav1.DeleteOptions{}); err != nil {
				f.Fatal(err)
			}
		}
	}
	const claimProtection, volumeProtection, hold = `"kubernetes.io/pvc-protection"`, `"kubernetes.io/pv-protection"`, `, "example.com/hold"`
	claims, volumes := status.PersistentVolumeClaims, status.PersistentVolumes
	released := volume("Released", hostname, "w")
	earlierVolume := func(f *fixture) { f.LocalVolume("a", "Released", hostname, "w") }
	keptClaim, keptVolume := kept(status.PersistentVolumeClaims, "local"), kept(status.PersistentVolumes, "local")
	earlierClaim := func(f *fixture) { f.LocalVolume("a", "Bound", hostname, "w") }
	waiting := func(claim string) part { return func(f *fixture) { f.Pod("waiting", "", "", uses(claim), pending) } }
	member := func(toleration, status string) part {
		return func(f *fixture) {
			f.Pod("db-0", "w", ownedBy("StatefulSet", "db"), "tolerations: ["+toleration+"]", status)
		}
	}
	const scheduled = pending + `, conditions: [{type: PodScheduled, status: "True", lastTransitionTime: "2020-01-01T00:00:00Z"}]`
	pinned := func(f *fixture) { f.Pod("web", "w", ownedBy("ReplicaSet", "web"), "", pending)() }
	daemonWith := func(claim string) part {
		return func(f *fixture) {
			f.Pod("db-0", "w", ownedBy("DaemonSet", "db"), "tolerations: [{operator: Exists}], "+uses(claim), running)
		}
	}
	shared := func(f *fixture) { f.Volume("shared", "ReadWriteMany", "w") }
	const everything = "{operator: Exists}"
	rescheduled := func(f *fixture) {
		member("{operator: Exists, effect: NoExecute}, {key: node.kubernetes.io/unreachable, operator: Exists}",
			pending+`, conditions: [{type: PodScheduled, status: "True", lastTransitionTime: `+f.Ago(time.Minute)+"}]")(f)
	}
	selected := func(f *fixture) {
		f.Apply(status.PersistentVolumeClaims.GroupVersionResource, "PersistentVolumeClaim", "new", "annotations: {volume.kubernetes.io/selected-node: w}",
			"accessModes: [ReadWriteOnce], resources: {requests: {storage: 1}}", "")
	}
	forbidden := func(resource string) part {
		return func(f *fixture) {
			f.Proxy.SetFault(apiserver.On("LIST "+resource, apiserver.StatusFault(403, metav1.StatusReasonForbidden, "no")))
		}
	}

	leaving := func(name, role string) part {
		return func(f *fixture) { f.Node(name, role+", "+held, "True", time.Hour)() }
	}
	apiServers := func(addresses ...string) part { return func(f *fixture) { f.APIServers(addresses...) } }
	unlabeled := host("w", "Unknown", "", "10.0.0.1", "")
	threeServers := func(f *fixture) {
		host("w", "Unknown", server, "10.0.0.1", "")(f)
		host("x", "True", server, "10.0.0.2", "")(f)
		host("z", "True", server, "10.0.0.3", "")(f)
	}
	renamedServer := func(f *fixture) {
		host("w", "Unknown", server, "10.0.0.1", "u")(f)
		host("new", "True", server, "10.0.0.1", "u")(f)
	}
	renamedAndDeleted := func(f *fixture) {
		applyNode(f, "w", "Unknown", time.Hour, held, "", "addresses: [{type: InternalIP, address: 10.0.0.1}], nodeInfo: {systemUUID: u}")()
		host("new", "True", "", "10.0.0.1", "u")(f)
	}
	etcdNextToTwoServers := func(f *fixture) {
		const both = `labels: {node-role.kubernetes.io/control-plane: "", node-role.kubernetes.io/etcd: "true"}`
		host("w", "Unknown", etcd, "10.0.0.1", "")(f)
		host("x", "True", both, "10.0.0.2", "")(f)
		host("z", "True", both, "10.0.0.3", "")(f)
	}
	sliceFails := func(code int, reason metav1.StatusReason) part {
		return func(f *fixture) {
			f.Proxy.SetFault(func(r *http.Request) *apiserver.Fault {
				if strings.Contains(r.URL.Path, "/endpointslices/") {
					return apiserver.StatusFault(code, reason, "no")
				}
				return nil
			})
		}
	}
	removesTaint := regexp.MustCompile(`remove the (out-of-service )?taint`)
	const stayOn, retire = "Leave the machine on", "CheckFinalizer (data)"

	for _, tc := range []struct {
		name         string
		parts        []part
		scoped       bool   // to the namespace
		agent, alias bool   // the node's agent runs, or its name is an alias of a Ready Node
		want         string // the action, the command, and whether it can lose data
		says, omit   string
	}{
		{name: "forgotten taint", parts: []part{w("True", "", outOfService)}, want: "Untaint: taint node w node.kubernetes.io/out-of-service-"},
		{name: "back with the taint of node recovery", parts: []part{w("True", "", "taints: ["+byRecovery+"]")},
			want: "Untaint: taint node w node.kubernetes.io/out-of-service-", says: "can remove its own taint"},
		{name: "server back with the taint of node recovery", parts: []part{w("True", server, "taints: ["+byRecovery+"]"), others(2, "True", 0, server)},
			want: "Untaint: taint node w node.kubernetes.io/out-of-service-", says: "can remove its own taint"},
		{name: "forgotten taint of a server", parts: []part{w("True", server, outOfService), others(2, "True", 0, server)},
			want: "Untaint: taint node w node.kubernetes.io/out-of-service-", says: "storage driver"},
		{name: "only server, tainted and NotReady", parts: []part{w("False", server, outOfService)}, want: "RepairMachine", says: "remove the out-of-service taint"},
		{name: "another taint", parts: []part{w("True", "", "taints: [{key: gpu, effect: NoExecute}]"), pod(""), attached}},
		{name: "tainted, and not Ready yet", parts: []part{w("False", "", outOfService)}, want: "RepairMachine", says: "remove the taint"},

		{name: "NotReady", parts: []part{w("False", "", ""), evicted("", ""), attached, local}, want: "RepairMachine", omit: "joining"},
		{name: "joining", parts: []part{recently("False")}, want: "RepairMachine", says: "joining"},
		{name: "overdue pod", parts: []part{ready, evicted("", "")}, want: "RepairMachine", says: "db-0", omit: " off"},
		{name: "overdue pod with a finalizer", parts: []part{ready, evicted(held, "")}, want: "RepairMachine"},
		{name: "overdue daemon", parts: []part{ready, evicted(ownedBy("DaemonSet", "db"), "")}, want: "RepairMachine", says: "db-0", omit: " off"},
		{name: "daemon that was just deleted", parts: []part{ready, evicted(ownedBy("DaemonSet", "db"), ""), justDeleted}},
		{name: "deadline passed during an outage", parts: []part{recently("True"), evicted("", "")}},
		{name: "pod just past its deadline", parts: []part{ready, evicted("", "terminationGracePeriodSeconds: 3540")}},

		{name: "only server", parts: []part{w("Unknown", server, "")}, want: "RepairMachine", says: "Leave the machine on", omit: "powered off"},
		{name: "only server with a pod", parts: []part{w("Unknown", server, ""), pod("")}, want: "RepairMachine", says: "node.kubernetes.io/out-of-service"},
		{name: "only server, NotReady", parts: []part{w("False", server, "")}, want: "RepairMachine", says: "Leave the machine on", omit: " off"},
		{name: "only server, agent", parts: []part{w("Unknown", server, "")}, agent: true, want: "RepairMachine", says: "Leave the machine on", omit: " off"},
		{name: "only server, tainted with an agent", parts: []part{w("Unknown", server, outOfService)}, agent: true,
			want: "RepairMachine", says: "remove the out-of-service taint", omit: " off"},
		{name: "only server, terminating", parts: []part{func(f *fixture) { f.Node("w", server+", "+held, "Unknown", time.Hour)() }}, want: "RepairMachine"},
		{name: "only server in an outage", parts: []part{w("Unknown", server, ""), others(2, "Unknown", time.Hour, "")}, want: "CheckNetwork", says: "Leave the machine on"},
		{name: "one of two servers", parts: []part{w("Unknown", server, ""), others(1, "True", 0, server)}, want: "RepairMachine"},
		{name: "only server next to etcd", parts: []part{w("Unknown", server, ""), others(3, "True", 0, etcd)}, want: "RepairMachine"},
		{name: "only etcd member", parts: []part{w("Unknown", etcd, ""), others(3, "True", 0, server)}, want: "RepairMachine"},
		{name: "only server, tainted by node recovery", parts: []part{w("Unknown", server, strings.Replace(outOfService, "nodeshutdown", "unstale", 1))},
			want: "RepairMachine", says: "overwrite that taint"},
		{name: "one of three servers", parts: []part{w("Unknown", server, ""), pod(""), others(2, "True", 0, server)}, want: taint, says: "etcd itself"},
		{name: "NotReady worker", parts: []part{w("False", "", ""), others(3, "True", 0, server)}, want: "RepairMachine", says: "power it off", omit: "etcd"},
		{name: "etcd member next to a stopped server", parts: []part{etcdNextToTwoServers, apiServers("10.0.0.3")}, want: "RepairMachine", says: "etcd on x too"},
		{name: "etcd member next to working servers", parts: []part{etcdNextToTwoServers, apiServers("10.0.0.2", "10.0.0.3")}, want: deleteNode},
		{name: "only server, tainted", parts: []part{w("Unknown", server, outOfService)}, want: deleteNode},
		{name: "only server, shut down", parts: []part{w("Unknown", server, shutDown), pod("")}, want: taint},
		{name: "worker of a silent server", parts: []part{dead, pod(""), others(1, "Unknown", 2*time.Hour, server)}, want: taint},

		{name: "last server is deleted", parts: []part{leaving("w", server)}, want: "CheckFinalizer", says: stayOn, omit: "end its"},
		{name: "last master is deleted", parts: []part{leaving("w", `labels: {node-role.kubernetes.io/master: ""}`), pod("")}, want: "CheckFinalizer", says: stayOn, omit: "drain"},
		{name: "one of two servers of MicroK8s", parts: []part{w("Unknown", microK8s, ""), others(1, "True", 0, microK8s), pod("")}, want: "RepairMachine", says: stayOn},
		{name: "server is deleted while another is down", parts: []part{leaving("w", server), others(1, "True", 0, server), others(1, "Unknown", time.Hour, server)},
			want: "CheckFinalizer", says: stayOn},
		{name: "two of three servers are deleted", parts: []part{leaving("w", server), leaving("x", server), others(1, "True", 0, server)}, want: "CheckFinalizer", says: stayOn},
		{name: "one of three servers is deleted", parts: []part{leaving("w", server), others(2, "True", 0, server)}, want: retire, says: "end its machine"},
		{name: "last server is deleted and tainted", parts: []part{func(f *fixture) { applyNode(f, "w", "True", time.Hour, server+", "+held, outOfService, "")() }},
			want: "Untaint: taint node w node.kubernetes.io/out-of-service-"},

		{name: "API server without a role", parts: []part{unlabeled, apiServers("10.0.0.1")}, want: "RepairMachine", says: stayOn},
		{name: "API server with an external IPv6 address", want: "RepairMachine", says: stayOn, parts: []part{apiServers("2001:db8::1"), func(f *fixture) {
			applyNode(f, "w", "Unknown", time.Hour, "", "", `addresses: [{type: InternalIP, address: 10.0.0.1}, {type: ExternalIP, address: "2001:db8:0::1"}]`)
		}}},
		{name: "API server elsewhere", parts: []part{unlabeled, apiServers("10.0.0.10")}, want: deleteNode, omit: "etcd"},
		{name: "API server among three", want: deleteNode, says: "etcd",
			parts: []part{unlabeled, host("x", "True", "", "10.0.0.2", ""), host("z", "True", server, "10.0.0.3", ""), apiServers("10.0.0.1", "10.0.0.2", "10.0.0.3")}},
		{name: "API server of a Ready Node has stopped", want: "RepairMachine", says: "Check the API server and etcd on x too",
			parts: []part{threeServers, apiServers("10.0.0.1", "10.0.0.3")}},
		{name: "API servers of the other two work", want: deleteNode, parts: []part{threeServers, apiServers("10.0.0.2", "10.0.0.3")}},
		{name: "API servers have no Node's address", want: deleteNode, parts: []part{threeServers, apiServers("192.0.2.1")}},
		{name: "API servers with a label are forbidden", want: deleteNode,
			parts: []part{threeServers, apiServers("10.0.0.1"), sliceFails(403, metav1.StatusReasonForbidden)}},
		{name: "API server shares its address with workers", want: "RepairMachine", says: stayOn,
			parts: []part{host("w", "Unknown", server, "10.0.0.1", ""), host("x", "True", "", "10.0.0.1", ""), host("z", "True", "", "10.0.0.1", ""), apiServers("10.0.0.1")}},
		{name: "API servers are forbidden", parts: []part{unlabeled, apiServers("10.0.0.1"), sliceFails(403, metav1.StatusReasonForbidden)}, want: deleteNode},
		{name: "API servers cannot be read", parts: []part{unlabeled, sliceFails(500, metav1.StatusReasonInternalError)}, want: "ReadEverything"},

		{name: "renamed", parts: []part{host("w", "Unknown", "", "10.0.0.1", "u"), host("new", "True", "", "10.0.0.1", "u"), pod("")},
			want: "CheckRenamedHost", says: "Node new", omit: "etcd"},
		{name: "renamed with a local volume", parts: []part{host("w", "Unknown", labeled, "10.0.0.1", "u"), host("new", "True", "", "10.0.0.1", "u"), local},
			want: "CheckRenamedHost", says: "Copy their data"},
		{name: "renamed with Karpenter", want: "CheckRenamedHost", says: "Karpenter would destroy",
			parts: []part{host("w", "Unknown", "finalizers: ["+stuck.KarpenterFinalizer+"]", "10.0.0.1", "u"), host("new", "True", "", "10.0.0.1", "u")}},
		{name: "renamed and terminating", parts: []part{renamedAndDeleted}, want: remove("node w", "example.com/hold", 0), omit: "end the machine"},
		{name: "renamed and terminating with a pod", parts: []part{renamedAndDeleted, pod("")}, want: remove("node w", "example.com/hold", 0), says: "has restarted"},
		{name: "renamed and just deleted", parts: []part{renamedAndDeleted, justDeleted}, want: "Wait", omit: "reboot"},
		{name: "renamed and terminating, pods unknown", parts: []part{renamedAndDeleted, forbidden("pods")}, want: "ReadEverything"},
		{name: "renamed server", parts: []part{host("w", "Unknown", etcd, "10.0.0.1", "u"), host("new", "True", etcd, "10.0.0.1", "u")},
			want: "CheckRenamedHost", says: "etcd"},
		{name: "one of three servers is renamed", want: "CheckRenamedHost", says: "reboot the machine", omit: "Check the API server",
			parts: []part{renamedServer, host("x", "True", server, "10.0.0.2", "x"), host("z", "True", server, "10.0.0.3", "z"), apiServers("10.0.0.1", "10.0.0.2", "10.0.0.3")}},
		{name: "one of two servers is renamed", parts: []part{renamedServer, others(1, "True", 0, server)}, want: "CheckRenamedHost", says: stayOn, omit: "reboot"},
		{name: "another server has returned as a worker", want: "RepairMachine", says: stayOn,
			parts: []part{w("Unknown", server, ""), host("old", "Unknown", server, "10.0.0.1", "u"), host("new", "True", "", "10.0.0.1", "u"), others(1, "True", 0, server)}},
		{name: "renamed and NotReady", parts: []part{host("w", "Unknown", "", "10.0.0.1", "u"), host("new", "False", "", "10.0.0.1", "u"), pod("")},
			want: "CheckRenamedHost"},
		{name: "renamed and off", parts: []part{host("w", "Unknown", "", "10.0.0.1", "u"), host("new", "Unknown", "", "10.0.0.1", "u"), pod("")}, want: taint},
		{name: "reused address", parts: []part{host("w", "Unknown", "", "10.0.0.1", "u"), host("new", "True", "", "10.0.0.1", "v"), pod("")}, want: taint},
		{name: "reused address, no UUIDs", parts: []part{host("w", "Unknown", "", "10.0.0.1", ""), host("new", "True", "", "10.0.0.1", ""), pod("")}, want: taint},
		{name: "cloned machine", parts: []part{host("w", "Unknown", "", "10.0.0.1", "u"), host("new", "True", "", "10.0.0.2", "u"), pod("")}, want: taint},

		{name: "alias with a claim", parts: []part{local}, alias: true, want: "CheckRenamedHost", says: "w.example"},
		{name: "alias with a volume", parts: []part{released}, alias: true, want: "CheckRenamedHost"},
		{name: "alias with an attachment", parts: []part{attached}, alias: true, want: "CheckRenamedHost"},
		{name: "alias with a pod", parts: []part{pod("")}, alias: true, want: "Wait", says: "stop them there", omit: " off"},

		{name: "agent with a pod", parts: []part{dead, pod("")}, agent: true, want: "RepairMachine", says: "agent", omit: "taint"},
		{name: "agent, shut down", parts: []part{w("Unknown", "", shutDown), pod("")}, agent: true, want: "RepairMachine"},
		{name: "agent, tainted", parts: []part{tainted, attached}, agent: true, want: "RepairMachine", says: "remove the out-of-service taint"},
		{name: "agent with a tolerating pod", parts: []part{tainted, member(everything, running)}, agent: true, want: "RepairMachine"},
		{name: "agent with a finalizer", parts: []part{forced}, agent: true, want: "RepairMachine"},
		{name: "agent with an attachment", parts: []part{attached}, agent: true, want: "RepairMachine", omit: " off"},
		{name: "agent with a terminating claim", parts: []part{local, deleted(claims, "local", claimProtection+hold)}, agent: true, want: "RepairMachine"},
		{name: "agent of a terminating Node", parts: []part{terminating("Unknown", etcdFinalizer)}, agent: true, want: "RepairMachine"},
		{name: "agent of an empty Node", parts: []part{dead}, agent: true, want: "RepairMachine"},

		{name: "partition", parts: []part{dead, pod(""), others(2, "Unknown", 58*time.Minute, "")}, want: "CheckNetwork", says: "3 of 4 Nodes"},
		{name: "partition, empty Node", parts: []part{dead, others(2, "Unknown", time.Hour, "")}, want: "CheckNetwork", says: "the machine of w is off"},
		{name: "partition, other namespaces unknown", parts: []part{dead, pod(""), others(2, "Unknown", time.Hour, "")}, scoped: true,
			want: "CheckNetwork", says: "every namespace"},
		{name: "partition while others join", parts: []part{dead, pod(""), others(2, "Unknown", time.Hour, ""), others(5, "False", 0, "")}, want: "CheckNetwork"},
		{name: "lost zone", parts: []part{w("Unknown", zoneA, ""), pod(""), others(1, "Unknown", time.Hour, zoneA), others(4, "True", 0, "")},
			want: "CheckNetwork", says: "2 of 2 Nodes in zone a"},
		{name: "only Node of its zone", parts: []part{w("Unknown", zoneA, ""), pod("")}, want: taint},
		{name: "two Nodes", parts: []part{dead, pod(""), others(1, "Unknown", time.Hour, "")}, want: taint},
		{name: "a small share", parts: []part{dead, pod(""), others(2, "Unknown", time.Hour, ""), others(4, "True", 0, "")}, want: taint},
		{name: "others died earlier", parts: []part{dead, pod(""), others(3, "Unknown", 2*time.Hour, "")}, want: taint},
		{name: "others are NotReady", parts: []part{dead, pod(""), others(3, "False", time.Hour, "")}, want: taint},
		{name: "others are parked", parts: []part{dead, pod(""), others(3, "Unknown", time.Hour, keep)}, want: taint},
		{name: "many, but shut down", parts: []part{w("Unknown", "", shutDown), pod(""), others(2, "Unknown", time.Hour, "")}, want: taint},
		{name: "many, but tainted", parts: []part{tainted, pod(""), others(2, "Unknown", time.Hour, "")}, want: "Wait"},

		{name: "old outage", parts: []part{oldOutage(""), daemons, podOnX(done)}, want: deleteNode},
		{name: "outage of six days", parts: []part{oldOutage(""), func(f *fixture) { f.Now = f.Now.Add(-48 * time.Hour) }}, want: "CheckNetwork"},
		{name: "old outage, control plane", parts: []part{oldOutage(etcd), others(2, "True", 0, etcd)}, want: "CheckNetwork"},
		{name: "old outage with a pod elsewhere", parts: []part{oldOutage(""), podOnX(running)}, want: "CheckNetwork"},
		{name: "old outage with an attachment elsewhere", parts: []part{oldOutage(""), func(f *fixture) { f.Volume("disk", "ReadWriteOnce", "x") }}, want: "CheckNetwork"},
		{name: "old outage with a replicated volume", parts: []part{oldOutage(""), volume("Bound", hostname, "x, z")}, want: "CheckNetwork"},
		{name: "old outage, pods unknown", parts: []part{oldOutage(""), forbidden("pods")}, want: "CheckNetwork"},

		{name: "dead with a pod", parts: []part{dead, evicted("", "")}, want: taint, says: "make sure that it is powered off", omit: "rebooting"},
		{name: "dead, other namespaces unknown", parts: []part{dead, pod("")}, scoped: true, want: taint, says: "every namespace"},
		{name: "dead with an attachment", parts: []part{dead, attached}, want: taint},
		{name: "first minutes", parts: []part{recently("Unknown"), pod("")}, want: taint, says: "rebooting"},
		{name: "shut down", parts: []part{w("Unknown", "", shutDown), pod("")}, want: taint, says: "cloud provider", omit: "make sure"},
		{name: "shut down, or only suspended", parts: []part{w("Unknown", "", shutDown), pod("")},
			want: taint, says: "check that it is really off. If you taint a machine that is only suspended, its pods could run twice"},
		{name: "parked with a pod", parts: []part{w("Unknown", keep, ""), pod("")}, want: taint},
		{name: "healthy", parts: []part{w("True", labeled, ""), pod(""), attached, local}},
		{name: "no Ready condition", parts: []part{func(f *fixture) { f.Apply(kube.Nodes, "Node", "w", "", "", "") }, evicted("", ""), attached}},

		{name: "tolerates everything", parts: []part{tainted, pod("tolerations: [{operator: Exists}]")}, want: deletePod},
		{name: "replacement would return", parts: []part{tainted, member(everything, running)}, want: deletePod, says: "narrow the tolerations"},
		{name: "one toleration for each effect", want: deletePod, says: "narrow the tolerations",
			parts: []part{tainted, member("{operator: Exists, effect: NoSchedule}, {operator: Exists, effect: NoExecute}", running)}},
		{name: "one toleration has a key", want: deletePod, omit: "tolerations",
			parts: []part{tainted, member("{key: gpu, operator: Exists, effect: NoSchedule}, {operator: Exists, effect: NoExecute}", running)}},
		{name: "replacement stays away", parts: []part{tainted, member("{operator: Exists, effect: NoExecute}", scheduled)}, want: deletePod, omit: "tolerations"},
		{name: "replacement has returned", parts: []part{tainted, member(everything, scheduled)}, want: deleteNode, says: "Narrow the tolerations"},
		{name: "replacement was scheduled later", parts: []part{tainted, rescheduled}, want: deleteNode, says: "Narrow the tolerations"},
		{name: "replacement has an attachment", parts: []part{tainted, member(everything, scheduled), attached},
			want: "NarrowToleration: delete pod db-0 --namespace=NS --wait=false"},
		{name: "tolerates the value", parts: []part{tainted, pod("tolerations: [{key: node.kubernetes.io/out-of-service, value: nodeshutdown}]")}, want: deletePod},
		{name: "taint does not evict", parts: []part{w("Unknown", "", strings.Replace(outOfService, "NoExecute", "NoSchedule", 1)), pod("")}, want: deletePod},
		{name: "tolerates other taints", parts: []part{tainted, pod("tolerations: [{key: gpu, operator: Exists}, {operator: Exists, effect: NoSchedule}]")}, want: "Wait"},
		{name: "tolerates, but is terminating", parts: []part{tainted, evicted("", "tolerations: [{operator: Exists}]")}, want: "Wait"},
		{name: "tolerates, but no taint", parts: []part{dead, pod("tolerations: [{operator: Exists}]")}, want: taint},

		{name: "nodeName", parts: []part{tainted, pinned}, want: "RemoveNodeName", says: "its Deployment"},
		{name: "nodeName, no taint yet", parts: []part{dead, pinned}, want: taint, says: "nodeName"},
		{name: "nodeName, no Node", parts: []part{pinned, attached}, want: "RemoveNodeName"},
		{name: "nodeName is an alias", parts: []part{member("", pending)}, alias: true, agent: true, want: "RemoveNodeName", says: "Node w.example"},
		{name: "nodeName of a renamed host", parts: []part{pod(""), pinned}, alias: true, want: "CheckRenamedHost"},
		{name: "nodeName, no Node, but an agent", parts: []part{member("", pending)}, agent: true, want: "RepairMachine"},
		{name: "nodeName and a toleration", parts: []part{tainted, member(everything, pending)}, want: "RemoveNodeName: delete pod db-0 --namespace=NS --wait=false"},
		{name: "nodeName without a controller", parts: []part{tainted, func(f *fixture) { f.Pod("bare", "w", "", "", pending) }}, want: "Wait"},
		{name: "nodeName, Ready Node", parts: []part{ready, member("", pending)}},
		{name: "scheduled, but not started", parts: []part{tainted, member("", scheduled)}, want: "Wait"},

		{name: "daemon with an exclusive volume", parts: []part{tainted, attached, daemonWith("disk")}, want: deletePod},
		{name: "daemon with a local volume", parts: []part{w("Unknown", labeled, outOfService), local, daemonWith("local")}, want: deletePod},
		{name: "daemon with a shared volume", parts: []part{tainted, shared, daemonWith("shared")}, want: deleteNode},
		{name: "shared volume without its pod", parts: []part{tainted, shared}, want: "Wait"},

		{name: "finalizer, Ready Node", parts: []part{ready, finalized}, want: unfinalize, omit: "powered off"},
		{name: "finalizer, dead Node", parts: []part{dead, finalized}, want: unfinalize},
		{name: "finalizer, tainted Node", parts: []part{tainted, forced}, want: unfinalize, says: "powered off"},
		{name: "finalizer, no Node", parts: []part{forced}, want: unfinalize, says: "powered off"},
		{name: "finalizer of a pod that may run", parts: []part{dead, forced}, want: taint},
		{name: "finalizer and kubelet", parts: []part{tainted, evicted(held, "")}, want: "Wait"},

		{name: "tainted with an attachment", parts: []part{tainted, attached}, want: "Wait", says: "Do not delete the Node"},
		{name: "attachment that may never detach", parts: []part{tainted, attached}, want: "Wait", says: "delete VolumeAttachment disk"},
		{name: "attachment of a pod", parts: []part{tainted, attached, pod("")}, want: "Wait", omit: "delete VolumeAttachment"},
		{name: "attachment, pods unknown", parts: []part{tainted, attached, forbidden("pods")}, want: "Wait", omit: "delete VolumeAttachment"},
		{name: "orphaned attachment", parts: []part{w("Unknown", labeled, outOfService), orphan, attached, local},
			want: "DeleteAttachment: delete volumeattachment old --wait=false (data)", says: "powered off"},
		{name: "orphaned attachment, no taint yet", parts: []part{dead, orphan}, want: taint},
		{name: "orphaned attachment and a pod", parts: []part{tainted, orphan, pod("")}, want: "Wait"},
		{name: "orphaned attachment, agent", parts: []part{tainted, orphan}, agent: true, want: "RepairMachine"},
		{name: "orphaned attachment, pods unknown", parts: []part{tainted, orphan, forbidden("pods")}, want: "ReadEverything"},
		{name: "orphaned attachment, kept", parts: []part{tainted, orphan, kept(status.VolumeAttachments, "old")},
			want: "Wait", says: "unstale.dev/keep", omit: "delete VolumeAttachment"},
		{name: "orphaned attachment, terminating", parts: []part{tainted, orphan, deleted(status.VolumeAttachments, "old", `"example.com/hold"`)}, want: "CheckDriver"},
		{name: "attachment without a PersistentVolume", parts: []part{tainted, inline}, want: "Wait"},
		{name: "tainted, detach fails", parts: []part{tainted, detachFails}, want: "CheckDriver", says: "no route"},
		{name: "tainted, volume has moved on", parts: []part{tainted, detachFails, movedOn}, want: "CheckDriver", says: "the machine of w", omit: "elsewhere"},
		{name: "deleted, volume has moved on", parts: []part{detachFails, movedOn}, want: "CheckDriver", says: "in use on another node", omit: "elsewhere"},
		{name: "volume has moved on after a detach", parts: []part{tainted, movedOn}, want: deleteNode},
		{name: "deleted with an attachment", parts: []part{attached}, want: "DeleteAttachment: delete volumeattachment disk --wait=false (data)", says: "powered off"},
		{name: "kept attachment", parts: []part{attached, kept(status.VolumeAttachments, "disk")}},
		{name: "kept attachment, awaited", parts: []part{attached, kept(status.VolumeAttachments, "disk"), waiting("disk")}, want: "Wait"},
		{name: "deleted with a pod", parts: []part{attached, pod("")}, want: "Wait"},
		{name: "deleted, detach fails", parts: []part{detachFails}, want: "CheckDriver", says: "no route"},
		{name: "deleted, detach hangs", parts: []part{attached, deleted(status.VolumeAttachments, "disk", `"example.com/hold"`)},
			want: "CheckDriver", says: "VolumeAttachment disk"},
		{name: "detach fails, pods unknown", parts: []part{detachFails, forbidden("pods")}, want: "CheckDriver", says: "whole cluster", omit: "finalizer"},
		{name: "deleted, pods unknown", parts: []part{attached, forbidden("pods")}, want: "ReadEverything"},
		{name: "deleted, other namespaces unknown", parts: []part{attached}, scoped: true, want: "ReadEverything"},

		{name: "local volume", parts: []part{w("Unknown", labeled, outOfService), local}, want: deleteClaim, says: "Bring the machine back"},
		{name: "local volume, deleted", parts: []part{local}, want: deleteClaim},
		{name: "erasable volume", parts: []part{w("Unknown", labeled, outOfService), local, erasable}, want: retainVolume, says: "Bring the machine back"},
		{name: "erasable volume, deleted", parts: []part{local, erasable}, want: retainVolume, says: "skip this command, and delete claim"},
		{name: "erasable volume without a claim", parts: []part{released, erasable}, want: retainVolume},
		{name: "erasable volume of a terminating claim", parts: []part{local, erasable, deleted(claims, "local", claimProtection+hold)}, want: retainVolume},
		{name: "erasable volume of a claim in use", want: retainVolume, says: "/user on node well",
			parts: []part{local, erasable, deleted(claims, "local", claimProtection), func(f *fixture) { f.Pod("user", "well", "", uses("local"), running) }}},
		{name: "claim after a partial read", parts: []part{local}, scoped: true, want: "ReadEverything"},
		{name: "volume after a partial read", parts: []part{released, forbidden("pods")}, want: "ReadEverything"},
		{name: "terminating claim last", parts: []part{earlierClaim, deleted(claims, "a", claimProtection+hold), waiting("a"), local}, want: deleteClaim},
		{name: "terminating claim", parts: []part{local, deleted(claims, "local", claimProtection+hold)}, want: remove("pvc local --namespace=NS", "example.com/hold", 1)},
		{name: "protected claim", parts: []part{local, deleted(claims, "local", claimProtection), waiting("local")}, want: "Wait"},
		{name: "claim in use", want: "CheckFinalizer", says: "/user on node well",
			parts: []part{local, deleted(claims, "local", claimProtection+hold), func(f *fixture) { f.Pod("user", "well", "", uses("local"), running) }}},
		{name: "later claim of the same name", parts: []part{local, patched(volumes, "local", `{"spec": {"claimRef": {"uid": "earlier"}}}`)}, want: deleteVolume},
		{name: "terminating volume last", parts: []part{earlierVolume, deleted(volumes, "a", volumeProtection+hold), released}, want: deleteVolume},
		{name: "terminating volume", parts: []part{released, deleted(volumes, "local", volumeProtection+hold)}, want: remove("pv local", "example.com/hold", 1)},
		{name: "protected volume", parts: []part{released, deleted(volumes, "local", volumeProtection)}, want: "Wait"},
		{name: "local volume, other namespaces unknown", parts: []part{w("Unknown", labeled, ""), local}, scoped: true, want: "ReadEverything"},
		{name: "awaited claim first", parts: []part{w("Unknown", labeled, ""), earlierClaim, local, waiting("local")}, want: deleteClaim},
		{name: "awaited claim first, deleted", parts: []part{earlierClaim, local, waiting("local")}, want: deleteClaim},
		{name: "kept claim last", parts: []part{w("Unknown", labeled, ""), earlierClaim, kept(status.PersistentVolumeClaims, "a"), local}, want: deleteClaim},
		{name: "kept volume", parts: []part{w("Unknown", labeled, ""), local, keptVolume}, want: "RestoreMachine"},
		{name: "kept claim, deleted", parts: []part{local, keptClaim}},
		{name: "kept claim, deleted and awaited", parts: []part{local, keptClaim, waiting("local")}, want: "RestoreMachine"},
		{name: "kept released volume", parts: []part{volume("Released", hostname, "w"), keptVolume}},
		{name: "local volume with its pod", parts: []part{w("Unknown", labeled, ""), local, pod(uses("local"))}, want: taint, says: "stays Pending"},
		{name: "volume with a live replica", parts: []part{w("Unknown", labeled, ""), volume("Bound", hostname, "w, well")}, want: deleteNode},
		{name: "volume with a NotReady replica", parts: []part{w("Unknown", labeled, ""), replica("False", "")}, want: deleteNode},
		{name: "volume with a tainted replica", parts: []part{w("Unknown", labeled, ""), replica("True", outOfService)}, want: deleteNode},
		{name: "volume with an Unknown replica", parts: []part{w("Unknown", labeled, ""), replica("Unknown", "")}, want: deleteNode},
		{name: "volume with a deleted replica", parts: []part{w("Unknown", labeled, ""), volume("Bound", hostname, "w, gone")}, want: deleteClaim},
		{name: "volume of a zone", parts: []part{w("Unknown", zoneA, ""), volume("Bound", "topology.kubernetes.io/zone", "a")}, want: deleteNode},
		{name: "released volume", parts: []part{released}, want: deleteVolume},
		{name: "volume of a Node without the label", parts: []part{ready, local}, want: "RestoreLabels"},
		{name: "selected node", parts: []part{selected}, want: "ReselectNode: annotate pvc new --namespace=NS volume.kubernetes.io/selected-node-"},
		{name: "selected node exists", parts: []part{ready, selected}},

		{name: "terminating", parts: []part{terminating("True", "example.com/drain")}, want: retire, says: "example.com/drain", omit: "only on this"},
		{name: "terminating with an attached volume", parts: []part{leaving("w", labeled), attached},
			want: retire, says: "check that no volume is still attached, end its machine"},
		{name: "terminating with a volume that stays attached", parts: []part{leaving("w", labeled), attached},
			want: retire, says: "only power the machine off, because its provider could delete that volume", omit: "detach"},
		{name: "terminating with a kept claim", parts: []part{leaving("w", labeled), local, keptClaim}, want: retire, says: "/local is only on this machine"},
		{name: "terminating with a released volume", parts: []part{leaving("w", labeled), released}, want: retire, says: "PersistentVolume local is only on"},
		{name: "terminating with an unused volume", parts: []part{leaving("w", labeled), volume("Available", hostname, "w")}, want: retire, omit: "only on this"},
		{name: "terminating with a replica", parts: []part{leaving("w", labeled), replica("True", "")}, want: retire, omit: "only on this"},
		{name: "terminating and parked with a kept claim", want: remove("node w", "example.com/hold", 0), says: "/local is only on this machine",
			parts: []part{func(f *fixture) { f.Node("w", labeled+", "+keep+", "+held, "Unknown", time.Hour)() }, local, keptClaim}},
		{name: "terminating with idle pods", parts: []part{terminating("True", stuck.KarpenterFinalizer), daemonWith("none"), func(f *fixture) { f.Pod("job", "w", "", "", done) }},
			want: retire, says: "end its machine", omit: "Pod "},
		{name: "terminating with a workload", parts: []part{terminating("True", stuck.KarpenterFinalizer), pod("")}, want: "CheckFinalizer", says: "/db-0", omit: "machine"},
		{name: "terminating with an overdue pod", parts: []part{terminating("True", "example.com/drain"), evicted("", "")}, want: "CheckFinalizer", says: "has not stopped", omit: "machine"},
		{name: "terminating with a workload and a held pod", want: "CheckFinalizer", says: "/web",
			parts: []part{terminating("True", "example.com/drain"), finalized, func(f *fixture) { f.Pod("web", "w", "", "", running) }}},
		{name: "terminating with a held pod", parts: []part{terminating("True", "example.com/drain"), finalized}, want: unfinalize},
		{name: "terminating and Ready, pods unknown", parts: []part{terminating("True", "example.com/drain"), forbidden("pods")}, want: "ReadEverything"},
		{name: "just deleted", parts: []part{terminating("Unknown", stuck.KarpenterFinalizer), justDeleted}, want: "Wait", says: "Karpenter"},
		{name: "just deleted and Ready", parts: []part{terminating("True", "example.com/drain"), justDeleted}, want: "Wait", omit: "machine"},
		{name: "terminating server", parts: []part{terminating("Unknown", etcdFinalizer)}, want: remove("node w", etcdFinalizer, 0), says: "first end the machine"},
		{name: "terminating, other namespaces unknown", parts: []part{terminating("Unknown", etcdFinalizer)}, scoped: true, want: "ReadEverything"},
		{name: "terminating with a volume", parts: []part{terminating("Unknown", stuck.KarpenterFinalizer), attached}, want: taint},

		{name: "empty", parts: []part{dead, daemons}, want: deleteNode, says: "unstale.dev/keep", omit: "out-of-service"},
		{name: "last step", parts: []part{dead}, want: deleteNode, says: "node recovery"},
		{name: "empty and tainted", parts: []part{tainted, daemons}, want: deleteNode, says: "remove the out-of-service taint"},
		{name: "control plane", parts: []part{w("Unknown", etcd, ""), others(2, "True", 0, etcd)}, want: deleteNode, says: "first remove its etcd member"},
		{name: "Cluster API", parts: []part{w("Unknown", "annotations: {cluster.x-k8s.io/machine: m, cluster.x-k8s.io/cluster-namespace: capi}", "")},
			want: "DeleteMachine (data)", says: "Machine capi/m"},
		{name: "Machine may be gone", parts: []part{w("Unknown", "annotations: {cluster.x-k8s.io/machine: m}", "")},
			want: "DeleteMachine (data)", says: "no longer exists, delete the Node", omit: "etcd"},
		{name: "Machine of a server may be gone", parts: []part{w("Unknown", server+", annotations: {cluster.x-k8s.io/machine: m}", outOfService)},
			want: "DeleteMachine (data)", says: "no longer exists, remove the etcd member"},
		{name: "OpenShift", parts: []part{w("Unknown", "annotations: {machine.openshift.io/machine: api/m}", "")},
			want: "DeleteMachine (data)", says: "OpenShift Machine api/m", omit: "etcd"},
		{name: "OpenShift server", parts: []part{w("Unknown", server+", annotations: {machine.openshift.io/machine: api/m}", outOfService)},
			want: "DeleteMachine (data)", says: "first remove its etcd member"},
		{name: "machine of another product", parts: []part{w("Unknown", server+", annotations: {example.com/machine: m}", outOfService)},
			want: deleteNode, says: "first remove its etcd member", omit: "Machine"},
		{name: "Karpenter", parts: []part{w("Unknown", "finalizers: ["+stuck.KarpenterFinalizer+"]", "")}, want: deleteNode + " (data)", says: "terminates the instance"},
		{name: "parked", parts: []part{w("Unknown", keep, "")}},
		{name: "attachments unknown", parts: []part{dead, forbidden("volumeattachments.storage.k8s.io")}, want: "ReadEverything"},
		{name: "other namespaces unknown", parts: []part{dead}, scoped: true, want: "ReadEverything"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f := incident.New(t)
			f.Node("well", "labels: {"+hostname+": well}", "True", time.Hour)
			for _, apply := range tc.parts {
				apply(f)
			}
			var namespace string
			if tc.scoped {
				namespace = f.Namespace
			}
			client, err := kube.NewClient(f.Proxy.Config(), "test")
			if err != nil {
				t.Fatal(err)
			}
			result := stuck.Find(t.Context(), client, namespace, "", f.Now)

			n := &stuck.Node{Name: "w", State: stuck.Deleted}
			if i := slices.IndexFunc(result.Nodes, func(n stuck.Node) bool { return n.Name == "w" }); i >= 0 {
				n = &result.Nodes[i]
			} else if other := result.Others["w"]; other != nil {
				n = other
			} else if absent := result.Absent["w"]; absent != nil {
				n = absent
			}
			if n.AgentRuns = tc.agent; tc.alias {
				n.RenamedTo = "w.example"
			}
			findings := slices.DeleteFunc(result.Storage, func(s storage.Finding) bool { return !slices.Contains(s.Nodes, "w") })

			var got, text string
			if step := NextStep(&scan.Node{Node: *n, Storage: findings}, Cluster{Complete: result.Complete}); step != nil {
				got, text = strings.TrimSuffix(string(step.Action)+": "+strings.Join(step.Args, " "), ": "), step.Instruction+" "+step.Expect
				if step.Action == stuck.Wait && !strings.Contains(step.Expect, " after ") {
					t.Errorf("the step does not say when to stop waiting: %s", text)
				}
				if removesTaint.MatchString(text) {
					restarts, asksDriver := strings.Contains(text, "restart the machine if"), strings.Contains(text, "storage driver's instructions")
					if restarts == n.ControlPlane || asksDriver != n.ControlPlane {
						t.Errorf("want a restart before the taint is removed, or for the control plane the storage driver's instructions: %s", text)
					}
				}
				if n.TaintedByHand && strings.Contains(text, "can remove its own taint") {
					t.Errorf("the step suggests that node recovery removes a person's taint: %s", text)
				}
				if step.CanLoseData {
					got += " (data)"
					if !strings.Contains(text, "data") {
						t.Errorf("the step does not warn of its risk: %s", text)
					}
				}
			}
			framework.Equal(t, strings.ReplaceAll(got, f.Namespace, "NS"), tc.want)
			if !strings.Contains(text, tc.says) || (tc.omit != "" && strings.Contains(text, tc.omit)) {
				t.Errorf("want %q and not %q in: %s", tc.says, tc.omit, text)
			}
		})
	}
}
