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

	"github.com/spf13/pflag"

	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// TestUsage verifies the exit code and message of command lines that need no cluster. CONFIG in the arguments stands
// for the path of a valid configuration file.
func TestUsage(t *testing.T) {
	t.Parallel()
	config := writeFile(t, configHeader+"presets: [nri-plugins]\n")
	for _, tc := range []struct {
		args string
		code int
		want string
	}{
		{args: "--help", code: exitOK, want: "Remove and restore it:\n  sweep"},
		{args: "version", code: exitOK, want: "unstale dev (commit"},
		{args: "--version", code: exitOK, want: "unstale version dev"},
		{args: "", code: exitUsage, want: "no kubeconfig was found"},
		{args: "plann", code: exitUsage, want: "Did you mean this?\n  plan"},
		{args: "plan --nonesuch", code: exitUsage, want: "unknown flag: --nonesuch"},
		{args: "plan -o xml", code: exitUsage, want: "text, json, yaml, wide, name"},
		{args: "plan --kubeconfig /nonexistent", code: exitUsage, want: "load the kubeconfig"},
		{args: "sweep --dry-run=server", code: exitUsage, want: "none, client"},
		{args: "sweep --max-stale=0", code: exitUsage, want: "between 1% and 100%"},
		{args: "sweep --max-stale=half", code: exitUsage, want: "between 1% and 100%"},
		{args: "sweep --batch-size=0", code: exitUsage, want: "between 1 and 1000"},
		{args: "sweep --batch-size=1001", code: exitUsage, want: "between 1 and 1000"},
		{args: "why gke-prod…b940", code: exitUsage, want: "shortened"},
		{args: "sweep --undo-file=- -o json", code: exitUsage, want: "cannot both use standard output"},
		{args: "undo /nonexistent", code: exitUsage, want: "no such file"},
		{args: "why node/", code: exitUsage, want: "must be NAME or node/NAME"},
		{args: "why pod/web", code: exitUsage, want: "must be NAME or node/NAME"},
		{args: "kernel plan aws-network-policy", code: exitUsage, want: "pass --node"},
		{args: "kernel plan --node n", code: exitUsage, want: "no kubeconfig was found"},
		{args: "kernel plan --config CONFIG --node n", code: exitUsage, want: "has no kernel tables"},
		{args: "kernel plan --config CONFIG nfd --node n", code: exitUsage, want: "either --config or presets"},
		{args: "kernel plan ]{ --node n", code: exitUsage, want: `unknown preset "]{"`}, // must not be parsed as YAML
		{args: "kernel plan aws-network-policy --node n", code: exitUsage, want: "no kubeconfig was found"},
		{args: "kernel plann", code: exitUsage, want: `unknown command "plann"`},
	} {
		t.Run(tc.args, func(t *testing.T) {
			args := strings.Fields(strings.ReplaceAll(tc.args, "CONFIG", config))
			runCLI(t, args...).expect(t, tc.code, tc.want)
		})
	}
}

func TestHelpFitsTerminal(t *testing.T) {
	t.Parallel()
	commandLines := [][]string{{"--help"}, {"kernel", "plan", "--help"}, {"options"}, {"explain"}, {"explain", "UnknownName"}, {"presets"}}
	for _, cmd := range newRootCommand(BuildInfo{}, "unstale").Commands() {
		commandLines = append(commandLines, []string{cmd.Name(), "--help"})
	}
	for _, args := range commandLines {
		for line := range strings.SplitSeq(runCLI(t, args...).expect(t, exitOK).stdout, "\n") {
			if len(line) > 80 {
				t.Errorf("%v prints a line of %d columns: %s", args, len(line), line)
			}
		}
	}
}

// TestHelpIsShort verifies that the help leaves out nothing but the flags that options lists.
func TestHelpIsShort(t *testing.T) {
	t.Parallel()
	help := runCLI(t, "--help").expect(t, exitOK, "completion", "--exit-code=false", "-n, --namespace")
	runCLI(t, "untaint", "--help").expectAbsent(t, "--namespace")
	if lines := strings.Count(help.stdout, "\n"); lines > 60 {
		t.Errorf("the help has %d lines:\n%s", lines, help.stdout)
	}
	options := runCLI(t, "options").expect(t, exitOK, "--insecure-skip-tls-verify=false")
	for _, cmd := range newRootCommand(BuildInfo{}, "unstale").Commands() {
		if !cmd.Hidden {
			help.expect(t, exitOK, "\n  "+cmd.Name()+" ")
		}
		own := runCLI(t, cmd.Name(), "--help").expect(t, exitOK, "--kubeconfig", "--context", `"unstale options"`)
		own.expectAbsent(t, "[=true|false]", "--token")
		cmd.LocalFlags().VisitAll(func(flag *pflag.Flag) { own.expect(t, exitOK, " --"+flag.Name) })
		cmd.InheritedFlags().VisitAll(func(flag *pflag.Flag) { options.expect(t, exitOK, " --"+flag.Name) })
	}
}

