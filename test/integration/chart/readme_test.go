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
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/yaml"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/deploy"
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

// TestReinstallationOverEarlierCRD has the history's CRD of another version, which kubectl applied, as an upgrade does. Helm must
// fail with the error that the troubleshooting page quotes, and succeed once kubectl has applied the chart's CRDs.
func TestReinstallationOverEarlierCRD(t *testing.T) {
	s := apiserver.Start(t)
	applyLikeKubectl := func(manifest string) {
		t.Helper()
		patch, err := yaml.YAMLToJSON([]byte(manifest))
		if err == nil {
			opts := metav1.PatchOptions{FieldManager: "kubectl-client-side-apply"}
			_, err = s.Dynamic().Resource(apiserver.CRDs).Patch(t.Context(), v1alpha1.Removals.GroupResource().String(), types.MergePatchType, patch, opts)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	install := func() error {
		_, err := runHelm(t, s, "unstale", "upgrade", "--install", "unstale", chartDir(t), "--create-namespace", "--no-hooks")
		return err
	}
	s.Install(t, deploy.RemovalCRD)
	applyLikeKubectl(strings.Replace(deploy.RemovalCRD, "description: ", "description: Earlier, ", 1))

	const quoted = "failed to install CRD crds/removals.yaml: conflict occurred"
	if err := install(); err == nil || !strings.Contains(err.Error(), quoted) {
		t.Errorf("got the error %v, want %q", err, quoted)
	}
	if !strings.Contains(framework.ReadFile(t, filepath.Join(repoRoot(t), "docs/troubleshooting/cleanup.md")), quoted) {
		t.Errorf("the page does not quote %q", quoted)
	}
	applyLikeKubectl(deploy.RemovalCRD)
	framework.Equal(t, install(), nil)
}
