package chart

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/noderecovery"
	"github.com/unstale/unstale/test/framework/apiserver"
)

var (
	secrets = schema.GroupVersionResource{Version: "v1", Resource: "secrets"}
	jobs    = schema.GroupVersionResource{Group: "batch", Version: "v1", Resource: "jobs"}
)

// installPrerequisites creates the CRDs and namespaces that the chart expects with allFeaturesValues.
func installPrerequisites(t *testing.T, s *apiserver.Server) {
	t.Helper()
	s.Install(t, apiserver.CRD{Group: "monitoring.coreos.com", Plural: "podmonitors", Kind: "PodMonitor"}.YAML()+
		"---\n"+apiserver.CRD{Group: "monitoring.coreos.com", Plural: "prometheusrules", Kind: "PrometheusRule"}.YAML())
	for _, name := range []string{"kube-node-lease", "here", "x", "metal", "trivy-system", "rook-ceph"} {
		s.Apply(t, "", "apiVersion: v1\nkind: Namespace\nmetadata: {name: "+name+"}\n")
	}
}

// TestInstall covers the release lifecycle. A second release is rejected, an upgrade keeps the gossip key, and an
// uninstall removes all objects and the out-of-service taint.
func TestInstall(t *testing.T) {
	s := apiserver.Start(t, "--allow-privileged") // required for HostProcess containers
	installPrerequisites(t, s)
	t.Run("dry run", func(t *testing.T) { testDryRun(t, s) })
	var lastOutput []byte // of the last Helm command
	helm := func(namespace string, args ...string) error {
		out, err := exec.Command(Helm(t), append(args, "--kubeconfig", s.Kubeconfig, "--namespace",
			namespace)...).CombinedOutput()
		lastOutput = out
		if err != nil {
			return fmt.Errorf("helm %v: %w: %s", args, err, out)
		}
		return nil
	}
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	chart := filepath.Join(repoRoot(t), "deploy/chart/unstale")
	must(helm("unstale", "install", "unstale", chart, "--create-namespace"))
	// The test server has no token controller, so populate the Secret here.
	s.Apply(t, "unstale", "apiVersion: v1\nkind: Secret\nmetadata: {name: unstale-gossip}\nstringData: {token: key}\n")
	if err := helm("other", "install", "other", chart, "--create-namespace"); err == nil ||
		!strings.Contains(err.Error(), "SweepReport") {
		t.Errorf("second release: got error %v, want a conflict on the SweepReport", err)
	}
	file := filepath.Join(t.TempDir(), "values.yaml")
	must(os.WriteFile(file, []byte(allFeaturesValues), 0o600))
	must(helm("unstale", "upgrade", "unstale", chart, "--values", file))
	must(helm("unstale", "upgrade", "unstale", chart, "--reset-then-reuse-values", "--set", "config.mode=Enforce,config.kernel.mode=Enforce"))
	if !regexp.MustCompile(`calico-pods .*\(report only\)`).Match(lastOutput) {
		t.Errorf("the notes do not list the CNI preset as report-only:\n%s", lastOutput)
	}
	if key, _, _ := unstructured.NestedString(s.Get(t, secrets, "unstale", "unstale-gossip").Object, "data",
		"token"); key == "" {
		t.Error("the upgrade deleted the gossip key")
	}

	// The policies restrict agents but not other users, even though no Node exists yet to serve as params.
	configMap := dryRunRequest{http.MethodDelete, "/api/v1/namespaces/here/configmaps/a", ""}
	s.Apply(t, "here", "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a}\n")
	configMap.waitForResponse(t, s.As("system:serviceaccount:unstale:unstale"), http.StatusForbidden,
		"ValidatingAdmissionPolicy")
	configMap.waitForResponse(t, s.Config(), http.StatusOK, "")

	// Pruners in Report mode do not remove their taints, so the notes must mention "unstale untaint" after the switch.
	const hint = "unstale untaint"
	if bytes.Contains(lastOutput, []byte(hint)) {
		t.Errorf("the notes mention untaint in Enforce mode:\n%s", lastOutput)
	}
	must(helm("unstale", "upgrade", "unstale", chart, "--reset-then-reuse-values", "--set", "config.mode=Report"))
	if !bytes.Contains(lastOutput, []byte(hint)) {
		t.Errorf("the notes do not mention untaint after the switch to Report mode:\n%s", lastOutput)
	}

	helmDone := make(chan error)
	go func() { helmDone <- helm("unstale", "uninstall", "unstale") }()
	runUntaintJob(t, s, helmDone)
	must(<-helmDone)
	if remaining := listLabeled(t, s, "app.kubernetes.io/instance=unstale"); len(remaining) > 0 {
		t.Errorf("objects remain after the uninstall: %v", remaining)
	}
}

