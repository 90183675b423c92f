//go:build linux && advice

package advice

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
)

// TestRefusedDeletionLeadsToWebhook has a webhook whose server is gone, so that Kubernetes cannot delete the pod of a deleted Node.
func TestRefusedDeletionLeadsToWebhook(t *testing.T) {
	c := &cluster{Server: startServer(t)}
	c.CreateNodes(t, "worker-1")
	namespace := c.Namespace(t)
	c.Apply(t, namespace, `{apiVersion: v1, kind: Pod,
		metadata: {name: db-0, ownerReferences: [{apiVersion: apps/v1, kind: StatefulSet, name: db, uid: u, controller: true}]},
		spec: {nodeName: worker-3, containers: [{name: c, image: none}]}, status: {phase: Running, startTime: "2020-01-01T00:00:00Z"}}`)
	c.Apply(t, "", `{apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingWebhookConfiguration, metadata: {name: guard},
		webhooks: [{name: guard.example.com, admissionReviewVersions: [v1], sideEffects: None, clientConfig: {url: "https://127.0.0.1:1"},
		rules: [{apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [DELETE]}]}]}`)
	dryRunNamesWebhook := func() bool {
		out, _ := exec.Command("kubectl", "delete", "pod", "db-0", "--namespace="+namespace, "--dry-run=server").CombinedOutput()
		return strings.Contains(string(out), "guard.example.com")
	}
	waitFor(t, "the webhook to take effect", dryRunNamesWebhook)

	c.pods = startCache[corev1.Pod](t, c, pods)
	c.startComponent(t, "kube-controller-manager", "--controllers=podgc")
	waitFor(t, "the pod to be marked as Failed", func() bool {
		all := c.pods()
		return len(all) == 1 && all[0].Status.Phase == corev1.PodFailed
	})

	expect := func(code int, text string, args ...string) {
		t.Helper()
		cmd := exec.Command(os.Args[0], args...)
		cmd.Env = append(os.Environ(), runCLIEnv+"=1")
		out, err := cmd.CombinedOutput()
		if cmd.ProcessState.ExitCode() != code || !strings.Contains(string(out), text) {
			t.Errorf("%q: want exit code %d and %q, got error %v:\n%s", args, code, text, err, out)
		}
	}
	expect(3, "StatefulSet "+namespace+"/db", "scan", "--exit-code")
	expect(0, "--dry-run=server", "why", "worker-3")
	if !dryRunNamesWebhook() {
		t.Error("the dry run does not name the webhook")
	}
}
