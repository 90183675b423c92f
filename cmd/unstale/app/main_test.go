package app

import (
	"bytes"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/yaml"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/deploy"
	"github.com/unstale/unstale/diagnosis/stuck"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// programEnv makes the test binary run as the CLI, under the name in this environment variable.
const programEnv = "UNSTALE_TEST_AS_PROGRAM"

const (
	configHeader = "apiVersion: unstale.dev/v1alpha1\nkind: AgentConfiguration\n"

	// The normalized keys of the fixture's policy before and after a sweep.
	allKeys  = "gone-a gone-b gone-c n0 n1"
	liveKeys = "n0 n1"

	// Request classes for apiserver.On and Proxy.Matching.
	getPolicy   = "GET topologyawarepolicies.config.nri"
	patchPolicy = "PATCH topologyawarepolicies.config.nri/status"
	getReport   = "GET sweepreports.unstale.dev"
)

// TestMain runs the tests with a shared API server. If programEnv is set, it runs the CLI instead, which lets tests
// start the CLI as a child process without building it.
func TestMain(m *testing.M) {
	if name := os.Getenv(programEnv); name != "" {
		framework.ExtendDeadlines()
		os.Args[0] = name
		os.Exit(Main(BuildInfo{Version: "dev", Commit: "unknown", Date: "unknown"}))
	}
	// Each sweep sleeps through a grace period, so run more tests at once than a small machine has cores. The command
	// line can override this default.
	if err := flag.Set("test.parallel", "8"); err != nil {
		panic(err)
	}
	os.Exit(apiserver.Run(m))
}

// result is the outcome of one run of the CLI.
type result struct {
	code           int
	stdout, stderr string
}

// newCommand returns a command that runs the CLI in an empty directory, without a default kubeconfig.
func newCommand(t *testing.T, args ...string) *exec.Cmd {
	t.Helper()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), self, args...)
	cmd.Dir = t.TempDir()
	cmd.Env = append(os.Environ(),
		programEnv+"=unstale",
		"KUBECONFIG=/nonexistent",
		"HOME="+t.TempDir(),
		"NO_COLOR=1",
		"NODE_NAME=",
		"GORACE=atexit_sleep_ms=0", // otherwise, each run takes an extra second with the race detector
	)
	return cmd
}

// runCLI runs the CLI with args to completion. It has no cluster unless args include --kubeconfig.
func runCLI(t *testing.T, args ...string) result {
	t.Helper()
	return runCommand(t, newCommand(t, args...))
}

// runCommand runs cmd to completion. It captures standard output unless cmd.Stdout is set.
func runCommand(t *testing.T, cmd *exec.Cmd) result {
	t.Helper()
	var stdout, stderr bytes.Buffer
	cmd.Stderr = &stderr
	if cmd.Stdout == nil {
		cmd.Stdout = &stdout
	}
	err := cmd.Run()
	if cmd.ProcessState == nil { // the process did not start; any exit code is left to the caller
		t.Fatal(err)
	}
	return result{code: cmd.ProcessState.ExitCode(), stdout: stdout.String(), stderr: stderr.String()}
}

// expect checks the exit code, and that the combined output contains each substring. It returns r for chaining.
func (r result) expect(t *testing.T, code int, substrings ...string) result {
	t.Helper()
	var missing []string
	for _, substring := range substrings {
		if !strings.Contains(r.stdout+r.stderr, substring) {
			missing = append(missing, substring)
		}
	}
	if r.code != code || len(missing) > 0 {
		t.Errorf("got exit code %d, want %d; missing output: %q\nstdout:\n%.5000s\nstderr:\n%.5000s",
			r.code, code, missing, r.stdout, r.stderr)
	}
	return r
}

// expectAbsent checks that the combined output contains none of the substrings.
func (r result) expectAbsent(t *testing.T, substrings ...string) {
	t.Helper()
	for _, s := range substrings {
		if strings.Contains(r.stdout+r.stderr, s) {
			t.Errorf("unexpected %q in the output\nstdout:\n%.5000s\nstderr:\n%.5000s", s, r.stdout, r.stderr)
		}
	}
}

// withReasons returns r with single spaces, and with each footnote mark replaced by its reason, so that a row of a plan
// reads "gone-a Keep UnknownName 1 entry in ...".
func (r result) withReasons() result {
	for _, text := range []*string{&r.stdout, &r.stderr} {
		for _, note := range regexp.MustCompile(`(?m)^(\[\d+\]) (\w+):`).FindAllStringSubmatch(*text, -1) {
			*text = strings.ReplaceAll(*text, " "+note[1], " "+note[2])
		}
		*text = regexp.MustCompile(` +`).ReplaceAllString(*text, " ")
	}
	return r
}

