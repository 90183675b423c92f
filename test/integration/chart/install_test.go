//go:build chart

package chart

import (
	"encoding/json"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/test/framework/apiserver"
)

var secrets = schema.GroupVersionResource{Version: "v1", Resource: "secrets"}

// installPrerequisites creates the CRDs and namespaces that the chart expects with allFeaturesValues.
func installPrerequisites(t *testing.T, s *apiserver.Server) {
	t.Helper()
	podMonitors := apiserver.CRD{Group: "monitoring.coreos.com", Plural: "podmonitors", Kind: "PodMonitor"}
	prometheusRules := apiserver.CRD{Group: "monitoring.coreos.com", Plural: "prometheusrules", Kind: "PrometheusRule"}
	s.Install(t, podMonitors.YAML()+"---\n"+prometheusRules.YAML())
	// The chart creates Roles in the namespaces of its targets. "here", "x" and "metal" come from allTargetKindsConfig,
	// and the others from presets.
	createNamespaces(t, s, "kube-node-lease", "here", "x", "metal", "trivy-system", "rook-ceph")
}

// runHelm runs a Helm command against the server, and returns its output. For an install or upgrade, the output
// includes the chart's notes.
func runHelm(t *testing.T, s *apiserver.Server, namespace string, args ...string) (string, error) {
	flags := []string{"--kubeconfig", s.Kubeconfig, "--namespace", namespace}
	out, err := exec.Command(Helm(t), slices.Concat(args, flags)...).CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("helm %v: %w: %s", args, err, out)
	}
	return string(out), nil
}

// TestInstall covers the release lifecycle. A second release is rejected, an upgrade keeps the gossip key, and an
// uninstall removes all objects.
func TestInstall(t *testing.T) {
	s := apiserver.Start(t, "--allow-privileged") // required for HostProcess containers
	installPrerequisites(t, s)
	t.Run("dry run", func(t *testing.T) { testDryRun(t, s) })

	chart := chartDir(t)
	upgrade := func(flags ...string) (notes string) {
		t.Helper()
		args := append([]string{"upgrade", "unstale", chart, "--no-hooks"}, flags...)
		notes, err := runHelm(t, s, "unstale", args...)
		if err != nil {
			t.Fatal(err)
		}
		return notes
	}

	// Install the release. The test server has no token controller to fill in the gossip key's Secret, so the test does
	// that itself. Nor can it run the Job that validates the configuration.
	if _, err := runHelm(t, s, "unstale", "install", "unstale", chart, "--create-namespace", "--no-hooks"); err != nil {
		t.Fatal(err)
	}
	s.Apply(t, "unstale", "apiVersion: v1\nkind: Secret\nmetadata: {name: unstale-gossip}\nstringData: {token: key}\n")

	// A second release must be rejected, even in another namespace.
	_, err := runHelm(t, s, "other", "install", "other", chart, "--create-namespace", "--no-hooks")
	if err == nil || !strings.Contains(err.Error(), "SweepReport") {
		t.Errorf("second release: got error %v, want a conflict on the SweepReport", err)
	}

	// Enable all features, and then enforce them. The gossip key must survive both upgrades.
	valuesFile := filepath.Join(t.TempDir(), "values.yaml")
	writeFile(t, valuesFile, allFeaturesValues)
	upgrade("--values", valuesFile)
	enforceNotes := upgrade("--reset-then-reuse-values", "--set", "config.enforce={*,nodeRecovery,hns-sets}")
	secret := s.Get(t, secrets, "unstale", "unstale-gossip")
	if key, _, _ := unstructured.NestedString(secret.Object, "data", "token"); key == "" {
		t.Error("the upgrade deleted the gossip key")
	}

	// The policies restrict agents but not other users.
	s.Apply(t, "here", "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a}\n")
	deleteConfigMap := deleteRequest("/api/v1/namespaces/here/configmaps/a", "")
	deleteConfigMap.waitUntilForbidden(t, s.As("system:serviceaccount:unstale:unstale"), deniedByPolicy)
	deleteConfigMap.waitUntilAllowed(t, s.Config())

	if !strings.Contains(enforceNotes, "delete the Leases") {
		t.Errorf("the notes do not name the risk of the preset kubernetes:\n%s", enforceNotes)
	}

	// Paused pruners do not remove their taints, so the notes must suggest "unstale untaint" after the pause, and not before.
	if strings.Contains(enforceNotes, "unstale untaint") {
		t.Errorf("the notes mention untaint while node recovery is enforced:\n%s", enforceNotes)
	}
	pauseNotes := runHelmScript(t, s, findHelmCommand(t, enforceNotes, "paused=true"))
	assertUntaints(t, s, findCLIArgs(t, pauseNotes, "untaint"))
	runCLI(t, s.Kubeconfig, append(findCLIArgs(t, enforceNotes, "sweep"), "--yes")...)

	if _, err := runHelm(t, s, "unstale", "uninstall", "unstale"); err != nil {
		t.Fatal(err)
	}
	if remaining := listLabeled(t, s, "app.kubernetes.io/instance=unstale"); len(remaining) > 0 {
		t.Errorf("objects remain after the uninstall: %v", remaining)
	}
}

