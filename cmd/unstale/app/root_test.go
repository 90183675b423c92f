package app

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	rbacv1 "k8s.io/api/rbac/v1"
	"sigs.k8s.io/yaml"

	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

func TestUsage(t *testing.T) {
	t.Parallel()
	config := writeFile(t, configHeader+"presets: [nri-plugins]\n")
	for _, tc := range []struct {
		args string
		code int
		want string
	}{
		{"--help", exitOK, "plan"},
		{"version", exitOK, "unstale dev (commit"},
		{"--version", exitOK, "unstale version dev"},
		{"", exitUsage, "no kubeconfig was found"},
		{"plann", exitUsage, "Did you mean this?\n  plan"},
		{"plan --nonesuch", exitUsage, "unknown flag: --nonesuch"},
		{"plan -o xml", exitUsage, "text, json, yaml, wide, name"},
		{"plan --kubeconfig /nonexistent", exitUsage, "load the kubeconfig"},
		{"sweep --dry-run=server", exitUsage, "none, client"},
		{"sweep --max-stale=0", exitUsage, "between 1% and 100%"},
		{"sweep --max-stale=half", exitUsage, "between 1% and 100%"},
		{"sweep --batch-size=0", exitUsage, "between 1 and 4500"},
		{"sweep --undo-file=- -o json", exitUsage, "cannot both use standard output"},
		{"undo /nonexistent", exitUsage, "no such file"},
		{"why node/", exitUsage, "must be NAME or node/NAME"},
		{"why pod/web", exitUsage, "must be NAME or node/NAME"},
		{"kernel plan calico", exitUsage, "pass --node"},
		{"kernel plan --node n", exitUsage, "either --config or presets"},
		{"kernel plan --config CONFIG --node n", exitUsage, "has no kernel tables"},
		{"kernel plan --config CONFIG nfd --node n", exitUsage, "either --config or presets"},
		{"kernel plan ]{ --node n", exitUsage, `unknown preset "]{"`},
		{"kernel plan calico --node n", exitUsage, "no kubeconfig was found"},
		{"kernel plann", exitUsage, `unknown command "plann"`},
	} {
		t.Run(tc.args, func(t *testing.T) {
			runCLI(t, strings.Fields(strings.ReplaceAll(tc.args, "CONFIG", config))...).expect(t, tc.code, tc.want)
		})
	}
}

func TestKubectlPlugin(t *testing.T) {
	cmd := newCommand(t, "plan", "--help")
	cmd.Env = append(cmd.Env, programEnv+"=/usr/local/bin/kubectl-unstale")
	runCommand(t, cmd).expect(t, exitOK, "kubectl unstale plan [PRESET|TARGET|RESOURCE]... [flags]")

	cmd = newCommand(t, "swe")
	cmd.Env = append(cmd.Env, programEnv+"=/usr/local/bin/kubectl_complete-unstale")
	runCommand(t, cmd).expect(t, exitOK, "sweep\t")
}

func TestOutputErrorFailsCommand(t *testing.T) {
	cmd := newCommand(t, "presets")
	cmd.Stdout = openDevFull(t)
	runCommand(t, cmd).expect(t, exitFailed, "no space left")
}

func openDevFull(t *testing.T) *os.File {
	t.Helper()
	full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { full.Close() })
	return full
}

func TestValidateCommand(t *testing.T) {
	t.Parallel()
	runCLI(t, "validate", writeFile(t, configHeader+"presets: [nri-plugins]\n")).expect(t, exitOK, "is valid: 7 targets")
	runCLI(t, "validate", writeFile(t, configHeader+"presets: [calico, nfd]\n")).expect(t, exitOK, "is valid: 7 targets")
	runCLI(t, "validate").expect(t, exitUsage, "accepts 1 arg")
	invalid := writeFile(t, configHeader+`gracePeriod: soon
sweepIntervall: 5m
maxRemovals: many
entries:
- name: a
  resource: {group: g.example.com, version: v1, resource: widgets}
  paths: [{path: status.nodes}]
- name: a
  resource: {group: g.example.com, version: v1, resource: widgets}
  paths: [{path: "status..nodes"}]
`)
	for _, command := range [][]string{{"validate"}, {"plan", "--config"}, {"sweep", "--config"}} {
		runCLI(t, append(command, invalid)...).expect(t, exitUsage, "gracePeriod: ", "sweepIntervall: Forbidden: unknown field", "maxRemovals: ", "entries[1].name: ", "entries[1].paths[0].path: ")
		runCLI(t, append(command, filepath.Join(t.TempDir(), "absent.yaml"))...).expect(t, exitUsage, "absent.yaml", "no such file")
	}
}

