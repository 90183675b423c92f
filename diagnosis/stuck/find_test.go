package stuck

import (
	"fmt"
	"maps"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	rbacv1 "k8s.io/api/rbac/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/rest"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
	"github.com/unstale/unstale/test/framework/incident"
)

func TestMain(m *testing.M) { os.Exit(apiserver.Run(m)) }

type fixture struct{ *incident.Fixture }

func newFixture(t *testing.T) *fixture { return &fixture{incident.New(t)} }

const held, running, done, pending = incident.Held, incident.Running, incident.Done, incident.Pending

var ownedBy, uses = incident.OwnedBy, incident.Uses

func (f *fixture) find(config *rest.Config, namespace, selector string) *Result {
	client, err := kube.NewClient(config, "test")
	if err != nil {
		f.Fatal(err)
	}
	return Find(f.Context(), client, namespace, selector, f.Now)
}

// expect compares a line for each node, each storage finding and each failed list.
func (f *fixture) expect(result *Result, want ...string) {
	f.Helper()
	var got []string
	for _, n := range result.Nodes {
		line := fmt.Sprintf("%s %s", n.Name, n.State)
		for _, finalizer := range n.Finalizers {
			line += " " + finalizer
		}
		for _, p := range n.Pods {
			line += ", " + strings.Join(append([]string{p.Name}, p.Finalizers...), " ")
		}
		for _, a := range n.Attachments {
			line += ", attachment " + a.Name
		}
		for _, v := range n.LocalVolumes {
			line += ", volume " + v.Name
		}
		for _, b := range n.Blocks {
			line += "; " + strings.Replace(b.String(), f.Namespace+"/", "", 1)
		}
		got = append(got, line)
	}
	if len(result.BrieflyNotReady) > 0 {
		got = append(got, fmt.Sprint("briefly ", result.BrieflyNotReady))
	}
	for _, s := range result.Storage {
		got = append(got, strings.ReplaceAll(fmt.Sprint(s.Reason, " ", s.Name, s.PendingPods), f.Namespace+"/", ""))
	}
	for _, list := range result.Lists {
		if list.Err != nil {
			got = append(got, fmt.Sprintf("%s failed, forbidden: %t", list.Resource.Kind, apierrors.IsForbidden(list.Err)))
		}
	}
	framework.Equal(f.T, strings.Join(got, "\n"), strings.Join(want, "\n"))
}

func TestDeadNodes(t *testing.T) {
	f := newFixture(t)
	const days = 72 * time.Hour
	f.Node("dead", "", "Unknown", days)
	f.Node("empty", "labels: {team: a}", "Unknown", days)
	f.Node("ready", "", "True", days)
	f.Volume("db-0", "ReadWriteOnce", "dead")
	f.Pod("db-0", "dead", ownedBy("StatefulSet", "db"), uses("db-0"), running)()
	f.Volume("db-1", "ReadWriteOnce", "ready")
	f.Pod("db-1", "ready", ownedBy("StatefulSet", "db"), uses("db-1"), running)

	f.Pod("web", "dead", "labels: {team: b}", "", running)
	f.Pod("daemon", "dead", ownedBy("DaemonSet", "daemon"), "", running)
	f.Pod("mirror", "dead", ownedBy("Node", "dead"), "", running)
	f.Pod("finished-0", "dead", ownedBy("StatefulSet", "finished"), "", done)
	f.Pod("finished-held", "dead", held, "", done)()
	f.Pod("finished-with-claim", "dead", "", uses("unwanted"), done)
	terminateClaim, _ := f.Volume("unwanted", "ReadWriteOnce", "ready")
	terminateClaim()

	// Of these Pending pods, only the first waits for the dead Node.
	f.Volume("single", "ReadWriteOnce", "dead")
	f.Volume("shared", "ReadWriteMany", "dead")
	f.Pod("waiting", "ready", "", uses("single"), pending)
	f.Pod("unscheduled", "", "", uses("single"), pending)
	f.Pod("sharing", "ready", "", uses("shared"), pending)

	// Find needs no permission beyond these, which the read-only role has.
	f.Server.Grant(t, "reader", rbacv1.PolicyRule{
		APIGroups: []string{"", "storage.k8s.io"},
		Resources: []string{"nodes", "pods", "persistentvolumes", "persistentvolumeclaims", "volumeattachments"},
		Verbs:     []string{"list"},
	})
	f.Server.WaitForNodeAccess(t, "reader")
	const (
		attachments = ", attachment db-0, attachment shared, attachment single"
		dead        = "dead Unknown, db-0, finished-held example.com/hold, finished-with-claim, web" + attachments +
			"; StatefulSet db; Pod waiting; deletion of PersistentVolumeClaim unwanted"
	)
	result := f.find(f.Proxy.As("reader"), "", "")
	f.expect(result, dead, "empty Unknown")
	framework.Equal(t, result.Nodes[0].Ready.Since.Unix(), f.Now.Add(-days).Unix())
	framework.Equal(t, len(f.Proxy.Requests()), 6)

	f.expect(f.find(f.Proxy.Config(), f.Namespace, ""), dead)
	f.expect(f.find(f.Proxy.Config(), "default", ""))
	f.expect(f.find(f.Proxy.Config(), "", "team=a"), "empty Unknown")
	f.expect(f.find(f.Proxy.Config(), "", "team=b"), "dead Unknown, web"+attachments)
}

