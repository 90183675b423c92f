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

// surroundings are what the chart's objects may need of a cluster beside the chart.
func surroundings(t *testing.T, s *apiserver.Server) {
	t.Helper()
	s.Install(t, apiserver.CRD{Group: "monitoring.coreos.com", Plural: "podmonitors", Kind: "PodMonitor"}.YAML()+
		"---\n"+apiserver.CRD{Group: "monitoring.coreos.com", Plural: "prometheusrules", Kind: "PrometheusRule"}.YAML())
	for _, name := range []string{"kube-node-lease", "here", "x", "metal", "trivy-system"} { // of the targets in many
		s.Apply(t, "", "apiVersion: v1\nkind: Namespace\nmetadata: {name: "+name+"}\n")
	}
}

// Helm installs the chart once for a cluster; an upgrade turns on all there is and keeps the gossip key; an uninstall
// leaves nothing behind, and no taint on a Node.
func TestInstall(t *testing.T) {
	s := apiserver.Start(t, "--allow-privileged") // as clusters with HostProcess containers have it
	surroundings(t, s)
	t.Run("dry run", func(t *testing.T) { accepts(t, s) })
	var said []byte // by Helm, the last time
	helm := func(namespace string, args ...string) error {
		out, err := exec.Command(Helm(t), append(args, "--kubeconfig", s.Kubeconfig, "--namespace",
			namespace)...).CombinedOutput()
		said = out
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
	chart := filepath.Join(root(t), "deploy/chart/unstale")
	must(helm("unstale", "install", "unstale", chart, "--create-namespace"))
	// This server has no controller that puts a token into the Secret.
	s.Apply(t, "unstale", "apiVersion: v1\nkind: Secret\nmetadata: {name: unstale-gossip}\nstringData: {token: key}\n")
	if err := helm("other", "install", "other", chart, "--create-namespace"); err == nil ||
		!strings.Contains(err.Error(), "SweepReport") {
		t.Errorf("a second installation: %v", err)
	}
	file := filepath.Join(t.TempDir(), "values.yaml")
	must(os.WriteFile(file, []byte(everything), 0o600))
	must(helm("unstale", "upgrade", "unstale", chart, "--values", file))
	must(helm("unstale", "upgrade", "unstale", chart, "--reset-then-reuse-values", "--set", "config.mode=Enforce,config.kernel.mode=Enforce"))
	if !regexp.MustCompile(`calico-pods .*\(only reported\)`).Match(said) {
		t.Errorf("the notes do not list the CNI preset as report-only:\n%s", said)
	}
	if key, _, _ := unstructured.NestedString(s.Get(t, secrets, "unstale", "unstale-gossip").Object, "data",
		"token"); key == "" {
		t.Error("an upgrade has taken the gossip key away")
	}

	// The policies are in force, and nobody but agents notices, though there is no Node yet that they could look at.
	configMap := try{http.MethodDelete, "/api/v1/namespaces/here/configmaps/a", ""}
	s.Apply(t, "here", "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a}\n")
	configMap.expect(t, s.As("system:serviceaccount:unstale:unstale"), http.StatusForbidden,
		"ValidatingAdmissionPolicy")
	configMap.expect(t, s.Config(), http.StatusOK, "")

	// Pruners that only report leave their taints where they are, and who stops them is told so.
	const hint = "unstale untaint"
	if bytes.Contains(said, []byte(hint)) {
		t.Errorf("pruners work, and Helm says: %s", said)
	}
	must(helm("unstale", "upgrade", "unstale", chart, "--reset-then-reuse-values", "--set", "config.mode=Report"))
	if !bytes.Contains(said, []byte(hint)) {
		t.Errorf("pruners write no more, and Helm says: %s", said)
	}

	ended := make(chan error)
	go func() { ended <- helm("unstale", "uninstall", "unstale") }()
	finishUntaint(t, s, ended)
	must(<-ended)
	if left := labelled(t, s, "app.kubernetes.io/instance=unstale"); len(left) > 0 {
		t.Errorf("these are left: %v", left)
	}
}

// finishUntaint does what the cluster and the pod of the hook's Job do, with the hook's own rights.
func finishUntaint(t *testing.T, s *apiserver.Server, ended <-chan error) {
	t.Helper()
	const name = "unstale-untaint"
	apiserver.Eventually(t, "the hook's Job", func() error {
		select {
		case err := <-ended:
			t.Fatalf("Helm ended without it: %v", err)
		default:
		}
		if !s.Exists(t, jobs, "unstale", name) {
			return errors.New("none yet")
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

// labelled are all objects in the cluster that have a label.
func labelled(t *testing.T, s *apiserver.Server, label string) []string {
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
		of, err := schema.ParseGroupVersion(version)
		if err != nil {
			t.Fatal(err)
		}
		for _, r := range resources.APIResources {
			if !slices.Contains(r.Verbs, "list") {
				continue
			}
			list, err := s.Dynamic().Resource(of.WithResource(r.Name)).List(t.Context(),
				metav1.ListOptions{LabelSelector: label})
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