// assertUntaints verifies that the unstale command with the given arguments removes the taint of node recovery.
func assertUntaints(t *testing.T, s *apiserver.Server, args []string) {
	t.Helper()
	node := apiserver.Unique("tainted")
	s.CreateNode(t, node, nil)
	s.Apply(t, "", "apiVersion: v1\nkind: Node\nmetadata: {name: "+node+
		"}\nspec: {taints: [{key: node.kubernetes.io/out-of-service, value: unstale, effect: NoExecute}]}\n")
	runCLI(t, s.Kubeconfig, args...)
	taints, _, _ := unstructured.NestedSlice(s.Get(t, apiserver.Nodes, "", node).Object, "spec", "taints")
	if strings.Contains(fmt.Sprint(taints), "out-of-service") {
		t.Fatalf("unstale %v left the taints %v", args, taints)
	}
}

// listLabeled returns the resource/name of every object in the cluster that matches the label selector.
func listLabeled(t *testing.T, s *apiserver.Server, selector string) []string {
	t.Helper()
	var found []string
	for _, gvr := range listableResources(t, s) {
		list, err := s.Dynamic().Resource(gvr).List(t.Context(), metav1.ListOptions{LabelSelector: selector})
		if err != nil {
			t.Fatalf("list %s: %v", gvr.Resource, err)
		}
		for i := range list.Items {
			found = append(found, gvr.Resource+"/"+list.Items[i].GetName())
		}
	}
	return found
}

// listableResources returns all resources that support the list verb, in the preferred version of their group.
func listableResources(t *testing.T, s *apiserver.Server) []schema.GroupVersionResource {
	t.Helper()
	var groups metav1.APIGroupList
	if err := json.Unmarshal(s.GetJSON(t, "/apis"), &groups); err != nil {
		t.Fatal(err)
	}
	discoveryPaths := map[schema.GroupVersion]string{{Version: "v1"}: "/api/v1"}
	for _, group := range groups.Groups {
		gv := schema.GroupVersion{Group: group.Name, Version: group.PreferredVersion.Version}
		discoveryPaths[gv] = "/apis/" + gv.String()
	}

	var listable []schema.GroupVersionResource
	for gv, path := range discoveryPaths {
		var resources metav1.APIResourceList
		if err := json.Unmarshal(s.GetJSON(t, path), &resources); err != nil {
			t.Fatal(err)
		}
		for _, resource := range resources.APIResources {
			if slices.Contains(resource.Verbs, "list") {
				listable = append(listable, gv.WithResource(resource.Name))
			}
		}
	}
	return listable
}
