package sweep

import (
	"fmt"
	"strings"
	"testing"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// ref returns an owner reference. Its UID is made up, and differs between the owners of one object.
func ref(apiVersion, kind, name string) string {
	return fmt.Sprintf("{apiVersion: %s, kind: %s, name: %s, uid: uid-%[3]s}", apiVersion, kind, name)
}

func (f *fixture) widgetRef(name string) string {
	return ref(f.target.Resource.GroupVersion().String(), "Widget", name)
}

// own creates a claim, a StatefulSet or another core object with the given owners, and returns a reference to it.
func (f *fixture) own(namespace, kind, name string, owners ...string) string {
	f.Helper()
	apiVersion, spec := "v1", ""
	switch kind {
	case "PersistentVolumeClaim":
		spec = "spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1}}}"
	case "PersistentVolume":
		spec = "spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1}, hostPath: {path: /d}}"
	case "Pod":
		spec = "spec: {containers: [{name: c, image: none}]}"
	case "StatefulSet":
		apiVersion = "apps/v1"
		spec = "spec: {selector: {matchLabels: {a: b}}, template: {metadata: {labels: {a: b}}, spec: {containers: [{name: c, image: none}]}}}"
	}
	f.server.Apply(f, namespace, fmt.Sprintf("{apiVersion: %s, kind: %s, metadata: {name: %s, %s}, %s}", apiVersion, kind, name, ownedBy(owners...), spec))
	return ref(apiVersion, kind, name)
}

func (f *fixture) claim(name string, owners ...string) {
	f.Helper()
	f.own(f.target.Namespace, "PersistentVolumeClaim", name, owners...)
}

// expectStorageOwners verifies that exactly the given objects are blocked by storage, and which storage each finding names.
func (f *fixture) expectStorageOwners(report *status.TargetReport, want map[string]string) {
	f.Helper()
	owners := 0
	for finding := range report.Findings() {
		if finding.Reason != verdict.OwnsStorage {
			continue
		}
		owners++
		expectEqual(f, finding.Key, finding.Class, v1alpha1.Blocked)
		expectEqual(f, finding.Key, finding.Message, "the object owns "+want[finding.Key]+", which Kubernetes would delete with it")
	}
	expectEqual(f, "owners of storage", owners, len(want))
}

func TestOwnersOfStorageAreKept(t *testing.T) {
	f := newObjectFixture(t, liveNodes(1), "live-0", "direct", "shared", "lower-case", "set", "cycle", "pod", "no-claim", "elsewhere")
	ns := f.target.Namespace
	f.claim("of-live", f.widgetRef("live-0"))
	f.claim("a", f.widgetRef("direct"))
	f.claim("b", ref("v1", "Pod", "p"), ref("uninstalled.test/v1", "Database", "db"), f.widgetRef("shared"))
	f.claim("c", ref("example.com/v1", "widget", "lower-case"))
	f.claim("d", f.own(ns, "StatefulSet", "db", f.widgetRef("set")))
	f.claim("e", f.own(ns, "ConfigMap", "x", f.own(ns, "ConfigMap", "loop", ref("v1", "ConfigMap", "x"), f.widgetRef("cycle"))))
	f.claim("scratch", f.own(ns, "Pod", "p", f.widgetRef("pod")))
	f.claim("bait", ref("v1", "Secret", "s"))
	f.own(ns, "ConfigMap", "z", f.widgetRef("no-claim"))
	f.own(f.server.Namespace(t), "PersistentVolumeClaim", "f", f.widgetRef("elsewhere"))
	claim := "PersistentVolumeClaim " + ns + "/"
	want := map[string]string{"direct": claim + "a", "shared": claim + "b", "lower-case": claim + "c", "set": claim + "d", "cycle": claim + "e"}

	f.target.Mode = status.Report
	f.expectStorageOwners(new(f.sweep().Report), want)
	f.expectStorageOwners(new(f.reconciler.Inspect(f.Context())), want)

	f.target.Mode = status.Enforce
	f.start()
	f.sweepUntilIdle()
	f.expectRemaining("live-0", "direct", "shared", "lower-case", "set", "cycle")

	f.proxy.Reset()
	result := f.sweep()
	f.expectStorageOwners(&result.Report, want)
	expectEqual(t, "counts", result.Report.Counts, v1alpha1.Counts{Live: 1, Blocked: 5})
	for class, count := range map[string]int{listClaims: 1, "LIST configmaps": 1, "LIST secrets": 0, "LIST pods": 0, "LIST namespaces": 0} {
		f.expectRequests(class, count)
	}

	f.claim("a")
	f.sweepUntilIdle()
	f.expectRemaining("live-0", "shared", "lower-case", "set", "cycle")
}

func TestClusterScopedOwnersOfStorageAreKept(t *testing.T) {
	f := newObjectFixture(t, liveNodes(1))
	ns := f.target.Namespace
	crd := apiserver.CRD{Group: apiserver.Unique("storage") + ".example.com", ClusterScoped: true}
	f.server.Install(t, crd.YAML())
	f.target.Resource, f.target.Namespace = crd.GVR(), ""
	f.createObjects("claim", "volume", "namespace", "scratch-namespace", "nothing")
	disk, site, scratch := apiserver.Unique("disk"), apiserver.Unique("site"), apiserver.Unique("scratch")
	f.own(ns, "PersistentVolumeClaim", "a", f.widgetRef("claim"))
	f.own("", "PersistentVolume", disk, f.widgetRef("volume"))
	f.own("", "Namespace", site, f.widgetRef("namespace"))
	f.own(site, "PersistentVolumeClaim", "b")
	f.own("", "Namespace", scratch, f.widgetRef("scratch-namespace"))
	f.own(scratch, "PersistentVolumeClaim", "c", ref("v1", "Pod", "p"))

	f.sweepUntilIdle()
	f.expectRemaining("claim", "volume", "namespace")
	f.expectStorageOwners(new(f.sweep().Report), map[string]string{
		"claim": "PersistentVolumeClaim " + ns + "/a", "volume": "PersistentVolume " + disk, "namespace": "PersistentVolumeClaim " + site + "/b",
	})

	for _, class := range []string{"LIST persistentvolumes", "LIST namespaces"} {
		f.proxy.SetFault(apiserver.On(class, deniedError))
		f.expectState(f.sweepAcrossGracePeriod(), status.Forbidden, "own storage")
		f.expectRemaining("claim", "volume", "namespace")
	}
}

func TestClaimDuringGracePeriodKeepsItsOwner(t *testing.T) {
	f := newObjectFixture(t, liveNodes(1), "owner", "other")
	f.expireGracePeriod()
	f.claim("late", f.widgetRef("owner"))
	f.sweepUntilIdle()
	f.expectRemaining("owner")
}

// TestFailedStorageCheckKeepsObjects also verifies that the failure does not restart a grace period.
func TestFailedStorageCheckKeepsObjects(t *testing.T) {
	for name, tc := range map[string]struct {
		fault apiserver.FaultFunc
		want  status.State
	}{
		"claims fail":         {apiserver.On(listClaims, serverError), status.Unavailable},
		"claims denied":       {apiserver.On(listClaims, deniedError), status.Forbidden},
		"StatefulSets denied": {apiserver.On("LIST statefulsets.apps", deniedError), status.Forbidden},
		"other owners fail":   {apiserver.On("LIST configmaps", serverError), status.Unavailable},
		"discovery fails":     {apiserver.On("GET /apis", serverError), status.Unavailable},
	} {
		t.Run(name, func(t *testing.T) {
			f := newObjectFixture(t, liveNodes(1), "gone")
			f.claim("data", ref("apps/v1", "StatefulSet", "db"), ref("v1", "ConfigMap", "c"))
			f.expireGracePeriod()

			f.proxy.SetFault(tc.fault)
			result := f.sweep()
			f.expectState(result, tc.want, "cannot check whether the objects own storage")
			f.expectFindings(result, wantKeep("gone", verdict.Unconfirmed))
			expectEqual(t, "counts", result.Report.Counts, v1alpha1.Counts{Blocked: 1})
			expectEqual(t, "requeue", result.RequeueAfter, 0)
			f.expectNoWrites()

			f.proxy.SetFault(nil)
			f.expectState(f.sweep(), status.OK)
			f.expectRemaining()
		})
	}
}

// TestHiddenOwnersOfStorage has claims whose owners the user may not list. Only their names can hint at who owns them in turn.
func TestHiddenOwnersOfStorage(t *testing.T) {
	f := newObjectFixture(t, liveNodes(1))
	ns := f.target.Namespace
	f.target.Namespace, f.target.LabelSelector, f.target.Objects.NodeName = "", "test="+ns, status.NodeNameSource{Label: "node"}
	for name, node := range map[string]string{"shard-1": "worker-1", "second": "worker-2", "bystander": "worker-3", "elsewhere": "worker-4", "unowned": "worker-5"} {
		f.server.Apply(f, ns, fmt.Sprintf("{apiVersion: example.com/v1, kind: Widget, metadata: {name: %s, labels: {node: %s, test: %s}}}", name, node, ns))
	}
	f.own(ns, "PersistentVolumeClaim", "a", f.own(ns, "ConfigMap", "shard-1-db", f.widgetRef("shard-1")))
	f.own(ns, "PersistentVolumeClaim", "b", f.own(ns, "StatefulSet", "set", f.own(ns, "ConfigMap", "db-of-worker-2", f.widgetRef("second"))))
	f.own(ns, "PersistentVolumeClaim", "c", f.own(ns, "ConfigMap", "unowned-db"))
	f.own(f.server.Namespace(t), "PersistentVolumeClaim", "d", ref("v1", "ConfigMap", "elsewhere-db"))
	f.user = apiserver.Unique("user")
	f.grant(append(status.NodeRules(), status.Rules(&f.target)...)...)
	expectRemaining := func(want ...string) {
		t.Helper()
		f.sweepUntilIdle()
		f.target.Namespace = ns
		f.expectRemaining(want...)
		f.target.Namespace = ""
	}

	expectRemaining("shard-1", "second", "unowned")
	result, missing := f.sweep(), kube.Allow("", "", "configmaps", "list")
	f.expectState(result, status.OK, "may own storage", "lacks this rule: "+missing.String())
	for finding := range result.Report.Findings() {
		if finding.Reason != verdict.OwnsStorage || !strings.Contains(finding.Message, missing.String()) {
			t.Errorf("got %+v, want OwnsStorage and the missing rule", finding)
		}
	}

	f.grant(missing)
	expectRemaining("shard-1", "second")
}

// TestStorageCheckWithLeastPermissions has a claim whose owner the user may not list, as that of a database operator.
func TestStorageCheckWithLeastPermissions(t *testing.T) {
	f := newObjectFixture(t, liveNodes(1), "owner", "other")
	f.claim("data", f.own(f.target.Namespace, "StatefulSet", "db", f.widgetRef("owner")))
	f.claim("unrelated", ref("v1", "ConfigMap", "c"))
	f.user = apiserver.Unique("user")
	rules := status.Rules(&f.target)
	f.grant(append(status.NodeRules(), rules[0])...)

	for _, missing := range rules[1 : len(rules)-1] { // the last is for the CRD
		f.expectState(f.sweepAcrossGracePeriod(), status.Forbidden, "lacks this rule: "+missing.String())
		f.expectRemaining("owner", "other")
		f.grant(missing)
	}
	f.sweepUntilIdle()
	f.expectRemaining("owner")
}

func TestStorageIsCheckedOnlyIfNeeded(t *testing.T) {
	for name, change := range map[string]func(*fixture){
		"nothing is stale": func(f *fixture) { f.createNodes("worker") },
		"preset":           func(f *fixture) { f.target.FromPreset = true },
		"report only":      func(f *fixture) { f.target.ReportOnly = true },
	} {
		t.Run(name, func(t *testing.T) {
			f := newObjectFixture(t, liveNodes(1), "worker")
			change(f)
			f.sweepUntilIdle()
			f.expectRequests(listClaims, 0)
		})
	}
}

// TestOwnersOfStorageCauseNoHold has enough owners to exceed maxStale if they counted as stale.
func TestOwnersOfStorageCauseNoHold(t *testing.T) {
	owners := numbered("owner-%d", minHeld)
	f := newObjectFixture(t, liveNodes(1), append(owners, "other")...)
	f.target.MaxStale = status.DefaultMaxStale
	for _, owner := range owners {
		f.claim(owner, f.widgetRef(owner))
	}
	f.expectState(f.sweepAcrossGracePeriod(), status.OK)
	f.expectRemaining(owners...)
}

// TestStorageCheckWithManyClaims verifies that memory is bounded, and that only distinct owners count toward the bound.
func TestStorageCheckWithManyClaims(t *testing.T) {
	const claims = 40_000
	list := func(owner func(int) int) apiserver.FaultFunc {
		items := make([]string, claims)
		for i := range items {
			items[i] = fmt.Sprintf(`{"metadata":{"name":"c%d","uid":"u","ownerReferences":[{"apiVersion":"v1","kind":"ConfigMap","name":"%0250d"}]}}`, i, owner(i))
		}
		return apiserver.On(listClaims, metadataList("", strings.Join(items, ",")))
	}
	f := newObjectFixture(t, liveNodes(1), "gone")
	f.expireGracePeriod()

	f.proxy.SetFault(list(func(i int) int { return i }))
	f.expectState(f.sweep(), status.Unavailable, `run "unstale sweep"`)
	f.expectRemaining("gone")
	cli := must(NewReconciler(f.newClient(), f.tracker, f.target, Options{Clock: f.clock, AllFindings: true}))
	f.expectFindings(Result{Report: cli.Inspect(f.Context())}, wantRemove("gone", verdict.NodeNotFound))

	f.proxy.SetFault(list(func(i int) int { return i % 100 }))
	f.expectState(f.sweep(), status.OK)
	f.expectRemaining()
}