// runUntaintJob stands in for the Job controller and the pod of the post-delete hook. It untaints a Node with the hook's
// service account, and marks the Job as complete. helmDone receives the result of "helm uninstall".
func runUntaintJob(t *testing.T, s *apiserver.Server, helmDone <-chan error) {
	t.Helper()
	const name = "unstale-untaint"
	apiserver.Eventually(t, "the hook's Job", func() error {
		select {
		case err := <-helmDone:
			t.Fatalf("Helm exited without creating the Job: %v", err)
		default:
		}
		if !s.Exists(t, jobs, "unstale", name) {
			return errors.New("the Job does not exist")
		}
		return nil
	})
	node := apiserver.Unique("tainted")
	s.CreateNode(t, node, nil)
	s.Apply(t, "", "apiVersion: v1\nkind: Node\nmetadata: {name: "+node+
		"}\nspec: {taints: [{key: node.kubernetes.io/out-of-service, value: unstale, effect: NoExecute}]}\n")
	client, err := kube.NewClient(s.Token(t, "unstale", name, nil), "unstale-test")
	if err != nil {
		t.Fatal(err)
	}
	s.WaitForNodeAccess(t, "system:serviceaccount:unstale:"+name, "patch")
	if untainted, err := noderecovery.UntaintAll(t.Context(), client); err != nil || len(untainted) != 1 {
		t.Fatalf("UntaintAll() = %v, %v; want one Node", untainted, err)
	}
	now := time.Now().UTC().Format(time.RFC3339)
	conditions := `{"type":"Complete","status":"True"}`
	if s.Version(t).Minor() > 30 { // Kubernetes 1.30 rejects this condition on a Job without a success policy
		conditions = `{"type":"SuccessCriteriaMet","status":"True"},` + conditions
	}
	s.PatchStatus(t, jobs, "unstale", name,
		fmt.Sprintf(`{"status":{"startTime":%[1]q,"completionTime":%[1]q,"succeeded":1,"conditions":[%[2]s]}}`, now, conditions))
}

// listLabeled returns the resource/name of every object in the cluster that matches the label selector.
func listLabeled(t *testing.T, s *apiserver.Server, selector string) []string {
	t.Helper()
	var groups metav1.APIGroupList
	if err := json.Unmarshal(s.GetJSON(t, "/apis"), &groups); err != nil {
		t.Fatal(err)
	}
	versions := map[string]string{"v1": "/api/v1"}
	for _, group := range groups.Groups {
		versions[group.PreferredVersion.GroupVersion] = "/apis/" + group.PreferredVersion.GroupVersion
	}
	var found []string
	for version, path := range versions {
		var resources metav1.APIResourceList
		if err := json.Unmarshal(s.GetJSON(t, path), &resources); err != nil {
			t.Fatal(err)
		}
		gv, err := schema.ParseGroupVersion(version)
		if err != nil {
			t.Fatal(err)
		}
		for _, r := range resources.APIResources {
			if !slices.Contains(r.Verbs, "list") {
				continue
			}
			list, err := s.Dynamic().Resource(gv.WithResource(r.Name)).List(t.Context(),
				metav1.ListOptions{LabelSelector: selector})
			if err != nil {
				t.Fatalf("list %s: %v", r.Name, err)
			}
			for i := range list.Items {
				found = append(found, r.Name+"/"+list.Items[i].GetName())
			}
		}
	}
	return found
}