// TestWhenNodesAreReported verifies that a Node is reported as soon as it blocks something, and otherwise only if it is
// neither parked nor likely to be joining or leaving.
func TestWhenNodesAreReported(t *testing.T) {
	f := newFixture(t)
	const keep = `annotations: {unstale.dev/keep: "true"}`
	f.Node("blocking", "", "Unknown", time.Second)
	f.Pod("db-0", "blocking", ownedBy("StatefulSet", "db"), "", running)
	f.Node("broken", "", "False", time.Hour)
	f.Node("joining", "", "False", 10*time.Minute)
	f.Node("leaving", "", "Unknown", time.Minute)
	f.Volume("shared", "ReadWriteMany", "leaving")
	f.Pod("web", "leaving", ownedBy("ReplicaSet", "web"), uses("shared"), running)
	f.Node("operated", "labels: {kubernetes.io/hostname: operated}", "Unknown", 10*time.Minute)
	f.Volume("pg", "ReadWriteOnce", "operated")
	f.Pod("pg-1", "operated", ownedBy("Cluster", "pg"), uses("pg"), running)()
	f.LocalVolume("kafka", "Bound", "kubernetes.io/hostname", "operated")
	f.Pod("kafka-1", "operated", ownedBy("StrimziPodSet", "kafka"), uses("kafka"), running)
	f.Node("parked", keep, "Unknown", time.Hour)
	f.Node("parked-with-data", keep+", labels: {kubernetes.io/hostname: rack-1}", "Unknown", time.Hour)
	f.LocalVolume("log", "Bound", "kubernetes.io/hostname", "rack-1")
	f.Pod("log-0", "", "", uses("log"), pending)
	f.Apply(kube.Nodes, "Node", "registering", "", "", "")
	f.Pod("early", "registering", "", "", running)()
	f.Apply(kube.Nodes, "Node", "tainted", "", "taints: [{key: node.kubernetes.io/out-of-service, effect: NoExecute}]", `conditions: [{type: Ready, status: "True"}]`)
	f.Apply(kube.Nodes, "Node", "tainted-at-once", "", "taints: [{key: node.kubernetes.io/out-of-service, effect: NoExecute}]",
		"conditions: [{type: Ready, status: 'False', lastTransitionTime: "+f.Ago(time.Minute)+"}]")
	f.Node("wedged", "", "True", time.Hour)
	f.Pod("overdue", "wedged", "", "", running)()
	f.Node("without-network", "", "True", time.Hour)
	f.Pod("cni", "without-network", ownedBy("DaemonSet", "cni"), "", running)()
	f.Pod("proxy", "without-network", ownedBy("DaemonSet", "proxy"), "", running)

	f.expect(f.find(f.Proxy.Config(), "", ""),
		"blocking Unknown, db-0; StatefulSet db",
		"broken NotReady",
		"operated Unknown, kafka-1, pg-1, attachment pg, volume kafka; Pod kafka-1; Pod pg-1",
		"parked-with-data Unknown, volume log; Pod log-0",
		"tainted OutOfService",
		"tainted-at-once NotReady",
		"wedged Exists, overdue",
		"without-network Exists, cni",
		"briefly [joining leaving]")

	// Without the pods, nothing shows that a Node blocks nothing.
	f.Proxy.SetFault(apiserver.On("LIST pods", apiserver.StatusFault(http.StatusForbidden, metav1.StatusReasonForbidden, "no")))
	f.expect(f.find(f.Proxy.Config(), "", ""),
		"blocking Unknown", "broken NotReady", "joining NotReady", "leaving Unknown, attachment shared", "operated Unknown, attachment pg, volume kafka",
		"tainted OutOfService", "tainted-at-once NotReady", "Pod failed, forbidden: true")
}

