//go:build linux && advice

package advice

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/unstale/unstale/agent/controller"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// TestNodeFeatureFollowsItsPod verifies the advice for OwnerExists, which is to wait. With the real garbage collector, and
// without a periodic sweep, a NodeFeature stays while its pod exists, and is deleted afterward.
func TestNodeFeatureFollowsItsPod(t *testing.T) {
	c := &cluster{Server: apiserver.Start(t)}
	c.Install(t, apiserver.NodeFeatureCRD)
	c.CreateNodes(t, "live")
	namespace := c.Namespace(t)
	pod := c.CreatePod(t, namespace, "nfd-worker", "gone", nil)
	daemonSet := c.Apply(t, namespace, `{apiVersion: apps/v1, kind: DaemonSet, metadata: {name: nfd-worker}, spec: {
  selector: {matchLabels: {a: b}}, template: {metadata: {labels: {a: b}}, spec: {containers: [{name: c, image: none}]}}}}`)[0]
	c.Apply(t, namespace, fmt.Sprintf(`{apiVersion: nfd.k8s-sigs.io/v1alpha1, kind: NodeFeature, spec: {}, metadata: {name: gone, ownerReferences: [
  {apiVersion: v1, kind: Pod, name: nfd-worker, uid: %s}, {apiVersion: apps/v1, kind: DaemonSet, name: nfd-worker, uid: %s}]}}`,
		pod.GetUID(), daemonSet.GetUID()))
	c.startComponent(t, "kube-controller-manager", "--controllers=garbagecollector")

	var timesKept atomic.Int32
	countKept := func(_, report *status.TargetReport, _ time.Duration) {
		for finding := range report.Findings() {
			if finding.Reason == verdict.OwnerExists {
				timesKept.Add(1)
			}
		}
	}
	client, err := kube.NewClient(c.Config(), "unstale-test")
	must(t, err)
	collector, err := controller.New(client, controller.Options{ResyncInterval: 24 * time.Hour, OnResult: countKept}, status.Target{
		Name: "features", Mode: status.Enforce, Trusted: true, GracePeriod: time.Second, Resource: apiserver.NodeFeatures,
		Objects: &status.Objects{NodeName: status.NodeNameSource{Name: true}},
	})
	must(t, err)
	var wg sync.WaitGroup
	wg.Go(func() { collector.Run(t.Context()) })
	t.Cleanup(wg.Wait)

	apiserver.Eventually(t, "the NodeFeature to be kept for more than a grace period", func() error {
		if n := timesKept.Load(); n < 6 {
			return fmt.Errorf("it was kept in %d sweeps", n)
		}
		return nil
	})
	c.Delete(t, pods, namespace, "nfd-worker")
	apiserver.Eventually(t, "the NodeFeature to be deleted", func() error {
		if c.Exists(t, apiserver.NodeFeatures, namespace, "gone") {
			return errors.New("it exists")
		}
		return nil
	})
}

// TestFollowingWhyLosesNoClaim runs every command that why prints for two objects of a lost node. One owns a claim. The other
// owns a ConfigMap, whose deletion shows that the commands and the garbage collector work.
func TestFollowingWhyLosesNoClaim(t *testing.T) {
	c := &cluster{Server: startServer(t)}
	c.CreateNodes(t, "worker-1")
	namespace := c.Namespace(t)
	shards, caches := apiserver.CRD{Group: "shards.example.com"}, apiserver.CRD{Group: "caches.example.com"}
	createOwner := func(crd apiserver.CRD) (ownerReferences string) {
		c.Install(t, crd.YAML())
		owner := c.Apply(t, namespace, "{apiVersion: "+crd.Group+"/v1, kind: Widget, metadata: {name: third}, spec: {nodeName: worker-3}}")[0]
		return fmt.Sprintf("ownerReferences: [{apiVersion: %s/v1, kind: Widget, name: third, uid: %s}]", crd.Group, owner.GetUID())
	}
	c.Apply(t, namespace, "{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data, "+createOwner(shards)+
		"}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1}}}}")
	c.Apply(t, namespace, "{apiVersion: v1, kind: ConfigMap, metadata: {name: index, "+createOwner(caches)+"}}")
	c.startComponent(t, "kube-controller-manager", "--controllers=garbagecollector")

	// The operator approves each sweep. Without a terminal, that takes --yes, and so a configuration that enforces.
	const operator = `unstale() { case $1 in
		init) "$UNSTALE" "$@" | sed 's/^enforce: .*/enforce: ["*"]\ngracePeriod: 1s/' ;;
		sweep) "$UNSTALE" "$@" --yes ;;
		*) "$UNSTALE" "$@" ;; esac; }; `
	dir := t.TempDir()
	run := func(command string) string {
		cmd := exec.Command("sh", "-c", operator+command)
		cmd.Dir, cmd.Env = dir, append(os.Environ(), runCLIEnv+"=1", "UNSTALE="+os.Args[0])
		out, err := cmd.CombinedOutput()
		t.Logf("$ %s\n%s", command, out)
		must(t, err)
		return string(out)
	}
	for _, command := range regexp.MustCompile(`(?m)  (unstale|kubectl) .*`).FindAllString(run("unstale why worker-3"), -1) {
		run(command)
	}

	configMaps := claims.GroupVersion().WithResource("configmaps")
	waitFor(t, "the garbage collector to delete the ConfigMap", func() bool { return !c.Exists(t, configMaps, namespace, "index") })
	if !c.Exists(t, shards.GVR(), namespace, "third") || c.Get(t, claims, namespace, "data").GetDeletionTimestamp() != nil {
		t.Error("the claim or its owner was deleted")
	}
}
