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

// usual are the presets of tests that need no others.
var usual = []string{"nri-plugins", "nfd", "kubernetes"}

// strictPolicies enables the policies that protect existing Nodes, which are off by default before Kubernetes 1.37.
const strictPolicies = "\nadmissionPolicies: {protectExistingNodes: Always}\n"

// values are those that a cluster's chart is rendered with: some presets, a target with places of all forms, and more,
// which goes on from there.
func values(presets []string, more string) string {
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
%s`, strings.Join(presets, ", "), more)
}

// A cluster has the chart's objects in force.
type cluster struct {
	*apiserver.Server
	objects []*unstructured.Unstructured
	config  *config.Config
}

// install renders the chart with values and applies it to server, along with the CRDs of its targets. Sequential tests
// may share a server if they use the same values and run no agents, which sweep all namespaces.
func install(t testing.TB, server *apiserver.Server, values string) *cluster {
	t.Helper()
	c := &cluster{Server: server}
	c.objects = objects(t, values, "--kube-version", c.Version(t).String()) // the policies depend on the version
	c.config = configuration(t, c.objects)
	for _, preset := range c.config.Presets {
		presets.Install(t, c.Server, preset)
	}
	crds := []string{deploy.SweepReportCRD}
	for _, target := range c.own() {
		r := target.Resource
		crds = append(crds, apiserver.CRD{Group: r.Group, Plural: r.Resource, Kind: kindOf(r.Resource),
			Versions: []string{r.Version}}.YAML())
	}
	c.Install(t, strings.Join(crds, "\n---\n"))
	for _, name := range []string{"unstale", "kube-node-lease", "trivy-system"} {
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

// kindOf is the kind of one of the tests' own resources: Widget of widgets.
func kindOf(plural string) string {
	return strings.ToUpper(plural[:1]) + strings.TrimSuffix(plural[1:], "s")
}

// own are the targets that are no preset's.
func (c *cluster) own() []status.Target {
	ofPresets := map[string]bool{}
	for _, preset := range config.Presets() {
		for _, target := range (&config.Config{Entries: preset.Entries, Objects: preset.Objects}).StatusTargets() {
			ofPresets[target.Name] = true
		}
	}
	return slices.DeleteFunc(c.config.StatusTargets(), func(t status.Target) bool { return ofPresets[t.Name] })
}

// token is a configuration with the token of a service account of the chart's: that of a pod on the node, or, without a
// node, of nobody.
func (c *cluster) token(t testing.TB, account, node string) *rest.Config {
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

// A try is a request that is made as a dry run, so that it changes nothing whatever comes of it.
type try struct{ method, path, body string }

// send makes the request and returns the status and the message. A PATCH is a JSON Patch where its body begins with [,
// else a merge patch.
func (r try) send(t testing.TB, as *rest.Config) (int, string) {
	t.Helper()
	client, err := rest.HTTPClientFor(as)
	if err != nil {
		t.Fatal(err)
	}
	request, err := http.NewRequestWithContext(t.Context(), r.method, as.Host+r.path+"?dryRun=All",
		strings.NewReader(r.body))
	if err != nil {
		t.Fatal(err)
	}
	switch {
	case strings.HasPrefix(r.body, "["):
		request.Header.Set("Content-Type", "application/json-patch+json")
	case r.method == http.MethodPatch:
		request.Header.Set("Content-Type", "application/merge-patch+json")
	default:
		request.Header.Set("Content-Type", "application/json")
	}
	answer, err := client.Do(request)
	if err != nil {
		t.Fatal(err)
	}
	defer answer.Body.Close()
	text, err := io.ReadAll(answer.Body)
	if err != nil {
		t.Fatal(err)
	}
	return answer.StatusCode, string(text)
}

// expect makes the request until it is answered with the status and the words: the server learns of rights and policies
// a moment after they are there.
func (r try) expect(t testing.TB, as *rest.Config, status int, words string) {
	t.Helper()
	apiserver.Eventually(t, fmt.Sprintf("%s %s to be answered with %d, %q", r.method, r.path, status, words),
		func() error {
			if got, text := r.send(t, as); got != status || !strings.Contains(text, words) {
				return fmt.Errorf("%d: %s", got, text)
			}
			return nil
		})
}