// TestMissingNodeInTemplate verifies that a name that no Node has is reported only if a workload keeps binding pods to it.
func TestMissingNodeInTemplate(t *testing.T) {
	f := newFixture(t)
	f.Node("well", "", "True", time.Hour)
	for _, kind := range []string{"ReplicaSet", "ReplicationController", "StatefulSet", "DaemonSet", "Job", "InstanceManager"} {
		name := strings.ToLower(kind)
		f.Pod(name+"-0", name, ownedBy(kind, name), "", pending)
	}
	f.Pod("bare", "bare", "", "", pending)
	owner := ownedBy("ReplicaSet", "web")
	f.Pod("terminating", "terminating", owner, "", pending)()
	f.Pod("failed", "failed", owner, uses("unwanted"), "phase: Failed") // it counts as stuck, because it holds a terminating claim
	terminateClaim, _ := f.Volume("unwanted", "ReadWriteOnce", "well")
	terminateClaim()
	f.Pod("scheduled", "scheduled", owner, "", pending+`, conditions: [{type: PodScheduled, status: "True", lastTransitionTime: `+f.Ago(time.Second)+"}]")

	f.expect(f.find(f.Proxy.Config(), "", ""),
		"replicaset NotFound, replicaset-0",
		"replicationcontroller NotFound, replicationcontroller-0",
		"statefulset NotFound, statefulset-0; StatefulSet statefulset")
}

// TestOperatedPodsAreBlocked covers a shared volume, which only a controller that waits for the old pod makes a problem.
func TestOperatedPodsAreBlocked(t *testing.T) {
	f := newFixture(t)
	f.Node("dead", "", "Unknown", time.Minute)
	f.Pod("web", "dead", ownedBy("ReplicaSet", "web"), uses("shared"), running)
	f.Pod("job", "dead", ownedBy("Job", "job"), uses("shared"), running)
	f.Pod("daemon", "dead", ownedBy("DaemonSet", "daemon"), uses("shared"), running)
	f.Pod("bare", "dead", "", uses("shared"), running)
	f.Pod("diskless", "dead", ownedBy("VirtualMachineInstance", "diskless"), "", running)
	f.Pod("stopped", "dead", ownedBy("VirtualMachineInstance", "stopped"), uses("shared"), done)
	f.expect(f.find(f.Proxy.Config(), "", ""), "briefly [dead]")

	f.Pod("vm", "dead", ownedBy("VirtualMachineInstance", "vm"), uses("shared"), running)
	f.expect(f.find(f.Proxy.Config(), "", ""), "dead Unknown, bare, diskless, job, vm, web; Pod vm")
}

