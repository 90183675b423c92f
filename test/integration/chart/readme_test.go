//go:build chart

package chart

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// TestInstallationFromReadme runs the README's Helm command, which has no values file. The agents must get the image that the README
// pushes, and remove nothing. The test skips the hooks, because no kubelet would run their Job.
func TestInstallationFromReadme(t *testing.T) {
	s := apiserver.Start(t)
	readme := strings.ReplaceAll(framework.ReadFile(t, filepath.Join(repoRoot(t), "README.md")), "REGISTRY", "registry.example.com/team")

	cmd := exec.Command("sh", "-ec", `helm() { "$HELM" "$@" --no-hooks; }`+"\n"+findHelmCommand(t, readme, "--install"))
	cmd.Dir, cmd.Env = repoRoot(t), append(os.Environ(), "HELM="+Helm(t), "KUBECONFIG="+s.Kubeconfig)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}

	agents := convert[appsv1.DaemonSet](t, s.Get(t, appsv1.SchemeGroupVersion.WithResource("daemonsets"), "unstale", "unstale"))
	if image := agents.Spec.Template.Spec.Containers[0].Image; !strings.Contains(readme, "make push IMAGE="+image+"\n") {
		t.Errorf("the README does not push the image %s", image)
	}
	configMap := s.Get(t, corev1.SchemeGroupVersion.WithResource("configmaps"), "unstale", "unstale")
	if enforce := parseAgentConfig(t, []*unstructured.Unstructured{configMap}).Enforce; len(enforce) > 0 {
		t.Errorf("the agents enforce %v", enforce)
	}
}
