package app

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// applyConfigMap returns the value of --config for a new ConfigMap.
func (f *fixture) applyConfigMap(name, key, text string) string {
	f.server.Apply(f, f.namespace, fmt.Sprintf("{apiVersion: v1, kind: ConfigMap, metadata: {name: %s}, data: {%s: %q}}", name, key, text))
	return "configmap:" + f.namespace + "/" + name
}

// nameConfigInReport annotates the fixture's SweepReport with a value of --config, as the chart does.
func (f *fixture) nameConfigInReport(source string) {
	f.server.Apply(f, "", fmt.Sprintf("{apiVersion: unstale.dev/v1alpha1, kind: SweepReport, metadata: {name: %s, annotations: {%s: %q}}}",
		f.namespace, v1alpha1.ConfigAnnotation, source))
}

func TestConfigFromConfigMap(t *testing.T) {
	f := newFixture(t)
	f.config = f.applyConfigMap("agents", "unstale.yaml", framework.ReadFile(t, f.config))
	f.run("plan").expect(t, exitOK, "Remove 3 entries", "--config="+f.config)
	f.run("why", "gone-a", "-n", f.namespace).expect(t, exitOK, "Remove 1 entry")
	f.run("undo", f.sweepToFile(), "--yes").expect(t, exitOK, "3 restored")
	f.run("kernel", "plan", "--node=a").expect(t, exitUsage, "has no kernel tables")
	runCLI(t, "validate", f.config, "--kubeconfig", f.kubeconfig).expect(t, exitOK, "is valid: 1 target")
	f.run("agent", "--node=a").expect(t, exitUsage, "reads only a file")
	f.run("plan", "--as", apiserver.Unique("user")).expect(t, exitFailed, "lacks this rule", "configmaps")

	for source, want := range map[string]string{
		"configmap:agents":                    "configmap:NAMESPACE/NAME",
		"configmap:a/../b":                    "configmap:NAMESPACE/NAME",
		"configmap:" + f.namespace + "/other": "has no ConfigMap other",
		f.applyConfigMap("key", "other", ""):  "has no key unstale.yaml",
		f.applyConfigMap("typo", "unstale.yaml", configHeader+"preset: []"): "preset",
	} {
		f.config = source
		f.run("plan").expect(t, exitUsage, want)
	}
}

func TestPresetOutsideTheConfiguration(t *testing.T) {
	f := newFixture(t, "presets: [kserve]", "nodeRecovery: {taint: {after: 5m}}")
	for name, want := range map[string]string{
		"kured": "does not include the preset kured; omit --config", "kured-lock": "does not include the preset kured; omit --config",
		v1alpha1.RecoveryTarget: "only agents",
	} {
		f.run("sweep", name, "--dry-run").expect(t, exitUsage, want).expectAbsent(t, "did you mean")
	}
	f.run("sweep", "kserv", "--dry-run").expect(t, exitUsage, "did you mean kserve?")
	f.run("sweep", "kserve", "--dry-run").expect(t, exitOK)
}