func TestPodsThatSelectAHostname(t *testing.T) {
	f := newFixture(t)
	node := func(name, hostname, ready string) {
		f.Node(name, "labels: {kubernetes.io/hostname: "+hostname+"}", ready, time.Minute)
	}
	selects := func(hostname string) string { return "nodeSelector: {kubernetes.io/hostname: " + hostname + "}" }
	requires := func(terms ...string) string {
		for i, values := range terms {
			terms[i] = "{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [" + values + "]}]}"
		}
		return "affinity: {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [" + strings.Join(terms, ", ") + "]}}}"
	}
	node("dead.example.com", "store-1", "Unknown")
	f.Pod("mon", "", "", selects("store-1"), pending)
	f.Pod("osd", "", "", requires("store-1", "store-1"), pending)
	f.Pod("lost", "", "", selects("store-2"), pending)

	node("well", "well", "True")
	node("store-3", "rack-3", "Unknown")
	node("old-name", "store-4", "Unknown")
	node("new-name", "store-4", "True")
	f.Pod("too-large", "", "", selects("well"), pending)
	f.Pod("name-for-label", "", "", selects("store-3"), pending)
	f.Pod("renamed", "", "", selects("store-4"), pending)
	f.Pod("either-value", "", "", requires("store-1, well"), pending)
	f.Pod("either-term", "", "", requires("store-1", "well"), pending)
	f.Pod("daemon", "", ownedBy("DaemonSet", "daemon"), selects("store-1"), pending)
	f.Pod("gated", "", "", selects("store-1")+", schedulingGates: [{name: a}]", pending)
	f.Pod("deleted", "", held, selects("store-1"), pending)()

	result := f.find(f.Proxy.Config(), "", "")
	f.expect(result, "dead.example.com Unknown; Pod mon; Pod osd", "briefly [old-name store-3]")
	framework.Equal(t, slices.Sorted(maps.Keys(result.ByMissingHostname)), []string{"store-2", "store-3"})
}

// TestKindsOfOtherProducts covers controllers that only share their kind with one of Kubernetes.
func TestKindsOfOtherProducts(t *testing.T) {
	f := newFixture(t)
	f.Node("dead", "", "Unknown", time.Hour)
	owner := func(group, kind string) string {
		return "ownerReferences: [{apiVersion: " + group + "/v1, kind: " + kind + ", name: a, uid: u, controller: true}]"
	}
	f.Pod("mirror", "dead", ownedBy("Node", "dead"), "", running)
	f.Pod("daemon", "dead", owner("apps.kruise.io", "DaemonSet"), "", running)
	f.Pod("validator", "dead", owner("chain.example.com", "Node"), "", running)
	f.Pod("training", "dead", owner("batch.example.com", "Job"), uses("shared"), running)
	f.expect(f.find(f.Proxy.Config(), "", ""), "dead Unknown, training, validator; Pod training")
}

// TestDrainedNodeIsNotListed covers the pods that outlive each Node that an autoscaler removes.
func TestDrainedNodeIsNotListed(t *testing.T) {
	f := newFixture(t)
	f.Node("live", "", "True", time.Hour)
	f.Pod("daemon", "drained", ownedBy("DaemonSet", "daemon"), "", running)
	f.Pod("mirror", "drained", ownedBy("Node", "drained"), "", running)()
	f.Pod("job", "drained", ownedBy("Job", "job"), "", done)
	result := f.find(f.Proxy.Config(), "", "")
	f.expect(result)
	framework.Equal(t, result.Absent["drained"].State, Deleted)

	f.Pod("web", "not-drained", ownedBy("ReplicaSet", "web"), "", running)
	f.Pod("held-daemon", "held", held+", "+ownedBy("DaemonSet", "daemon"), "", running)()
	f.Pod("held-job", "held", held, "", done)()
	f.Volume("disk", "ReadWriteOnce", "with-disk")
	f.Pod("disk-daemon", "with-disk", ownedBy("DaemonSet", "disk"), uses("disk"), running)
	f.expect(f.find(f.Proxy.Config(), "", ""),
		"held Deleted, held-daemon example.com/hold, held-job example.com/hold", "not-drained Deleted, web", "with-disk Deleted, disk-daemon",
		"AttachedToDeletedNode disk[]")
}

// TestFailedPodBlocksItsStatefulSet covers the pods that Kubernetes has marked as Failed, but was not allowed to delete.
func TestFailedPodBlocksItsStatefulSet(t *testing.T) {
	f := newFixture(t)
	failed := "phase: Failed, startTime: " + f.Ago(time.Hour)
	f.Node("live", "", "True", time.Hour)
	f.Node("dead", "", "Unknown", time.Hour)
	f.Pod("db-0", "gone", ownedBy("StatefulSet", "db"), "", failed)

	f.Pod("db-1", "live", ownedBy("StatefulSet", "db"), "", failed)
	f.Pod("db-2", "dead", ownedBy("StatefulSet", "db"), "", failed)
	f.Pod("web", "gone", ownedBy("ReplicaSet", "web"), "", failed)
	f.Pod("typo-0", "no-such-node", ownedBy("StatefulSet", "typo"), "", "phase: Failed")
	result := f.find(f.Proxy.Config(), "", "")
	f.expect(result, "dead Unknown", "gone Deleted, db-0; StatefulSet db")
	framework.Equal(t, len(result.Absent["no-such-node"].Blocks), 0)
}

