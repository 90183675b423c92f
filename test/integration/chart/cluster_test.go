//go:build chart

package chart

import (
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/rest"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/deploy"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/test/framework/apiserver"
	"github.com/unstale/unstale/test/integration/presets"
)

// basePresets are the presets for tests that do not depend on a particular one.
var basePresets = []string{"nri-plugins", "nfd", "kubernetes"}

// testValues returns chart values with node recovery, the given presets, and a custom target that uses every kind of path.
// extra is appended to the YAML, directly after that target. All of them are enforced.
func testValues(presets []string, extra string) string {
	return fmt.Sprintf(`
config:
  enforce: ['*', nodeRecovery]
  gracePeriod: 1s
  sweepInterval: 2s
  maxRemovals: 1
  presets: [%s]
  nodeRecovery:
    confirm: Label
    taint: {after: 1s}
    prune: {after: 2s, minReadyEtcdMembers: 0}
    maxUnhealthy: 100%%
  entries:
  - name: widgets
    resource: {group: chart.test, version: v1, resource: widgets}
    paths:
    - {path: status.nodes}
    - {path: status.failed, nodeField: name}
    - {path: status.names}
    - {path: status.conditions, nodeField: type, pattern: "^Ready-On-(.+)$"}
    - {path: status.placements, nodeField: nodeRef.name}
    - {path: status.sync.nodes}
    trusted: true
%s`, strings.Join(presets, ", "), extra)
}

// cluster is an API server on which the chart is installed.
type cluster struct {
	*apiserver.Server
	objects []*unstructured.Unstructured
	config  *config.Config
}

// installChart renders the chart with the given values. It applies the result and the CRDs of the targets to the
// server. Sequential tests may share a server if they use the same values and run no agents. Agents would sweep the
// namespaces of the other tests too.
func installChart(t testing.TB, server *apiserver.Server, values string) *cluster {
	t.Helper()
	c := &cluster{Server: server}
	c.objects = renderObjects(t, values, "--kube-version", c.Version(t).String())
	c.config = parseAgentConfig(t, c.objects)

	c.installCRDs(t)
	createNamespaces(t, server, "unstale", "kube-node-lease", "trivy-system", "rook-ceph", "here", "elsewhere")
	for _, obj := range c.objects {
		if isHook(obj) {
			continue // hooks are not part of an installed release
		}
		c.Apply(t, "unstale", toYAML(t, obj.Object))
	}
	return c
}

// installCRDs creates the CRDs of unstale, of the configured presets, and of the custom targets.
func (c *cluster) installCRDs(t testing.TB) {
	t.Helper()
	for _, preset := range c.config.Presets {
		presets.Install(t, c.Server, preset)
	}
	crds := []string{deploy.SweepReportCRD, deploy.RemovalCRD}
	for _, target := range c.customTargets() {
		gvr := target.Resource
		if gvr.Group != "chart.test" {
			continue // a built-in resource
		}
		crd := apiserver.CRD{Group: gvr.Group, Plural: gvr.Resource, Kind: kindOf(gvr.Resource)}
		crd.ClusterScoped = strings.HasPrefix(gvr.Resource, "cluster")
		crds = append(crds, crd.YAML())
	}
	crds = slices.Compact(crds) // consecutive targets may share a resource
	c.Install(t, strings.Join(crds, "\n---\n"))
}

func createNamespaces(t testing.TB, server *apiserver.Server, names ...string) {
	t.Helper()
	for _, name := range names {
		server.Apply(t, "", "apiVersion: v1\nkind: Namespace\nmetadata: {name: "+name+"}\n")
	}
}

// kindOf returns the kind of a test resource, such as Widget for widgets.
func kindOf(plural string) string {
	return strings.ToUpper(plural[:1]) + strings.TrimSuffix(plural[1:], "s")
}

// customTargets returns the targets that do not come from a preset.
func (c *cluster) customTargets() []status.Target {
	fromPreset := map[string]bool{}
	for _, preset := range config.Presets() {
		presetConfig := &config.Config{Entries: preset.Entries, Objects: preset.Objects}
		for _, target := range presetConfig.StatusTargets() {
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
	manifest := fmt.Sprintf(`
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
`, apiserver.Unique(account), account, node)
	pod := c.Apply(t, "unstale", manifest)[0]
	return c.Token(t, "unstale", account, pod)
}

// dryRunRequest is an API request that is sent with dryRun=All, so it never changes the cluster.
type dryRunRequest struct{ method, path, body string }

func getRequest(path string) dryRunRequest { return dryRunRequest{method: http.MethodGet, path: path} }

func patchRequest(path, patch string) dryRunRequest {
	return dryRunRequest{method: http.MethodPatch, path: path, body: patch}
}

// deleteRequest returns a DELETE request. options becomes the request body, and is either empty or a result of
// deleteOptions.
func deleteRequest(path, options string) dryRunRequest {
	return dryRunRequest{method: http.MethodDelete, path: path, body: options}
}

// deleteWithUID returns a DELETE request with a UID precondition, as unstale sends it.
func deleteWithUID(path string, uid types.UID) dryRunRequest {
	return deleteRequest(path, deleteOptions(`"uid":%q`, uid))
}

// send sends the request, and returns the status code and body. A PATCH is a JSON Patch if its body is an array, and a
// merge patch otherwise.
func (r dryRunRequest) send(t testing.TB, cfg *rest.Config) (int, string) {
	t.Helper()
	client, err := rest.HTTPClientFor(cfg)
	if err != nil {
		t.Fatal(err)
	}
	url := cfg.Host + r.path + "?dryRun=All"
	req, err := http.NewRequestWithContext(t.Context(), r.method, url, strings.NewReader(r.body))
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
	description := fmt.Sprintf("%s %s to return %d with %q", r.method, r.path, wantCode, wantText)
	apiserver.Eventually(t, description, func() error {
		code, text := r.send(t, cfg)
		if code != wantCode || !strings.Contains(text, wantText) {
			return fmt.Errorf("%d: %s", code, text)
		}
		return nil
	})
}

// waitUntilAllowed repeats the request until it succeeds.
func (r dryRunRequest) waitUntilAllowed(t testing.TB, cfg *rest.Config) {
	t.Helper()
	r.waitForResponse(t, cfg, http.StatusOK, "")
}

// waitUntilForbidden repeats the request until it fails with 403 Forbidden and a message that contains wantText.
func (r dryRunRequest) waitUntilForbidden(t testing.TB, cfg *rest.Config, wantText string) {
	t.Helper()
	r.waitForResponse(t, cfg, http.StatusForbidden, wantText)
}