func TestConnectionFlags(t *testing.T) {
	f := newFixture(t)
	f.run("plan", "--context", "nonesuch").expect(t, exitUsage, "nonesuch")
	f.run("plan", "--request-timeout", "soon").expect(t, exitUsage, "timeout")
	f.run("plan", "--as", "jane").expect(t, exitFailed, "jane lacks this rule", "presets --rbac --read-only")
	f.run("plan").expect(t, exitOK).expectAbsent(t, "GET http")
	f.run("plan", "-v=6").expect(t, exitOK, "GET http", "/topologyawarepolicies/default 200 OK")
	f.run("plan", "--server", f.proxy.Config().Host).expect(t, exitOK, "Context: test ("+f.proxy.Config().Host+")")

	// Without the flag, these requests would succeed.
	f.run("plan", "--request-timeout=1ns").expect(t, exitFailed, "deadline")
}

// A hint that is pasted into another shell must reach the same cluster and targets.
func TestHintsKeepFlags(t *testing.T) {
	f := newFixture(t)
	config := filepath.Join(t.TempDir(), "it's a config")
	if err := os.Rename(f.config, config); err != nil {
		t.Fatal(err)
	}
	plan := newCommand(t, "plan", "nri", "--config", config, "-n", f.namespace, "--as", "admin", "--as-group", "system:masters", "--as-group", "a,b", "--all", "--trusted")
	plan.Env = append(plan.Env, "KUBECONFIG="+f.kubeconfig)
	hint := regexp.MustCompile(`(?m)^  unstale (sweep .*)$`).FindStringSubmatch(runCommand(t, plan).expect(t, exitOK).stdout)
	if hint == nil {
		t.Fatal("the plan has no hint")
	}
	words, err := exec.Command("sh", "-c", `printf '%s\n' `+hint[1]).Output()
	if err != nil {
		t.Fatal(err)
	}
	args := strings.Split(strings.TrimSpace(string(words)), "\n")
	framework.Equal(t, args, []string{
		"sweep", "nri", "--as=admin", "--as-group=system:masters", "--as-group=a,b", "--config=" + config,
		"--namespace=" + f.namespace, "--trusted", "--kubeconfig=" + f.kubeconfig, "--context=test",
	})
	runCLI(t, append(args, "--yes")...).expect(t, exitOK, "--config=", "--context=test", "--kubeconfig="+f.kubeconfig)
	f.expectKeys(liveKeys)
}

func TestHintsPreserveValuesButNotCredentials(t *testing.T) {
	t.Setenv("KUBECONFIG", "/nonexistent/a:/nonexistent/b")
	o := &globalOptions{}
	root := newScanCommand(o)
	o.addFlags(root)
	if err := root.ParseFlags([]string{"--token=secret", "--password=secret", "-l", "env=", "-n", "", "-A"}); err != nil {
		t.Fatal(err)
	}
	if got := o.suggestCommand(root, "plan"); !strings.HasPrefix(got, "KUBECONFIG=/nonexistent/a:/nonexistent/b unstale plan --all-namespaces --namespace= --password=REDACTED --selector=env= --token=REDACTED") {
		t.Errorf("got hint %q, want KUBECONFIG and all flags, with the credentials redacted", got)
	}
}