func TestOutageIsReportedAtOnce(t *testing.T) {
	f := newFixture(t)
	for _, name := range []string{"a", "b", "c"} {
		f.Node(name, "", "Unknown", time.Second)
	}
	f.Pod("web", "a", ownedBy("ReplicaSet", "web"), "", running)
	f.expect(f.find(f.Proxy.Config(), "", ""), "a Unknown, web", "briefly [b c]")
}

// TestScopeSelectsVolumesByClaim covers volumes, which have neither the namespace nor the labels of their pods.
func TestScopeSelectsVolumesByClaim(t *testing.T) {
	f := newFixture(t)
	f.Node("live", "", "True", time.Hour)
	f.LocalVolume("data", "Bound", "kubernetes.io/hostname", "gone")
	f.Pod("db-0", "", "labels: {app: db}", uses("data"), pending)
	f.expect(f.find(f.Proxy.Config(), f.Namespace, ""), "PinnedToDeletedNode data[db-0]")
	f.expect(f.find(f.Proxy.Config(), "", "app=db"), "PinnedToDeletedNode data[db-0]")
	f.expect(f.find(f.Proxy.Config(), "default", ""))
	f.expect(f.find(f.Proxy.Config(), "", "app=web"))
}

func TestTerminatingNode(t *testing.T) {
	f := newFixture(t)
	f.Node("leaving", held, "True", time.Hour)()
	f.Volume("in-use", "ReadWriteOnce", "leaving")
	f.Pod("protected-0", "leaving", ownedBy("StatefulSet", "protected"), uses("in-use"), running)
	f.Pod("graceful", "leaving", "", "terminationGracePeriodSeconds: 7200", running)()
	f.Pod("overdue", "leaving", held, "", running)()
	_, detach := f.Volume("detaching", "ReadWriteOnce", "leaving")
	detach()
	f.expect(f.find(f.Proxy.Config(), "", ""), "leaving Terminating example.com/hold, overdue example.com/hold, attachment detaching")

	f.Now = time.Now() // an ordinary drain
	f.expect(f.find(f.Proxy.Config(), "", ""))
}

func TestPodsOfDeletedNodes(t *testing.T) {
	f := newFixture(t)
	f.Node("live.example.com", "labels: {kubernetes.io/hostname: live}", "True", time.Hour)
	scheduled := func(d time.Duration) string {
		return pending + `, conditions: [{type: PodScheduled, status: "True", lastTransitionTime: ` + f.Ago(d) + "}]"
	}
	f.Pod("fine", "live.example.com", held, "", running)
	f.Pod("renamed", "live", "", "", running)
	f.Pod("db-0", "gone", held+", "+ownedBy("StatefulSet", "db"), "", running)()
	f.Pod("never-started", "short-lived", "", "", scheduled(time.Hour))
	f.Pod("early", "registering", "", "", scheduled(time.Second))
	f.Pod("invented", "no-such-node", held, "", pending)()
	f.Volume("job-v", "ReadWriteOnce", "gone")
	f.Pod("job", "", "", "volumes: [{name: v, ephemeral: {volumeClaimTemplate: {spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1}}}}}}]", pending)

	// A Node joins, and gets a pod and a volume, just before the pods are listed.
	f.Volume("new", "ReadWriteOnce", "joining")
	f.Proxy.SetFault(apiserver.On("LIST pods", &apiserver.Fault{Before: func(*http.Request) {
		f.Node("joining", "", "True", 0)
		f.Pod("new", "joining", "", "", running)
	}}))
	f.expect(f.find(f.Proxy.Config(), "", ""),
		"gone Deleted, db-0 example.com/hold; StatefulSet db",
		"live Deleted, renamed",
		"no-such-node NotFound, invented example.com/hold",
		"short-lived Deleted, never-started",
		"AttachedToDeletedNode job-v[job]")
}

