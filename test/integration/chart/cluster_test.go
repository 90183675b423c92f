package chart

import (
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/client-go/rest"
	"sigs.k8s.io/yaml"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/deploy"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/test/framework/apiserver"
	"github.com/unstale/unstale/test/integration/presets"
)

// basePresets are the presets for tests that do not depend on a particular one.
var basePresets = []string{"nri-plugins", "nfd", "kubernetes"}

// strictPolicies enables the policies that protect existing Nodes, which are off by default before Kubernetes 1.37.
const strictPolicies = "\nadmissionPolicies: {protectExistingNodes: Always}\n"

// testValues returns chart values in Enforce mode, with node recovery, the given presets, and a custom target that uses
// every kind of path. extra is appended to the YAML, directly after that target.
func testValues(presets []string, extra string) string {
	return fmt.Sprintf(`
config:
  mode: Enforce
  gracePeriod: 1s
  sweepInterval: 2s
  maxRemovals: 3
  presets: [%s]
  nodeRecovery:
    taint: {after: 1s, confirm: Label}
    prune: {after: 2s, minReadyEtcdMembers: 0, maxUnhealthy: 100%%, interval: 1s}
  entries:
  - name: widgets
    resource: {group: chart.test, version: v1, resource: widgets}
    paths:
    - {path: status.nodes}
    - {path: status.failed, nodeField: name}
    - {path: status.names}
    - {path: status.conditions, nodeField: type, pattern: "^Ready-On-(.+)$"}
    - {path: status.placements, nodeField: nodeRef.name}
    trusted: true
%s`, strings.Join(presets, ", "), extra)
}

// cluster is an API server on which the chart is installed.
type cluster struct {
	*apiserver.Server
	objects []*unstructured.Unstructured
	config  *config.Config
}

// installChart renders the chart with values and applies it to server, along with the CRDs of its targets. Sequential
// tests may share a server if they use the same values and run no agents, which sweep all namespaces.
func installChart(t testing.TB, server *apiserver.Server, values string) *cluster {
	t.Helper()
	c := &cluster{Server: server}
	c.objects = renderObjects(t, values, "--kube-version", c.Version(t).String()) // the policies depend on the version
	c.config = parseAgentConfig(t, c.objects)
	for _, preset := range c.config.Presets {
		presets.Install(t, c.Server, preset)
	}
	crds := []string{deploy.SweepReportCRD}
	for _, target := range c.customTargets() {
		if r := target.Resource; r.Group != "" {
			crds = append(crds, apiserver.CRD{Group: r.Group, Plural: r.Resource, Kind: kindOf(r.Resource),
				Versions: []string{r.Version}}.YAML())
		}
	}
	c.Install(t, strings.Join(slices.Compact(crds), "\n---\n"))
	for _, name := range []string{"unstale", "kube-node-lease", "trivy-system", "rook-ceph"} {
		c.Apply(t, "", "apiVersion: v1\nkind: Namespace\nmetadata: {name: "+name+"}\n")
	}
	for _, obj := range c.objects {
		if _, hook := obj.GetAnnotations()["helm.sh/hook"]; hook {
			continue
		}
		text, err := yaml.Marshal(obj.Object)
		if err != nil {
			t.Fatal(err)
		}
		c.Apply(t, "unstale", string(text))
	}
	return c
}

// kindOf returns the kind of a test resource, such as Widget for widgets.
func kindOf(plural string) string {
	return strings.ToUpper(plural[:1]) + strings.TrimSuffix(plural[1:], "s")
}

// customTargets returns the targets that do not come from a preset.
func (c *cluster) customTargets() []status.Target {
	fromPreset := map[string]bool{}
	for _, preset := range config.Presets() {
		for _, target := range (&config.Config{Entries: preset.Entries, Objects: preset.Objects}).StatusTargets() {
			fromPreset[target.Name] = true
		}
	}
	return slices.DeleteFunc(c.config.StatusTargets(), func(t status.Target) bool { return fromPreset[t.Name] })
}

// serviceAccountConfig returns a client config for one of the chart's service accounts. The token is bound to a new pod
// on node. If node is empty, the token is unbound.
func (c *cluster) serviceAccountConfig(t testing.TB, account, node string) *rest.Config {
	t.Helper()
	if node == "" {
		return c.Token(t, "unstale", account, nil)
	}
	return c.Token(t, "unstale", account, c.Apply(t, "unstale", fmt.Sprintf(`
apiVersion: v1
kind: Pod
metadata:
  name: %s
  labels: {app.kubernetes.io/name: unstale, app.kubernetes.io/instance: unstale}
spec:
  serviceAccountName: %s
  nodeName: %s
  hostNetwork: true
  containers: [{name: unstale, image: none}]
`, apiserver.Unique(account), account, node))[0])
}

// dryRunRequest is an API request that is sent with dryRun=All, so it never changes the cluster.
type dryRunRequest struct{ method, path, body string }

// send sends the request, and returns the status code and body. A PATCH is a JSON Patch if its body is an array, and a
// merge patch otherwise.
func (r dryRunRequest) send(t testing.TB, cfg *rest.Config) (int, string) {
	t.Helper()
	client, err := rest.HTTPClientFor(cfg)
	if err != nil {
		t.Fatal(err)
	}
	req, err := http.NewRequestWithContext(t.Context(), r.method, cfg.Host+r.path+"?dryRun=All",
		strings.NewReader(r.body))
	if err != nil {
		t.Fatal(err)
	}
	switch {
	case strings.HasPrefix(r.body, "["):
		req.Header.Set("Content-Type", "application/json-patch+json")
	case r.method == http.MethodPatch:
		req.Header.Set("Content-Type", "application/merge-patch+json")
	default:
		req.Header.Set("Content-Type", "application/json")
	}
	resp, err := client.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	return resp.StatusCode, string(text)
}

// waitForResponse repeats the request until the response has wantCode and contains wantText. RBAC rules and admission
// policies take effect asynchronously.
func (r dryRunRequest) waitForResponse(t testing.TB, cfg *rest.Config, wantCode int, wantText string) {
	t.Helper()
	apiserver.Eventually(t, fmt.Sprintf("%s %s to return %d with %q", r.method, r.path, wantCode, wantText),
		func() error {
			if got, text := r.send(t, cfg); got != wantCode || !strings.Contains(text, wantText) {
				return fmt.Errorf("%d: %s", got, text)
			}
			return nil
		})
}