// TestKubectlPlugin verifies that the binary adapts to the names under which kubectl runs it.
func TestKubectlPlugin(t *testing.T) {
	// As a plugin, its help shows the kubectl command.
	cmd := newCommand(t, "plan", "--help")
	cmd.Env = append(cmd.Env, programEnv+"=/usr/local/bin/kubectl-unstale")
	runCommand(t, cmd).expect(t, exitOK, "kubectl unstale plan [PRESET|TARGET|RESOURCE]... [flags]")

	// As the plugin's completion helper, it completes its arguments.
	cmd = newCommand(t, "swe")
	cmd.Env = append(cmd.Env, programEnv+"=/usr/local/bin/kubectl_complete-unstale")
	runCommand(t, cmd).expect(t, exitOK, "sweep\t")
}

func TestOutputErrorFailsCommand(t *testing.T) {
	cmd := newCommand(t, "presets")
	cmd.Stdout = openDevFull(t)
	runCommand(t, cmd).expect(t, exitFailed, "no space left")
}

// openDevFull opens /dev/full, on which every write fails as if the disk were full.
func openDevFull(t *testing.T) *os.File {
	t.Helper()
	full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { full.Close() })
	return full
}

// TestValidateCommand verifies that validate accepts valid files, and that validate, plan and sweep report all malformed
// fields of a file at once.
func TestValidateCommand(t *testing.T) {
	t.Parallel()

	// nri-plugins has seven targets. aws-network-policy and nfd add up to four: one kernel table and three other targets.
	runCLI(t, "validate", writeFile(t, configHeader+"presets: [nri-plugins]\n")).expect(t, exitOK, "is valid: 7 targets")
	runCLI(t, "validate", writeFile(t, configHeader+"presets: [aws-network-policy, nfd]\n")).expect(t, exitOK, "is valid: 4 targets")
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
		runCLI(t, append(command, invalid)...).
			expect(t, exitUsage, "gracePeriod: ", "sweepIntervall: Forbidden: unknown field", "maxRemovals: ", "entries[1].paths[0].path: ")
		runCLI(t, append(command, filepath.Join(t.TempDir(), "absent.yaml"))...).expect(t, exitUsage, "absent.yaml", "no such file")
	}
}

// TestConnectionFlags verifies that kubectl's standard connection flags take effect.
func TestConnectionFlags(t *testing.T) {
	f := newFixture(t)
	f.run("plan", "--context", "nonesuch").expect(t, exitUsage, "nonesuch")
	f.run("plan", "--request-timeout", "soon").expect(t, exitUsage, "timeout")
	f.run("plan", "--as", "jane").expect(t, exitFailed, "jane lacks this rule")

	// Requests are logged only at a higher verbosity.
	f.run("plan").expect(t, exitOK).expectAbsent(t, "GET http")
	f.run("plan", "-v=6").expect(t, exitOK, "GET http", "/topologyawarepolicies/default 200 OK")

	// The plan names the context and the server.
	f.run("plan", "--server", f.proxy.Config().Host).expect(t, exitOK, "Context: test ("+f.proxy.Config().Host+")")

	// No request can finish within this timeout.
	f.run("plan", "--request-timeout=1ns").expect(t, exitFailed, "deadline")
}

// TestHintsKeepFlags verifies that the sweep command that plan suggests reaches the same cluster and targets when it
// is pasted into a shell.
func TestHintsKeepFlags(t *testing.T) {
	f := newFixture(t)

	// The path needs shell quoting.
	config := filepath.Join(t.TempDir(), "it's a config")
	if err := os.Rename(f.config, config); err != nil {
		t.Fatal(err)
	}

	// The hint must repeat --as-group for each value, without splitting "a,b". It must drop --all, which affects only
	// the output.
	plan := newCommand(t, "plan", "nri", "--config", config, "-n", f.namespace, "--as", "admin", "--as-group", "system:masters",
		"--as-group", "a,b", "--all", "--trusted")
	plan.Env = append(plan.Env, "KUBECONFIG="+f.kubeconfig)
	output := runCommand(t, plan).expect(t, exitOK).stdout
	hint := regexp.MustCompile(`(?m)  unstale (sweep .*)$`).FindStringSubmatch(output)
	if hint == nil {
		t.Fatal("the plan has no hint")
	}

	// Let a real shell split the hint into arguments.
	words, err := exec.Command("sh", "-c", `printf '%s\n' `+hint[1]).Output()
	if err != nil {
		t.Fatal(err)
	}
	args := strings.Split(strings.TrimSpace(string(words)), "\n")
	framework.Equal(t, args, []string{
		"sweep", "nri", "--as=admin", "--as-group=system:masters", "--as-group=a,b", "--config=" + config,
		"--namespace=" + f.namespace, "--trusted", "--kubeconfig=" + f.kubeconfig, "--context=test",
	})

	// The suggested command works without KUBECONFIG, and its hints keep the flags too.
	runCommand(t, newCommand(t, append(args, "--yes")...)).expect(t, exitOK, "--config=", "--context=test", "--kubeconfig=")
	f.expectKeys(liveKeys)
}

