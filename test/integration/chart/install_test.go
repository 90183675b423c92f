//go:build chart

package chart

import (
	"encoding/json"
	"fmt"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/test/framework"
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
	runCLI(t, s.Kubeconfig, append(findCLIArgs(t, enforceNotes, "sweep"), "--yes")...)

	// Paused pruners do not remove their taints, so the notes must suggest "unstale untaint" after the pause, and not before.
	if strings.Contains(enforceNotes, "unstale untaint") {
		t.Errorf("the notes mention untaint while node recovery is enforced:\n%s", enforceNotes)
	}
	pauseNotes := runHelmScript(t, s, findHelmCommand(t, enforceNotes, "paused=true"))
	assertUntaints(t, s, findCLIArgs(t, pauseNotes, "untaint"))

	if _, err := runHelm(t, s, "unstale", "uninstall", "unstale"); err != nil {
		t.Fatal(err)
	}
	if remaining := listLabeled(t, s, "app.kubernetes.io/instance=unstale"); len(remaining) > 0 {
		t.Errorf("objects remain after the uninstall: %v", remaining)
	}
}

// ambiguousValues sets every free-form name to $NAME.
const ambiguousValues = `
image: {repository: "$NAME", tag: "$NAME"}
imagePullSecrets: [{name: "$NAME"}]
priorityClassName: "$NAME"
commonLabels: {"$NAME": "$NAME"}
podLabels: {"$NAME": "$NAME"}
podAnnotations: {"$NAME": "$NAME"}
nodeSelector: {"$NAME": "$NAME"}
tolerations: [{key: "$NAME", value: "$NAME"}]
pruner: {nodeLabels: ["$NAME"]}
windows: {enabled: true, image: "$NAME"}
podMonitor: {enabled: true, labels: {"$NAME": "$NAME"}}
prometheusRule: {enabled: true, labels: {"$NAME": "$NAME"}}
grafanaDashboard: {enabled: true, labels: {"$NAME": "$NAME"}}
config:
  presets: []
  enforce: ["*", nodeRecovery]
  report: {name: "$NAME"}
  entries:
  - name: "$LABEL"
    resource: {group: "1.5", version: v1, resource: "$LABEL"}
    namespace: "$LABEL"
    names: ["$NAME"]
    paths: [{path: metadata.labels, keys: ["$NAME"], nodeField: "$LABEL"}]
  objects:
  - {name: objects, resource: {version: v1, resource: configmaps}, namespace: "$LABEL", labelSelector: "$NAME", nodeName: {label: "$NAME"}}
  kernel:
    stateDir: "/state, #1: [a]"
    runtimeEndpoint: "unix:///run/a, b: c/socket"
    hostLocalNetworks: ["/networks, #1"]
  nodeRecovery: {label: "$NAME", taint: {after: 1m, nodeSelector: {"$NAME": "$NAME"}}, prune: {after: 2m}}
`

// TestAmbiguousNames installs the chart under valid names that YAML reads as a number, a Boolean or null, unless they are quoted.
func TestAmbiguousNames(t *testing.T) {
	t.Parallel()
	s := apiserver.Start(t, "--allow-privileged")
	installPrerequisites(t, s)
	for name, flags := range map[string]string{
		"2024": "--set-string gossip.existingSecret=2024",
		"1.5":  "--set-string fullnameOverride=1.5",
		"1e3":  "--set-string fullnameOverride=1e3",
		"no":   "--set-string fullnameOverride=no",
		"null": "--set-string fullnameOverride=null,gossip.existingSecret=null",
	} {
		t.Run(name, func(t *testing.T) {
			label := strings.ReplaceAll(name, ".", "") // for the names that cannot have a dot
			createNamespaces(t, s, strconv.Quote(label))
			file := filepath.Join(t.TempDir(), "values.yaml")
			writeFile(t, file, strings.NewReplacer("$NAME", name, "$LABEL", label).Replace(ambiguousValues))
			helm := func(args ...string) string {
				t.Helper()
				out, err := runHelm(t, s, label, args...)
				if err != nil {
					t.Fatal(err)
				}
				return out
			}
			helm(append([]string{"install", name, chartDir(t), "--no-hooks", "--values", file}, strings.Fields(flags)...)...)

			// The server cannot run the hook, but it can check it.
			manifest, hooks := helm("get", "manifest", name), helm("get", "hooks", name)
			if err := s.DryRun(t, label, hooks); err != nil {
				t.Error(err)
			}
			objects := decodeObjects(t, manifest+hooks)
			cfg := parseAgentConfig(t, objects)
			service := objectsOfKind[corev1.Service](t, objects, "Service")[0]
			framework.Equal(t, cfg.Gossip.Service.Namespace+"/"+cfg.Gossip.Service.Name, service.Namespace+"/"+service.Name)

			// The server takes null for an unset field, and YAML can cut a path short, so neither would have failed yet.
			if found := regexp.MustCompile(`(?m)^.*(: |- |\[)null([,}\]].*)?$`).FindString(manifest + hooks); found != "" {
				t.Errorf("the chart rendered a null: %s", found)
			}
			pod := toYAML(t, objectsOfKind[appsv1.DaemonSet](t, objects, "DaemonSet")[0].Spec.Template.Spec)
			for _, path := range []string{"/state, #1: [a]", "/run/a, b: c", "/networks, #1"} {
				if strings.Count(pod, path) != 2 {
					t.Errorf("the pod lacks a volume or a mount for %q:\n%s", path, pod)
				}
			}
		})
	}
}

// TestChecksumIsQuoted checks the text, because only one configuration in about 1,500 has a checksum that looks like a number.
func TestChecksumIsQuoted(t *testing.T) {
	if text, err := Template(t, ""); err != nil || !strings.Contains(text, `checksum/startup-config: "`) {
		t.Errorf("got the error %v, want a quoted checksum in:\n%s", err, text)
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
