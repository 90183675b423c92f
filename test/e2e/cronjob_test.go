//go:build linux && e2e

package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path"
	"strings"
	"testing"

	batchv1 "k8s.io/api/batch/v1"

	"github.com/unstale/unstale/status/undo"
)

// The CronJob runs in a namespace that enforces the restricted Pod Security Standard. It removes the state of a deleted
// node, and logs undo records.
func TestCronJob(t *testing.T) {
	c := useCluster(t)
	const namespace = "restricted"
	helm := func(args ...string) {
		logStep("$ helm %s", strings.Join(args, " "))
		runCommand(t, exec.Command("helm", append(args, "--kubeconfig", c.Kubeconfig)...))
	}
	// Stop the agents, which would otherwise remove the state first.
	c.installed = false
	helm("uninstall", "unstale", "--namespace", "unstale", "--no-hooks", "--cascade=foreground", "--wait")

	deleted := &machine{cluster: c, number: len(c.machines) + 1} // has no Node
	c.writers.start(t, deleted)
	c.writers.allowRemoval(t, deleted)

	c.kubectl(t, "create", "namespace", namespace)
	c.kubectl(t, "label", "namespace", namespace, "pod-security.kubernetes.io/enforce=restricted")
	helm("install", "unstale", os.Getenv("UNSTALE_CHART"), "--namespace", namespace,
		"--set", "kind=CronJob,cronJob.schedule=* * * * *,image.tag=dev,image.pullPolicy=Never",
		"--set", "config.mode=Enforce,config.gracePeriod=5s,config.presets={nri-plugins,nfd,kubernetes}")
	defer helm("uninstall", "unstale", "--namespace", namespace, "--cascade=foreground", "--wait")

	c.kubectl(t, "wait", "--namespace", namespace, "cronjob/unstale", "--for=jsonpath={.status.lastScheduleTime}", "--timeout=5m")
	job, _, _ := strings.Cut(c.kubectl(t, "get", "--namespace", namespace, "jobs", "--output=name"), "\n")
	var complete map[string]any
	waitFor(t, job+" to finish", func() error {
		obj := c.Get(t, batchv1.SchemeGroupVersion.WithResource("jobs"), namespace, path.Base(job))
		if complete = findCondition(obj, "Complete"); complete == nil && findCondition(obj, "Failed") == nil {
			return fmt.Errorf("got the status %v", obj.Object["status"])
		}
		return nil
	})
	log := c.kubectl(t, "logs", "--namespace", namespace, job)
	if complete == nil {
		t.Fatalf("the Job failed:\n%s", log)
	}
	c.writers.waitForCleanup(t, deleted)
	records, malformed, err := undo.Read(strings.NewReader(log))
	if want := 1 + len(objects); err != nil || len(malformed) > 0 || len(records) != want {
		t.Errorf("got %d undo records and the errors %v, %v; want %d records in:\n%s", len(records), malformed, err, want, log)
	}
}