// TestHintsPreserveValuesButNotCredentials verifies that a suggested command repeats the flags, even
// those with empty values, but redacts tokens and passwords.
func TestHintsPreserveValuesButNotCredentials(t *testing.T) {
	t.Setenv("KUBECONFIG", "/nonexistent/a:/nonexistent/b")
	opts := &globalOptions{}
	root := newScanCommand(opts)
	root.Use = "unstale"
	root.AddCommand(newSweepCommand(opts))
	opts.addFlags(root)
	if err := root.ParseFlags([]string{"--token=secret", "--password=secret", "-l", "env=", "-n", "", "-A"}); err != nil {
		t.Fatal(err)
	}

	const want = "unstale sweep --all-namespaces --namespace= --password=REDACTED --selector=env= --token=REDACTED"
	if got := opts.suggestCommand(root, "sweep"); !strings.HasPrefix(got, want) {
		t.Errorf("got hint %q, want all flags, with the credentials redacted", got)
	}
}

// TestScopeFlags verifies that -n, -A and -l limit the resources that plan and sweep process.
func TestScopeFlags(t *testing.T) {
	f := newFixture(t)
	// Create two labeled Widgets in the fixture's namespace, one in another namespace, and a cluster-scoped object.
	crd := f.installOwnWidgets()
	otherNamespace := f.server.Namespace(t)
	global := apiserver.CRD{Group: crd.Group, Plural: "globals", Kind: "Global", ClusterScoped: true}
	f.server.Install(t, global.YAML())
	f.applyWidgetWithMetadata(crd, "red", "labels: {color: red}", "status: {nodes: {gone-red: 1}}")
	f.applyWidgetWithMetadata(crd, "blue", "labels: {color: blue}", "status: {nodes: {gone-blue: 1}}")
	f.server.Apply(t, otherNamespace,
		fmt.Sprintf("{apiVersion: %s/v1, kind: Widget, metadata: {name: w}, status: {nodes: {gone-other: 1}}}", crd.Group))
	f.server.Apply(t, "",
		fmt.Sprintf("{apiVersion: %s/v1, kind: Global, metadata: {name: gone-global, labels: {color: red}}}", crd.Group))
	f.configure(fmt.Sprintf(`entries:
- name: widgets
  resource: {group: %[1]s, version: v1, resource: widgets}
  paths: [{path: status.nodes}]
  trusted: true
objects:
- name: globals
  resource: {group: %[1]s, version: v1, resource: globals}
  nodeName: {name: {}}
  trusted: true`, crd.Group))

	// Each key has the flags for plan, and each value the node names that it must print.
	for flags, want := range map[string]string{
		"":                           "gone-blue gone-global gone-other gone-red",
		"-A -n " + otherNamespace:    "gone-blue gone-global gone-other gone-red",
		"-n " + otherNamespace:       "gone-other",
		"-l color=red":               "gone-global gone-red",
		"-l color -n " + f.namespace: "gone-blue gone-red",
	} {
		r := f.run(append([]string{"plan", "-o", "name"}, strings.Fields(flags)...)...).expect(t, exitOK)
		if got := strings.Join(strings.Fields(r.stdout), " "); got != want {
			t.Errorf("plan %s: got %q, want %q", flags, got, want)
		}
	}

	// A namespace excludes cluster-scoped targets, even if they are requested by name.
	f.run("plan", "globals", "-n", otherNamespace).expect(t, exitOK, "target globals was skipped")

	f.run("-n", "nonesuch").expect(t, exitUsage, "namespace nonesuch does not exist")
	f.run("plan", "-l", "a b").expect(t, exitUsage, "invalid --selector")

	// A sweep removes only the entry of the red Widget.
	f.sweep("-n", f.namespace, "-l", "color=red").expect(t, exitOK, "Removed 1 of 1")
	framework.Equal(t, strings.Fields(f.run("plan", "-o", "name").stdout), []string{"gone-blue", "gone-global", "gone-other"})
}