// decode parses standard output as JSON.
func (r result) decode(t *testing.T, into any) {
	t.Helper()
	if err := json.Unmarshal([]byte(r.stdout), into); err != nil {
		t.Fatalf("decode the output: %v\nstdout:\n%s\nstderr:\n%s", err, r.stdout, r.stderr)
	}
}

// decodePlan returns the targets of a plan in JSON format.
func (r result) decodePlan(t *testing.T) []status.TargetReport {
	t.Helper()
	var plan printer.Plan
	r.decode(t, &plan)
	return plan.Targets
}

func asYAML(t *testing.T, value any) string {
	t.Helper()
	text, err := yaml.Marshal(value)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// writeFile writes text to a temporary file, and returns its path.
func writeFile(t *testing.T, text string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "unstale.yaml")
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

// expectGolden compares got with the named file in testdata.
func expectGolden(t *testing.T, name, got string) {
	t.Helper()
	framework.AssertGolden(t, filepath.Join("testdata", name), got)
}

// installedCRDs has an installedCRD as a key for each manifest that installOnce has installed.
var installedCRDs sync.Map

type installedCRD struct {
	server   *apiserver.Server
	manifest string
}

func installOnce(t *testing.T, server *apiserver.Server, manifest string) {
	t.Helper()
	if _, ok := installedCRDs.Load(installedCRD{server, manifest}); !ok {
		server.Install(t, manifest)
		installedCRDs.Store(installedCRD{server, manifest}, true)
	}
}

// emptyServer marks the test as parallel, and returns an API server that no other test uses meanwhile. It is for a test that looks
// at the whole cluster, or that would disturb others. When the test ends, emptyServer deletes all CRDs, and the built-in objects
// that tests leave for a scan to find.
func emptyServer(t *testing.T) *apiserver.Server {
	t.Helper()
	t.Parallel()
	server := apiserver.Borrow(t)
	t.Cleanup(func() {
		for key := range installedCRDs.Range {
			if key.(installedCRD).server == server {
				installedCRDs.Delete(key)
			}
		}
		crds, err := server.Dynamic().Resource(apiserver.CRDs).List(context.Background(), metav1.ListOptions{})
		if err != nil {
			t.Fatal(err)
		}
		for _, crd := range crds.Items {
			plural, group, _ := strings.Cut(crd.GetName(), ".")
			versions, _, _ := unstructured.NestedStringSlice(crd.Object, "status", "storedVersions")
			resource := schema.GroupVersionResource{Group: group, Version: versions[0], Resource: plural}
			deleteAll(t, server, resource)
			server.Uninstall(t, resource)
		}
		for _, resource := range []schema.GroupVersionResource{
			apiserver.Nodes,
			apiserver.Pods,
			volumeAttachments,
			{Version: "v1", Resource: "persistentvolumes"},
			{Version: "v1", Resource: "persistentvolumeclaims"},
			{Version: "v1", Resource: "configmaps"},
			stuck.APIServerSlice.Resource,
			daemonSets,
			{Group: "apps", Version: "v1", Resource: "deployments"},
			{Group: "batch", Version: "v1", Resource: "jobs"},
		} {
			deleteAll(t, server, resource)
		}
	})
	return server
}

// deleteAll deletes all objects of a resource, despite their finalizers.
func deleteAll(t *testing.T, server *apiserver.Server, resource schema.GroupVersionResource) {
	t.Helper()
	ctx := context.Background() // t.Context is canceled before cleanup
	list, err := server.Dynamic().Resource(resource).List(ctx, metav1.ListOptions{})
	if err != nil {
		t.Fatal(err)
	}
	for _, obj := range list.Items {
		client := server.Dynamic().Resource(resource).Namespace(obj.GetNamespace())
		// A Job would otherwise get the orphan finalizer.
		opts := metav1.DeleteOptions{PropagationPolicy: new(metav1.DeletePropagationBackground), GracePeriodSeconds: new(int64)}
		err := client.Delete(ctx, obj.GetName(), opts)
		if err == nil && len(obj.GetFinalizers()) > 0 {
			_, err = client.Patch(ctx, obj.GetName(), types.MergePatchType, []byte(`{"metadata": {"finalizers": null}}`), metav1.PatchOptions{})
		}
		if err != nil {
			t.Fatal(err)
		}
	}
}

// fixture is a cluster with two Nodes and an NRI policy. The policy has entries for both Nodes and for three deleted
// ones.
type fixture struct {
	*testing.T
	server     *apiserver.Server
	proxy      *apiserver.Proxy
	kubeconfig string // for the proxy
	namespace  string // also the name of the SweepReport
	nodes      []string
	config     string // path of the configuration file
}

// newFixture marks the test as parallel, and creates a fixture on the shared API server. Its target "nri" has entries
// for two Nodes and for the deleted nodes gone-a, gone-b and gone-c.
//
// Its proxy hides the SweepReports, Nodes, pods and storage of other tests. It recognizes the test's own Nodes, volumes and
// attachments by a label, so create them with createNodes and applyLabeled. Other resources stay visible, so the test must sweep,
// and assert on, only its own namespace or CRDs.
func newFixture(t *testing.T, settings ...string) *fixture {
	t.Helper()
	t.Parallel()
	f := newFixtureOn(t, apiserver.Shared(t), settings...)
	f.proxy.Limit("sweepreports.unstale.dev", metav1.ListOptions{FieldSelector: "metadata.name=" + f.namespace})
	for _, resource := range []string{"nodes", "persistentvolumes", "volumeattachments.storage.k8s.io"} {
		f.proxy.Limit(resource, metav1.ListOptions{LabelSelector: "test=" + f.namespace})
	}
	for _, resource := range []string{"pods", "persistentvolumeclaims"} {
		f.proxy.Limit(resource, metav1.ListOptions{FieldSelector: "metadata.namespace=" + f.namespace})
	}
	return f
}

// newFixtureOn creates a fixture on the given server, with a proxy that hides nothing. settings are additional top-level lines of
// its configuration.
func newFixtureOn(t *testing.T, server *apiserver.Server, settings ...string) *fixture {
	t.Helper()
	f := &fixture{T: t, server: server, namespace: server.Namespace(t), proxy: server.Proxy(t)}
	f.kubeconfig = f.proxy.Kubeconfig(t)

	f.nodes = []string{apiserver.Unique("node"), apiserver.Unique("node")}
	slices.Sort(f.nodes) // match the output order: node-10 sorts before node-9
	f.createNodes(f.nodes...)

	installOnce(t, server, apiserver.TopologyAwarePolicyCRD)
	server.Apply(t, f.namespace, fmt.Sprintf(`
apiVersion: config.nri/v1alpha1
kind: TopologyAwarePolicy
metadata: {name: default}
spec: {}
status:
  nodes:
    %s: {status: Success, generation: 1}
    %s: {status: Success, generation: 1}
    gone-a: {status: Success, generation: 1}
    gone-b: {status: Failure, generation: 1, errors: "it's <broken>"}
    gone-c: {status: Success, generation: 1}
`, f.nodes[0], f.nodes[1]))

	lines := append(slices.Clone(settings), "entries:", f.policyTarget("trusted: true"))
	f.configure(strings.Join(lines, "\n"))
	return f
}

// createNodes creates Nodes that the fixture's proxy lists, and deletes them when the test ends.
func (f *fixture) createNodes(names ...string) {
	f.Helper()
	for _, name := range names {
		f.server.CreateNode(f.T, name, map[string]string{"test": f.namespace})
	}
}

// createNodeWithHostname is like createNodes, for a Node whose hostname label differs from its name.
func (f *fixture) createNodeWithHostname(name, hostname string) {
	f.Helper()
	f.server.CreateNode(f.T, name, map[string]string{"test": f.namespace, "kubernetes.io/hostname": hostname})
}

// configure writes the fixture's configuration file. The file sets a grace period of one second, names the fixture's
// SweepReport, and ends with the given text. It enforces all targets, unless the text starts with a list of its own.
func (f *fixture) configure(text string) {
	if !strings.HasPrefix(text, "enforce:") {
		text = "enforce: ['*']\n" + text
	}
	f.config = writeFile(f.T, fmt.Sprintf("%sgracePeriod: 1s\nreport: {name: %s}\n%s\n", configHeader, f.namespace, text))
}

// policyTarget returns a YAML list item that configures the target "nri" for the fixture's policy. The fields argument
// adds further target fields, in YAML flow style.
func (f *fixture) policyTarget(fields string) string {
	const resource = "{group: config.nri, version: v1alpha1, resource: topologyawarepolicies}"
	const format = "- {name: nri, resource: %s, namespace: %s, names: [default], paths: [{path: status.nodes}], %s}"
	return fmt.Sprintf(format, resource, f.namespace, fields)
}

// installWidgets installs a schemaless CRD that tests share. Every further CRD slows down the scans of all tests.
func (f *fixture) installWidgets() apiserver.CRD {
	crd := apiserver.CRD{Group: "group-0.example.com"}
	installOnce(f.T, f.server, crd.YAML())
	return crd
}

// installOwnWidgets is like installWidgets, with a new API group. It is for tests that read Widgets in all namespaces.
func (f *fixture) installOwnWidgets() apiserver.CRD {
	crd := apiserver.CRD{Group: apiserver.Unique("group") + ".example.com"}
	f.server.Install(f.T, crd.YAML())
	return crd
}

// widgetTarget returns a YAML list item that configures a target for the Widgets in the fixture's namespace. The target
// is trusted, so every name counts as a node name. The fields argument adds further target fields, in YAML flow style.
func (f *fixture) widgetTarget(crd apiserver.CRD, name, fields string) string {
	const format = "- {name: %s, resource: {group: %s, version: v1, resource: widgets}, namespace: %s, trusted: true, %s}\n"
	return fmt.Sprintf(format, name, crd.Group, f.namespace, fields)
}

// applyWidget applies a Widget. The fields argument holds the top-level fields other than metadata, in YAML.
func (f *fixture) applyWidget(crd apiserver.CRD, name, fields string) {
	f.Helper()
	f.applyWidgetWithMetadata(crd, name, "", fields)
}

// applyWidgetWithMetadata is like applyWidget, with additional metadata fields in YAML flow style.
func (f *fixture) applyWidgetWithMetadata(crd apiserver.CRD, name, metadata, fields string) {
	f.Helper()
	f.server.Apply(f.T, f.namespace,
		fmt.Sprintf("apiVersion: %s/v1\nkind: Widget\nmetadata: {name: %s, %s}\n%s\n", crd.Group, name, metadata, fields))
}

func (f *fixture) getWidget(crd apiserver.CRD, name string) *unstructured.Unstructured {
	f.Helper()
	return f.server.Get(f.T, crd.GVR(), f.namespace, name)
}

// widgetNames returns the normalized names of the Widgets in the fixture's namespace, separated by spaces.
func (f *fixture) widgetNames(crd apiserver.CRD) string {
	f.Helper()
	list, err := f.server.Dynamic().Resource(crd.GVR()).Namespace(f.namespace).List(f.Context(), metav1.ListOptions{})
	if err != nil {
		f.Fatal(err)
	}
	var names []string
	for _, item := range list.Items {
		names = append(names, item.GetName())
	}
	return f.normalize(strings.Join(names, " "))
}

// statusKeys returns the sorted keys of status.nodes.
func statusKeys(obj *unstructured.Unstructured) []string {
	nodes, _, _ := unstructured.NestedMap(obj.Object, "status", "nodes")
	return slices.Sorted(maps.Keys(nodes))
}

// getPolicyObject reads the fixture's policy from the API server.
func (f *fixture) getPolicyObject() *unstructured.Unstructured {
	f.Helper()
	return f.server.Get(f, apiserver.TopologyAwarePolicies, f.namespace, "default")
}

// expectKeys checks the keys of status.nodes in the fixture's policy. want lists them in sorted order, separated by
// spaces, with n0 and n1 in place of the names of the fixture's Nodes.
func (f *fixture) expectKeys(want string) {
	f.Helper()
	keys := statusKeys(f.getPolicyObject())
	if got := f.normalize(strings.Join(keys, " ")); got != want {
		f.Errorf("got keys %q, want %q", got, want)
	}
}

// addKeys adds entries to the fixture's policy, or modifies them if they exist. It writes generation 2, while the
// initial entries have generation 1.
func (f *fixture) addKeys(keys ...string) {
	f.Helper()
	for _, key := range keys {
		patch := fmt.Sprintf(`{"status": {"nodes": {%q: {"status": "Success", "generation": 2}}}}`, key)
		f.server.PatchStatus(f, apiserver.TopologyAwarePolicies, f.namespace, "default", patch)
	}
}

// expectNoWrites checks that the proxy has seen only GET requests since it was created or last reset.
func (f *fixture) expectNoWrites() {
	f.Helper()
	for _, request := range f.proxy.Requests() {
		if request.Method != http.MethodGet {
			f.Errorf("unexpected write: %s %s", request.Method, request.Path)
		}
	}
}

// command returns a command that uses the fixture's configuration and proxy.
func (f *fixture) command(args ...string) *exec.Cmd {
	return newCommand(f.T, append(args, "--config", f.config, "--kubeconfig", f.kubeconfig)...)
}

// run runs the CLI to completion with the fixture's configuration and proxy.
func (f *fixture) run(args ...string) result {
	f.Helper()
	return runCommand(f.T, f.command(args...))
}

// sweep runs "unstale sweep" without a confirmation prompt.
func (f *fixture) sweep(args ...string) result {
	f.Helper()
	return f.run(append([]string{"sweep", "--yes"}, args...)...)
}

// createReport installs the SweepReport CRD and creates the fixture's SweepReport, without a status.
func (f *fixture) createReport() {
	f.Helper()
	installOnce(f.T, f.server, deploy.SweepReportCRD)
	f.server.Apply(f.T, "", fmt.Sprintf("{apiVersion: unstale.dev/v1alpha1, kind: SweepReport, metadata: {name: %s}}", f.namespace))
}

// setReport writes the fixture's SweepReport. The report lists one agent, which runs on agentNode. The last heartbeat
// is heartbeatAge old. The remaining arguments become the elements of status.targets.
func (f *fixture) setReport(agentNode string, heartbeatAge time.Duration, targets ...any) {
	f.Helper()
	f.createReport()
	f.server.SetStatus(f.T, v1alpha1.SweepReports, "", f.namespace, map[string]any{
		"lastHeartbeatTime": time.Now().Add(-heartbeatAge).UTC().Format(time.RFC3339),
		"nodes":             map[string]any{agentNode: map[string]any{"applied": true}},
		"targets":           append([]any{}, targets...),
	})
}

// setReady adds a true Ready condition to the fixture's SweepReport.
func (f *fixture) setReady() {
	f.Helper()
	f.server.PatchStatus(f.T, v1alpha1.SweepReports, "", f.namespace,
		`{"status": {"conditions": [{"type": "Ready", "status": "True", "reason": "OK", "message": "", "lastTransitionTime": "2026-07-01T12:00:00Z"}]}}`)
}

// setDeletedNodes lists Nodes in the fixture's SweepReport as deleted the given time ago.
func (f *fixture) setDeletedNodes(age time.Duration, names ...string) {
	f.Helper()
	var nodes []v1alpha1.DeletedNode
	at := metav1.NewTime(time.Now().Add(-age))
	for _, name := range names {
		nodes = append(nodes, v1alpha1.DeletedNode{Name: name, DeletionTime: at})
	}
	history := v1alpha1.NodeHistory{Drops: []v1alpha1.NodeDrop{{DeletionTime: at, From: int64(len(f.nodes) + len(names)), To: int64(len(f.nodes))}}}
	patch, err := json.Marshal(map[string]any{"status": map[string]any{"deletedNodes": nodes, "nodeHistory": history}})
	if err != nil {
		f.Fatal(err)
	}
	f.server.PatchStatus(f.T, v1alpha1.SweepReports, "", f.namespace, string(patch))
}

// variableText maps placeholders to the patterns that they replace.
var variableText = map[string]*regexp.Regexp{
	"TIME":  regexp.MustCompile(`\d{4}-\d\d-\d\dT[0-9:.]+Z|\d{8}T\d{6}Z|\d\d:\d\d:\d\d \S+\b`),
	"=FILE": regexp.MustCompile(`=/\S+`),
	"UID":   regexp.MustCompile(`[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}`),
	"GROUP": regexp.MustCompile(`group-\d+\.example\.com`),
}

// normalize replaces the parts of the output that differ between runs:
//   - Each match of a pattern in variableText becomes that pattern's placeholder.
//   - The names of the fixture's Nodes become n0 and n1.
//   - The fixture's namespace becomes NAMESPACE.
func (f *fixture) normalize(text string) string {
	for replacement, pattern := range variableText {
		text = pattern.ReplaceAllString(text, replacement)
	}
	for i, name := range f.nodes {
		text = regexp.MustCompile(name+`\b`).ReplaceAllString(text, fmt.Sprintf("n%d", i))
	}
	return strings.ReplaceAll(text, f.namespace, "NAMESPACE")
}

// forbiddenFault returns a fault that looks like an RBAC denial.
func forbiddenFault(verb, resource string) *apiserver.Fault {
	return apiserver.StatusFault(http.StatusForbidden, metav1.StatusReasonForbidden,
		fmt.Sprintf(`%s is forbidden: User "jane" cannot %s resource %[1]q in API group "" at the cluster scope`, resource, verb))
}