func TestScopeFlags(t *testing.T) {
	f := newFixture(t)
	crd, other := f.installWidgets(), f.server.Namespace(t)
	global := apiserver.CRD{Group: crd.Group, Plural: "globals", Kind: "Global", ClusterScoped: true}
	f.server.Install(t, global.YAML())
	f.applyWidget(crd, "red, labels: {color: red}", "status: {nodes: {gone-red: 1}}")
	f.applyWidget(crd, "blue, labels: {color: blue}", "status: {nodes: {gone-blue: 1}}")
	f.server.Apply(t, other, fmt.Sprintf("{apiVersion: %s/v1, kind: Widget, metadata: {name: w}, status: {nodes: {gone-other: 1}}}", crd.Group))
	f.server.Apply(t, "", fmt.Sprintf("{apiVersion: %s/v1, kind: Global, metadata: {name: gone-global, labels: {color: red}}}", crd.Group))
	f.configure("entries:\n" + widgetTarget(crd, "widgets", "paths: [{path: status.nodes}]") +
		fmt.Sprintf("objects: [{name: globals, resource: {group: %s, version: v1, resource: globals}, nodeName: {name: {}}, trusted: true}]", crd.Group))

	for flags, want := range map[string]string{
		"":                           "gone-blue gone-global gone-other gone-red",
		"-A -n " + other:             "gone-blue gone-global gone-other gone-red",
		"-n " + other:                "gone-other",
		"-l color=red":               "gone-global gone-red",
		"-l color -n " + f.namespace: "gone-blue gone-red",
	} {
		r := f.run(append([]string{"plan", "-o", "name"}, strings.Fields(flags)...)...).expect(t, exitOK)
		if got := strings.Join(strings.Fields(r.stdout), " "); got != want {
			t.Errorf("plan %s: got %q, want %q", flags, got, want)
		}
	}
	f.run("plan", "globals", "-n", other).expect(t, exitOK, "target globals was skipped")
	f.run("-n", "nonesuch").expect(t, exitUsage, "namespace nonesuch does not exist")
	f.run("plan", "-l", "a b").expect(t, exitUsage, "invalid --selector")

	f.sweep("-n", f.namespace, "-l", "color=red").expect(t, exitOK, "Removed 1 of 1")
	framework.Equal(t, strings.Fields(f.run("plan", "-o", "name").stdout), []string{"gone-blue", "gone-global", "gone-other"})
}

func TestUserLimitedToNamespace(t *testing.T) {
	f := newFixture(t)
	user := apiserver.Unique("tenant")
	f.server.Apply(t, f.namespace, fmt.Sprintf(`
{apiVersion: rbac.authorization.k8s.io/v1, kind: Role, metadata: {name: read}, rules: [{apiGroups: ["*"], resources: ["*"], verbs: [get, list]}]}
---
{apiVersion: rbac.authorization.k8s.io/v1, kind: RoleBinding, metadata: {name: read}, roleRef: {kind: Role, name: read}, subjects: [{kind: User, name: %s}]}
`, user))
	f.server.Grant(t, user, rbacv1.PolicyRule{APIGroups: []string{""}, Resources: []string{"nodes"}, Verbs: []string{"list"}})
	apiserver.Eventually(t, "the Role is effective", func() error {
		if r := runCLI(t, "plan", "nri-topology-aware", "-n", f.namespace, "--as", user, "--kubeconfig", f.kubeconfig, "--exit-code"); r.code != exitAttention {
			return fmt.Errorf("got %+v", r)
		}
		return nil
	})
	runCLI(t, "-n", f.namespace, "--as", user, "--kubeconfig", f.kubeconfig).
		expect(t, exitOK, "namespace: "+f.namespace, "3 deleted nodes left 3 entries behind").expectAbsent(t, "Not checked (forbidden)")
	runCLI(t, "--as", user, "--kubeconfig", f.kubeconfig).expect(t, exitFailed, "Not checked (forbidden)")
}