func TestReplacedNode(t *testing.T) {
	f := newFixture(t)
	for i, name := range []string{"a", "b", "c"} {
		f.Apply(kube.Nodes, "Node", name, "", fmt.Sprintf("podCIDRs: [10.244.%d.0/24]", i), fmt.Sprintf("addresses: [{type: InternalIP, address: 172.16.0.%d}]", i))
		f.Pod(name, name, "", "", fmt.Sprintf("%s, podIP: 10.244.%d.5, hostIP: 172.16.0.%[2]d", running, i))
	}
	f.Pod("old-range-0", "b", ownedBy("StatefulSet", "old-range"), "", running+", podIP: 10.244.9.5, hostIP: 172.16.0.1")
	f.Pod("old-host", "c", "", "", running+", podIP: 10.244.2.6, hostIP: 172.16.0.9")
	f.Pod("host-network", "c", "", "hostNetwork: true", running+", podIP: 172.16.0.9, hostIP: 172.16.0.9")
	f.expect(f.find(f.Proxy.Config(), "", ""), "b Replaced, old-range-0", "c Replaced, old-host")
}

// TestFailedLists verifies that a list that fails is reported, and never makes a Node look deleted.
func TestFailedLists(t *testing.T) {
	f := newFixture(t)
	f.Pod("web", "live", "", "", running)
	f.expect(f.find(f.Proxy.Config(), "", ""), "Node failed, forbidden: false") // there are none

	f.Node("dead", "", "Unknown", time.Hour)
	f.Node("live", "", "True", time.Hour)
	result := f.find(f.Server.As("nobody"), "", "")
	f.expect(result, "Node failed, forbidden: true")
	if message := kube.Explain(result.Lists[0].Err).Error(); !strings.Contains(message, "nobody lacks this rule") {
		t.Errorf("the server's message was lost: %s", message)
	}

	f.Proxy.SetFault(apiserver.On("LIST nodes", &apiserver.Fault{Truncate: true, TruncateAfter: 100}))
	f.expect(f.find(f.Proxy.Config(), "", ""), "Node failed, forbidden: false")
	f.Proxy.SetFault(apiserver.On("LIST pods", apiserver.StatusFault(http.StatusForbidden, metav1.StatusReasonForbidden, "no")))
	f.expect(f.find(f.Proxy.Config(), "", ""), "dead Unknown", "Pod failed, forbidden: true")
}

func TestTenantCannotInflateResult(t *testing.T) {
	f := newFixture(t)
	f.Node("dead", "", "Unknown", time.Hour)
	var finalizers []string
	for i := range 1000 {
		finalizers = append(finalizers, fmt.Sprint("example.com/f", i))
	}
	long := strings.Repeat("x", 100_000)
	f.Pod("huge", "dead", "finalizers: ["+strings.Join(finalizers, ", ")+"], "+ownedBy("StatefulSet", long), uses(long), running)()
	// The API server returns this time with a five-digit year.
	const patch = `{"metadata":{"managedFields":[{"manager":"m","operation":"Update","apiVersion":"v1","time":"9999-12-31T23:59:59-23:00",` +
		`"fieldsType":"FieldsV1","fieldsV1":{"f:spec":{}}}]}}`
	if _, err := f.Server.Dynamic().Resource(kube.Pods).Namespace(f.Namespace).
		Patch(f.Context(), "huge", types.MergePatchType, []byte(patch), metav1.PatchOptions{}); err != nil {
		t.Fatal(err)
	}
	f.expect(f.find(f.Proxy.Config(), "", ""), "dead Unknown, huge "+strings.Join(finalizers[:kube.MaxFinalizers], " "))
}

// TestPresetsNeverSweepPodsOrNodes relies on the fact that a sweep writes only to its targets.
func TestPresetsNeverSweepPodsOrNodes(t *testing.T) {
	for _, preset := range config.Presets() {
		cfg, err := config.Parse([]byte("apiVersion: unstale.dev/v1alpha1\nkind: AgentConfiguration\npresets: [" + preset.Name + "]"))
		if err != nil {
			t.Fatal(err)
		}
		for _, target := range cfg.StatusTargets() {
			if r := target.Resource.GroupResource(); r == kube.Pods.GroupResource() || r == kube.Nodes.GroupResource() {
				t.Errorf("the preset %s sweeps %s", preset.Name, r)
			}
		}
	}
}