// TestTargetsThatOnlyAgentsKnow verifies that commands point to the agents' ConfigMap without reading it, and that why does not
// offer to generate a target that is deployed.
func TestTargetsThatOnlyAgentsKnow(t *testing.T) {
	f := newFixtureOn(t, emptyServer(t)) // commands without --config read the whole cluster
	crd := f.installOwnWidgets()
	f.applyWidget(crd, "main", fmt.Sprintf("status: {nodes: [%s, %s, other-1]}", f.nodes[0], f.nodes[1]))
	f.configure("entries:\n" + f.widgetTarget(crd, "custom", "paths: [{path: status.nodes}]"))
	source := f.applyConfigMap("agents", "unstale.yaml", framework.ReadFile(t, f.config))
	run := func(args ...string) result { return runCLI(t, append(args, "--kubeconfig", f.kubeconfig)...) }
	const warning = "targets that this command does not know (custom); pass "

	f.setReport(f.nodes[0], 0, v1alpha1.TargetStatus{Name: "kured-lock"}, v1alpha1.TargetStatus{Name: v1alpha1.RecoveryTarget})
	run("plan").expect(t, exitOK).expectAbsent(t, "does not know")
	f.setReport(f.nodes[0], 0, v1alpha1.TargetStatus{Name: "custom"})
	run("plan").expect(t, exitOK, warning+"their configuration with --config")

	f.nameConfigInReport(source)
	for _, args := range [][]string{{"scan"}, {"plan"}, {"sweep", "--dry-run"}} {
		run(args...).expect(t, exitOK, warning+"--config="+source)
	}
	run("plan", "custom").expect(t, exitUsage, warning+"--config="+source)
	f.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
		if r.URL.Path != "/apis" {
			return nil
		}
		return apiserver.StatusFault(http.StatusBadRequest, metav1.StatusReasonBadRequest, "no discovery")
	})
	run("plan", "nri-plugins", "-n", f.namespace).expect(t, exitFailed, "no discovery") // not the user's mistake
	f.proxy.SetFault(nil)
	run("plan", "nri-plugins").expect(t, exitOK).expectAbsent(t, "does not know")
	f.applyWidget(crd, "alone", "status: {last: mentioned-1}") // too little for a guess
	run("why", "mentioned-1").expect(t, exitOK, "Run the command again").expectAbsent(t, "by hand")
	reader := apiserver.Unique("reader")
	f.server.Apply(t, "", fmt.Sprintf(`{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole, metadata: {name: %s},
		rules: [{apiGroups: ["", unstale.dev, %s], resources: [nodes, sweepreports, widgets], verbs: [get, list]}]}`, reader, crd.Group))
	f.server.Apply(t, "", fmt.Sprintf(`{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRoleBinding, metadata: {name: %s},
		roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: %[1]s}, subjects: [{kind: User, name: %[1]s}]}`, reader))
	var asReader result
	apiserver.Eventually(t, "the role to take effect", func() error {
		if asReader = run("why", "other-1", "--as", reader); !strings.Contains(asReader.stdout, "Widget") {
			return fmt.Errorf("why prints:\n%s%s", asReader.stdout, asReader.stderr)
		}
		return nil
	})
	asReader.expect(t, exitFailed, // the reader may not list the presets' resources
		"unstale init", warning+"their configuration").expectAbsent(t, source)
	suggested := run("why", "other-1").expect(t, exitOK).suggestions(t)
	for _, request := range f.proxy.Requests() {
		if strings.HasSuffix(request.Path, "/configmaps/agents") {
			t.Errorf("%s was read unasked", request.Path)
		}
	}

	framework.Equal(t, len(suggested), 1)
	again := runCLI(t, suggested[0]...).expect(t, exitOK)
	again.expectAbsent(t, "does not know")
	runCLI(t, append(again.suggestions(t)[0], "--yes")...).expect(t, exitOK, "Removed 1 of 1")
}

func TestPlanWithoutConfigWarnsAboutAgents(t *testing.T) {
	f := newFixtureOn(t, emptyServer(t)) // commands without --config read the whole cluster
	source := f.applyConfigMap("agents", "unstale.yaml", framework.ReadFile(t, f.config))
	run := func(args ...string) result { return runCLI(t, append(args, "--kubeconfig", f.kubeconfig)...) }
	const warning = " leave out on purpose; to exclude that state, pass "
	named, unnamed := warning+"--config="+source+"\n", warning+"their configuration with --config\n"

	// There are no agents, and then agents without targets.
	run("plan").expect(t, exitOK, "Remove 3 entries").expectAbsent(t, warning)
	f.setReport(f.nodes[0], 0)
	run("plan").expect(t, exitOK, "Remove 3 entries").expectAbsent(t, warning)

	// Neither the names of their targets nor the age of the report matter.
	for target, age := range map[string]time.Duration{"nri-topology-aware": 0, "renamed": 0, "kured-lock": time.Hour} {
		f.setReport(f.nodes[0], age, v1alpha1.TargetStatus{Name: target})
		f.nameConfigInReport(source)
		run("plan", "nri-plugins", "--node=gone-a").expect(t, exitOK, named)
		if plan := run("sweep", "--dry-run").expect(t, exitOK).stdout; !strings.HasSuffix(plan, named) {
			t.Errorf("with the target %s, the plan does not end with the warning:\n%s", target, plan)
		}
	}
	run("plan", "--config="+source).expect(t, exitOK, "Remove 3 entries").expectAbsent(t, warning)
	run("plan", "--node="+f.nodes[0]).expect(t, exitOK, "Nothing to remove").expectAbsent(t, warning)

	// Only a sweep that names kured would release its lock.
	f.server.Apply(t, "", kuredYAML("kured", "kube-system", "holder"))
	run("plan", "--node=holder").expect(t, exitOK, "Nothing to remove").expectAbsent(t, warning)
	run("plan", "kured", "--node=holder").expect(t, exitOK, named)

	reader := apiserver.Unique("reader")
	f.server.Grant(t, reader,
		rbacv1.PolicyRule{APIGroups: []string{""}, Resources: []string{"nodes"}, Verbs: []string{"list"}},
		rbacv1.PolicyRule{APIGroups: []string{"unstale.dev", "config.nri"}, Resources: []string{"*"}, Verbs: []string{"get", "list"}})
	run("plan", "nri-topology-aware", "--as", reader).expect(t, exitOK, unnamed).expectAbsent(t, source)

	second := newFixtureOn(t, f.server) // its report names no ConfigMap
	second.setReport(second.nodes[0], 0, v1alpha1.TargetStatus{Name: "kured-lock"})
	run("plan").expect(t, exitOK, f.namespace+named, second.namespace+unnamed)
}