func TestResourceNames(t *testing.T) {
	f := newFixture(t)
	kind, short := "Part"+strings.TrimPrefix(apiserver.Unique("x"), "x-"), apiserver.Unique("pt")
	crd := apiserver.CRD{Group: apiserver.Unique("group") + ".example.com", Plural: strings.ToLower(kind) + "s", Kind: kind}
	var definition map[string]any
	if err := yaml.Unmarshal([]byte(crd.YAML()), &definition); err != nil {
		t.Fatal(err)
	}
	definition["spec"].(map[string]any)["names"].(map[string]any)["shortNames"] = []string{short}
	f.server.Install(t, asYAML(t, definition))
	f.configure(fmt.Sprintf("entries:\n%s\n- {name: parts, resource: {group: %s, version: v1, resource: %s}, paths: [{path: status.nodes}]}", f.policyTarget(""), crd.Group, crd.Plural))
	for _, name := range []string{"parts", short, kind, strings.ToLower(kind), crd.Name(), short + ".v1." + crd.Group} {
		f.run("plan", name).expect(t, exitOK, "No objects: parts").expectAbsent(t, "nri")
	}
	f.run("plan", short+".v2."+crd.Group).expect(t, exitUsage, "is not a preset, a target or a resource")
	f.run("plan", "nrj").expect(t, exitUsage, "did you mean nri?")
	f.run("plan", "cm").expect(t, exitUsage, "has no target for configmaps")
	f.run("plan", "no").expect(t, exitUsage, "only agents remove Nodes")
}

func TestStructuredOutput(t *testing.T) {
	f := newFixture(t)
	f.setReport(f.nodes[0], 0)
	cluster, scoped := []string{"--kubeconfig", f.kubeconfig}, []string{"--kubeconfig", f.kubeconfig, "--config", f.config, "-n", f.namespace}
	for _, tc := range []struct {
		args        []string
		field, want string
	}{
		{scoped, "deletedNodes", "[gone-a gone-b gone-c]"},
		{append([]string{"plan"}, scoped...), "context", "test"},
		{append([]string{"sweep", "--dry-run"}, scoped...), "kind", "Plan"},
		{append([]string{"why", "node/gone-a"}, scoped...), "node", "gone-a"},
		{append([]string{"status", f.namespace}, cluster...), "health", "Pending"},
		{[]string{"presets"}, "kind", "PresetList"},
		{[]string{"presets", "nfd"}, "kind", "AgentConfiguration"},
		{[]string{"presets", "--rbac", "--read-only"}, "kind", "ClusterRole"},
		{[]string{"explain", "NodeNotFound"}, "kind", "ReasonList"},
		{[]string{"validate", f.config}, "gracePeriod", "1s"},
		{[]string{"version"}, "version", "dev"},
	} {
		for _, format := range []string{"json", "yaml"} {
			r := runCLI(t, append(tc.args, "-o", format)...).expect(t, exitOK)
			var fields map[string]any
			if err := yaml.Unmarshal([]byte(r.stdout), &fields); err != nil {
				t.Errorf("%v as %s: decode the output: %v\n%.1000s", tc.args, format, err, r.stdout)
			}
			if isJSON := json.Valid([]byte(r.stdout)); isJSON != (format == "json") {
				t.Errorf("%v as %s: the output has another format:\n%.1000s", tc.args, format, r.stdout)
			}
			if got := fmt.Sprint(fields[tc.field]); got != tc.want {
				t.Errorf("%v as %s: got %s %q, want %q", tc.args, format, tc.field, got, tc.want)
			}
		}
	}
}

func TestCompletion(t *testing.T) {
	f := newFixture(t)
	f.setReport(f.nodes[0], 0, map[string]any{"name": "nri", "owners": []any{map[string]any{"name": "owner", "staleNames": []any{"deleted-1", "deleted;rm"}}}})
	complete := func(args ...string) result {
		cmd := newCommand(t, append([]string{"__complete"}, args...)...)
		cmd.Env = append(cmd.Env, "KUBECONFIG="+f.kubeconfig)
		return runCommand(t, cmd)
	}
	complete("plan", "--context", "").expect(t, exitOK, "test\n")
	complete("plan", "-n", f.namespace).expect(t, exitOK, f.namespace+"\n")
	complete("why", "").expect(t, exitOK, f.nodes[0]+"\n", "deleted-1\n").expectAbsent(t, ";rm")
	complete("why", "node/no").expect(t, exitOK, "node/"+f.nodes[0]+"\n").expectAbsent(t, "deleted-1")
	complete("undo", "file", "--node", "").expect(t, exitOK, f.nodes[0]+"\n")
	complete("sweep", "").expect(t, exitOK, "nri-plugins\t", "topologyawarepolicies.config.nri\n")
}