// TestUserLimitedToNamespace verifies that a user who can list Nodes and read one namespace can plan and scan with -n,
// and that a scan of the whole cluster reports the forbidden resources.
func TestUserLimitedToNamespace(t *testing.T) {
	f := newFixture(t)
	user := apiserver.Unique("tenant")
	f.server.Apply(t, f.namespace, fmt.Sprintf(`
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: read}
rules: [{apiGroups: ["*"], resources: ["*"], verbs: [get, list]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: read}
roleRef: {kind: Role, name: read}
subjects: [{kind: User, name: %s}]
`, user))
	f.server.Grant(t, user, rbacv1.PolicyRule{APIGroups: []string{""}, Resources: []string{"nodes"}, Verbs: []string{"list"}})

	apiserver.Eventually(t, "the Role is effective", func() error {
		r := runCLI(t, "plan", "nri-topology-aware", "-n", f.namespace, "--as", user, "--kubeconfig", f.kubeconfig, "--exit-code")
		if r.code != exitAttention {
			return fmt.Errorf("got %+v", r)
		}
		return nil
	})

	runCLI(t, "-n", f.namespace, "--as", user, "--kubeconfig", f.kubeconfig).
		expect(t, exitOK, "namespace: "+f.namespace, "Remove 3 entries", "; 2 could not be read") // volumes and attachments
	runCLI(t, "--as", user, "--kubeconfig", f.kubeconfig, "-o", "wide").expect(t, exitFailed, "Not checked (forbidden)")
}

// TestResourceNames verifies that plan selects a target by its name or by any name that kubectl accepts for its
// resource, and explains why other names select nothing.
func TestResourceNames(t *testing.T) {
	f := newFixture(t)
	// Install a CRD with a short name. All of its names must be unique on the shared server.
	kind := "Part" + strings.TrimPrefix(apiserver.Unique("x"), "x-")
	short := apiserver.Unique("pt")
	crd := apiserver.CRD{Group: apiserver.Unique("group") + ".example.com", Plural: strings.ToLower(kind) + "s", Kind: kind}
	var definition map[string]any
	if err := yaml.Unmarshal([]byte(crd.YAML()), &definition); err != nil {
		t.Fatal(err)
	}
	spec := definition["spec"].(map[string]any)
	names := spec["names"].(map[string]any)
	names["shortNames"] = []string{short}
	f.server.Install(t, asYAML(t, definition))
	resource := fmt.Sprintf("{group: %s, version: v1, resource: %s}", crd.Group, crd.Plural)
	partsTarget := "- {name: parts, resource: " + resource + ", paths: [{path: status.nodes}]}"
	f.configure("entries:\n" + f.policyTarget("") + "\n" + partsTarget)

	// Each name selects the target "parts", and not the target "nri".
	for _, name := range []string{"parts", short, kind, strings.ToLower(kind), crd.Name(), short + ".v1." + crd.Group} {
		f.run("plan", name, "-o", "json").expect(t, exitOK, `"target": "parts"`).expectAbsent(t, "nri")
	}

	// An unserved version, a typo, and the short names of ConfigMaps and Nodes are rejected.
	f.run("plan", short+".v2."+crd.Group).expect(t, exitUsage, "is not a preset, a target or a resource")
	f.run("plan", "nrj").expect(t, exitUsage, "did you mean nri?")
	f.run("plan", "cm").expect(t, exitUsage, "has no target for configmaps")
	f.run("plan", "no").expect(t, exitUsage, "only agents remove Nodes")
}

// TestStructuredOutput verifies that each command prints the requested format with -o json and -o yaml, and checks one
// top-level field of its output.
func TestStructuredOutput(t *testing.T) {
	f := newFixture(t)
	f.setReport(f.nodes[0], 0)
	cluster := []string{"--kubeconfig", f.kubeconfig}
	scoped := []string{"--kubeconfig", f.kubeconfig, "--config", f.config, "-n", f.namespace}
	for _, tc := range []struct {
		args        []string
		field, want string
	}{
		{args: scoped, field: "stale", want: "3"},
		{args: append([]string{"plan"}, scoped...), field: "context", want: "test"},
		{args: append([]string{"sweep", "--dry-run"}, scoped...), field: "kind", want: "Plan"},
		{args: append([]string{"why", "node/gone-a"}, scoped...), field: "node", want: "gone-a"},
		// The SweepReport has a recent heartbeat, but no Ready condition yet.
		{args: append([]string{"status", f.namespace}, cluster...), field: "health", want: "Unknown"},
		{args: []string{"presets"}, field: "kind", want: "PresetList"},
		{args: []string{"presets", "nfd"}, field: "kind", want: "AgentConfiguration"},
		{args: []string{"presets", "--rbac", "--read-only"}, field: "kind", want: "ClusterRole"},
		{args: []string{"explain", "NodeNotFound"}, field: "kind", want: "ReasonList"},
		{args: []string{"validate", f.config}, field: "gracePeriod", want: "1s"},
		{args: []string{"version"}, field: "version", want: "dev"},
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
