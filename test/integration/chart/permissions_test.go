//go:build chart

package chart

import (
	"fmt"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	admissionv1 "k8s.io/api/admissionregistration/v1"
	authorizationv1 "k8s.io/api/authorization/v1"
	rbacv1 "k8s.io/api/rbac/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/client-go/dynamic"

	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
	"github.com/unstale/unstale/test/integration/presets"
)

const permissionsHeader = `# What the token of an agent may do, beyond what every ServiceAccount may, according to the API server's RBAC authorizer.
# Admission policies restrict the writes further. Root on any node has this token, so review each new line.
# Each section has the changes from the one before it.
`

// TestTokenPermissions lists the agents' permissions under the default values, and as more is enforced. It does so for a plain
// cluster, and for one that runs the product of every preset. A pause must bring back the permissions of the default values.
func TestTokenPermissions(t *testing.T) {
	t.Parallel()
	s := apiserver.Start(t)
	createNamespaces(t, s, "unstale", "kube-node-lease", "trivy-system", "rook-ceph")
	const install = "helm upgrade --install unstale CHART --namespace unstale --reset-values"

	golden, previous := permissionsHeader, permissions{}
	record := func(title string) {
		current := tokenPermissions(t, s, "unstale")
		golden += "\n## " + title + "\n"
		for _, p := range slices.Sorted(maps.Keys(current)) {
			if !previous[p] {
				golden += "+ " + p + "\n"
			}
		}
		for _, p := range slices.Sorted(maps.Keys(previous)) {
			if !current[p] {
				golden += "- " + p + "\n"
			}
		}
		previous = current
	}
	const enforceAll = `helm upgrade unstale CHART --namespace unstale --reset-then-reuse-values --set-json 'config.enforce=["*"]'`

	runHelmScript(t, s, install)
	record("Default values, in a plain cluster")
	runHelmScript(t, s, enforceAll+" --set-json 'config.presets=[]'")
	record(`With enforce: ["*"], in a plain cluster`)

	for _, preset := range presets.Names() {
		presets.Install(t, s, preset)
	}
	notes := runHelmScript(t, s, install)
	record("Default values, with the CRDs of all presets")
	defaults := previous
	runHelmScript(t, s, findHelmCommand(t, notes, "config.enforce"))
	record("After the printed command that enforces one preset")
	notes = runHelmScript(t, s, enforceAll)
	record(`With enforce: ["*"] and all detected presets`)
	runHelmScript(t, s, findHelmCommand(t, notes, "paused=true"))
	defaults["removals.unstale.dev: create"] = true // for the last removals before the pause
	framework.Equal(t, tokenPermissions(t, s, "unstale"), defaults)
	framework.AssertGolden(t, "testdata/token-permissions.txt", golden)
}

// runHelmScript runs a Helm command as the notes print it, and returns its output. It skips the hooks, because the server
// cannot run Jobs.
func runHelmScript(t *testing.T, s *apiserver.Server, command string) string {
	t.Helper()
	cmd := exec.Command("sh", "-c", strings.NewReplacer("helm ", `"$HELM" `, "CHART", `"$CHART"`).Replace(command)+" --no-hooks")
	cmd.Env = append(os.Environ(), "HELM="+Helm(t), "CHART="+chartDir(t), "KUBECONFIG="+s.Kubeconfig)
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v: %s", command, err, out)
	}
	return string(out)
}

// findHelmCommand returns the first Helm command in the notes that contains text.
func findHelmCommand(t *testing.T, notes, text string) string {
	t.Helper()
	for _, command := range regexp.MustCompile(`helm upgrade (.*\\\n)*.*`).FindAllString(notes, -1) {
		if strings.Contains(command, text) {
			return command
		}
	}
	t.Fatalf("no command has %q in the notes:\n%s", text, notes)
	return ""
}

// findCLIArgs returns the arguments of the given unstale command in the notes.
func findCLIArgs(t *testing.T, notes, command string) []string {
	t.Helper()
	found := regexp.MustCompile(`unstale ` + command + `[^"\n]*`).FindString(notes)
	if found == "" {
		t.Fatalf("the notes do not suggest unstale %s:\n%s", command, notes)
	}
	return strings.Fields(found)[1:]
}

// tokenPermissions returns what one of the chart's ServiceAccounts may do, and one without any role may not.
func tokenPermissions(t *testing.T, s *apiserver.Server, account string) permissions {
	t.Helper()
	waitForRBAC(t, s)
	namespaces, err := s.Dynamic().Resource(apiserver.Namespaces).List(t.Context(), metav1.ListOptions{})
	if err != nil {
		t.Fatal(err)
	}

	agent, nobody := "system:serviceaccount:unstale:"+account, "system:serviceaccount:unstale:nobody"
	granted := permissions{}
	everywhere := reviewRules(t, s, agent, "nonexistent", "")
	maps.Copy(granted, everywhere)
	for p := range reviewRules(t, s, nobody, "nonexistent", "") {
		delete(granted, p)
	}
	for i := range namespaces.Items {
		name := namespaces.Items[i].GetName()
		for p := range reviewRules(t, s, agent, name, name) {
			if !everywhere[strings.TrimSuffix(p, " in "+name)] {
				granted[p] = true
			}
		}
	}
	return granted
}

// reviewRules asks the API server what a user may do in a namespace. The permissions name the namespace shown.
func reviewRules(t *testing.T, s *apiserver.Server, user, namespace, shown string) permissions {
	t.Helper()
	request := &unstructured.Unstructured{Object: map[string]any{
		"apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectRulesReview", "spec": map[string]any{"namespace": namespace},
	}}
	reviews := dynamic.NewForConfigOrDie(s.As(user)).Resource(authorizationv1.SchemeGroupVersion.WithResource("selfsubjectrulesreviews"))
	response, err := reviews.Create(t.Context(), request, metav1.CreateOptions{})
	if err != nil {
		t.Fatal(err)
	}
	review := convert[authorizationv1.SelfSubjectRulesReview](t, response).Status
	granted := permissions{}
	for _, r := range review.ResourceRules {
		granted.add(shown, rbacv1.PolicyRule{Verbs: r.Verbs, APIGroups: r.APIGroups, Resources: r.Resources, ResourceNames: r.ResourceNames})
	}
	for _, r := range review.NonResourceRules {
		granted.add(shown, rbacv1.PolicyRule{Verbs: r.Verbs, APIGroups: []string{""}, Resources: r.NonResourceURLs})
	}
	return granted
}

// waitForRBAC returns once the authorizer has seen all earlier changes. It watches each of the four kinds in order, so it
// suffices to wait for one new object of each kind.
func waitForRBAC(t *testing.T, s *apiserver.Server) {
	t.Helper()
	user := apiserver.Unique("marker")
	for kind, resource := range map[string]string{"Role": "secrets", "ClusterRole": "configmaps"} {
		s.Apply(t, "default", fmt.Sprintf(`
{apiVersion: rbac.authorization.k8s.io/v1, kind: %[1]s, metadata: {name: %[2]s}, rules: [{apiGroups: [""], resources: [%[3]s], verbs: [list]}]}
---
{apiVersion: rbac.authorization.k8s.io/v1, kind: %[1]sBinding, metadata: {name: %[2]s},
  roleRef: {apiGroup: rbac.authorization.k8s.io, kind: %[1]s, name: %[2]s}, subjects: [{kind: User, name: %[2]s}]}`, kind, user, resource))
		getRequest("/api/v1/namespaces/default/"+resource).waitUntilAllowed(t, s.As(user))
	}
}

// TestPoliciesPrecedePermissions stops an upgrade that enforces everything after the roles, which Helm applies before the
// admission policies. A stolen token must not gain anything in that state.
func TestPoliciesPrecedePermissions(t *testing.T) {
	t.Parallel()
	const values = `
config:
  enforce: [%s]
  presets: [kured, nfd]
  entries: [{name: a, reportOnly: %[2]t, resource: {version: v1, resource: configmaps}, paths: [{path: metadata.labels, pattern: '^a-io/(.+)$'}]}]
  objects: [{name: b, reportOnly: %[2]t, resource: {version: v1, resource: configmaps}, labelSelector: a, nodeName: {name: {}}}]
  nodeRecovery: %[3]s
`
	c := installChart(t, apiserver.Start(t), fmt.Sprintf(values, "", true, "{taint: {after: 1m}}"))
	c.CreateNodes(t, "self", "other")
	c.Apply(t, "here", "{apiVersion: v1, kind: ConfigMap, metadata: {name: a}}")
	c.Apply(t, "", fmt.Sprintf(topologyManifest, `kept, annotations: {unstale.dev/keep: "true"}`))
	c.Apply(t, "kube-system", `{apiVersion: apps/v1, kind: DaemonSet, metadata: {name: kured}, spec: {
  selector: {matchLabels: {a: b}}, template: {metadata: {labels: {a: b}}, spec: {containers: [{name: c, image: none}]}}}}`)
	token := c.serviceAccountConfig(t, "unstale-pruner", "self")

	enforced := renderObjects(t, fmt.Sprintf(values, "'*', nodeRecovery", false, "{taint: {after: 1m}, prune: {after: 2m}}"), "--show-only", "templates/rbac.yaml")
	for _, obj := range enforced {
		c.Apply(t, "unstale", toYAML(t, obj.Object))
	}
	for _, request := range []dryRunRequest{
		jsonPatchRequest("/apis/apps/v1/namespaces/kube-system/daemonsets/kured", `{"op":"replace","path":"/spec/template/spec/containers/0/image","value":"other"}`),
		deleteRequest(topologiesPath+"/kept", deleteOptions("")),
		patchRequest("/api/v1/namespaces/here/configmaps/a", `{"data":{"a":"b"}}`),
		deleteRequest("/api/v1/namespaces/here/configmaps/a", deleteOptions("")),
		patchRequest("/api/v1/nodes/other", `{"spec":{"unschedulable":true}}`),
		deleteRequest("/api/v1/nodes/other", deleteOptions("")),
	} {
		request.waitUntilForbidden(t, token, deniedByPolicy)
	}
}

// TestEveryWriteHasAPolicy verifies that the chart lets no ServiceAccount change anything unless an admission policy restricts
// that request. The only exceptions are Events, and reviews, which store nothing.
func TestEveryWriteHasAPolicy(t *testing.T) {
	values := "windows: {enabled: true}\nconfig:\n  presets: [" + strings.Join(allPresetNames(), ", ") + "]\n" + allTargetKindsConfig
	objects := renderObjects(t, values+enforceEverything)

	var checked []string
	for _, obj := range objects {
		if !strings.HasSuffix(obj.GetKind(), "RoleBinding") {
			continue
		}
		if isHook(obj) {
			t.Errorf("the %s %s is a hook, so it can exist while the policies do not", obj.GetKind(), obj.GetName())
		}
		binding := convert[rbacv1.RoleBinding](t, obj) // a ClusterRoleBinding has the same fields
		i := slices.IndexFunc(objects, func(role *unstructured.Unstructured) bool {
			return role.GetKind() == binding.RoleRef.Kind && role.GetName() == binding.RoleRef.Name && role.GetNamespace() == binding.Namespace
		})
		if i < 0 {
			t.Fatalf("%s binds a role that is not part of the chart", binding.Name)
		}

		for _, subject := range binding.Subjects {
			user := "system:serviceaccount:" + subject.Namespace + ":" + subject.Name
			restricted := restrictedRequests(t, objects, user)
			for _, rule := range convert[rbacv1.Role](t, objects[i]).Rules {
				rule.Verbs = without(rule.Verbs, "get", "list", "watch")
				rule.Resources = without(rule.Resources, "events", "tokenreviews", "subjectaccessreviews")
				writes := permissions{}
				writes.add("", rule)
				for write := range writes {
					forAllNames := strings.Join(strings.Fields(write)[:2], " ")
					if !restricted[write] && !restricted[forAllNames] {
						t.Errorf("no policy restricts %s in %q", user, write)
					}
					checked = append(checked, forAllNames)
				}
			}
		}
	}
	for _, write := range []string{
		"nodes: patch", "nodes: delete", "removals.unstale.dev: create", "removals.unstale.dev: delete",
		"sweepreports/status.unstale.dev: patch", "widgets/status.example.com: patch", "configmaps: delete",
	} {
		if !slices.Contains(checked, write) {
			t.Errorf("the values do not grant %q, so the test does not cover it", write)
		}
	}
}

// restrictedRequests returns the requests of a user that match a policy which is bound, and can deny them.
func restrictedRequests(t *testing.T, objects []*unstructured.Unstructured, user string) permissions {
	t.Helper()
	denies := map[string]bool{}
	for _, binding := range objectsOfKind[admissionv1.ValidatingAdmissionPolicyBinding](t, objects, "ValidatingAdmissionPolicyBinding") {
		denies[binding.Spec.PolicyName] = slices.Contains(binding.Spec.ValidationActions, admissionv1.Deny)
	}
	verbs := map[admissionv1.OperationType][]string{"CREATE": {"create"}, "UPDATE": {"update", "patch"}, "DELETE": {"delete"}}
	skipsUser := func(condition admissionv1.MatchCondition) bool {
		return !strings.Contains(condition.Expression, `"`+user+`"`)
	}

	restricted := permissions{}
	for _, policy := range objectsOfKind[admissionv1.ValidatingAdmissionPolicy](t, objects, "ValidatingAdmissionPolicy") {
		if !denies[policy.Name] || slices.ContainsFunc(policy.Spec.MatchConditions, skipsUser) {
			continue
		}
		for _, r := range policy.Spec.MatchConstraints.ResourceRules {
			for _, operation := range r.Operations {
				restricted.add("", rbacv1.PolicyRule{Verbs: verbs[operation], APIGroups: r.APIGroups, Resources: r.Resources, ResourceNames: r.ResourceNames})
			}
		}
	}
	return restricted
}

func without(items []string, unwanted ...string) []string {
	return slices.DeleteFunc(items, func(item string) bool { return slices.Contains(unwanted, item) })
}

// TestPoliciesIgnoreEnforce verifies that neither enforce nor paused changes an admission policy.
func TestPoliciesIgnoreEnforce(t *testing.T) {
	render := func(settings string) string {
		values := "config:\n  presets: [" + strings.Join(allPresetNames(), ", ") + "]\n" + allTargetKindsConfig + settings
		return toYAML(t, renderObjects(t, values, "--show-only", "templates/admissionpolicies/*"))
	}
	want := render("")
	for _, settings := range []string{"  enforce: [kured, deep]", enforceEverything, enforceEverything + "  paused: true"} {
		framework.Equal(t, render(settings), want)
	}
}

// TestReportOnlyTarget verifies that a target with reportOnly neither widens the policy of another target of its resource,
// nor narrows that of the pruners.
func TestReportOnlyTarget(t *testing.T) {
	t.Parallel()
	c := installChart(t, apiserver.Start(t), `
config:
  enforce: ['*', nodeRecovery]
  presets: []
  nodeRecovery: {taint: {after: 1m}}
  entries:
  - {name: a, resource: {version: v1, resource: configmaps}, paths: [{path: metadata.labels, pattern: '^a-io/(.+)$'}]}
  - {name: b, resource: {version: v1, resource: configmaps}, paths: [{path: metadata.labels, pattern: '^b-io/(.+)$'}], reportOnly: true}
  - {name: c, resource: {version: v1, resource: nodes}, paths: [{path: metadata.labels, pattern: '^c-io/(.+)$'}], reportOnly: true}
  objects:
  - {name: d, resource: {version: v1, resource: configmaps}, labelSelector: d, nodeName: {name: {}}}
  - {name: e, resource: {version: v1, resource: configmaps}, nodeName: {name: {}}, reportOnly: true}
`)
	nodes := createTestNodes(t, c)
	token := c.serviceAccountConfig(t, "unstale-pruner", nodes.self)
	const path = "/api/v1/namespaces/here/configmaps/a"
	configMap := c.Apply(t, "here", "{apiVersion: v1, kind: ConfigMap, metadata: {name: a, labels: {a-io/x: v, b-io/x: v}}}")[0]

	patchRequest(path, `{"metadata":{"labels":{"b-io/x":null}}}`).waitUntilForbidden(t, token, "only entries that a target selects")
	deleteWithUID(path, configMap.GetUID()).waitUntilForbidden(t, token, "does not match")
	patchRequest(path, `{"metadata":{"labels":{"a-io/x":null}}}`).waitUntilAllowed(t, token)
	jsonPatchRequest("/api/v1/nodes/"+nodes.live, addOutOfServiceTaint).waitUntilForbidden(t, token, "not opted in")
	jsonPatchRequest("/api/v1/nodes/"+nodes.unknown, addOutOfServiceTaint).waitUntilAllowed(t, token)
}

// TestSeveralReleases verifies that each release can write its own SweepReport, and no other.
func TestSeveralReleases(t *testing.T) {
	t.Parallel()
	c := installChart(t, apiserver.Start(t), "")
	c.CreateNodes(t, "self")
	runHelmScript(t, c.Server, "helm install unstale-single CHART --namespace unstale --skip-crds --set kind=Deployment,config.report.name=single")
	runHelmScript(t, c.Server, "helm install unstale-two CHART --namespace unstale --skip-crds --set config.report.name=two")
	write := func(report string) dryRunRequest {
		return patchRequest(strings.TrimSuffix(reportPath, "unstale")+report+"/status", `{"status":{"stale":7}}`)
	}
	for _, report := range []string{"unstale", "two", "single"} { // wait for all policies
		write(report).waitUntilForbidden(t, c.Config(), onlyAgents)
	}

	reports := map[string]string{"unstale": "unstale", "unstale-two": "two", "unstale-single": "single"}
	for account, own := range reports {
		token := c.serviceAccountConfig(t, account, "self")
		write(own).waitUntilAllowed(t, token)
		for _, report := range reports {
			if code, body := write(report).send(t, token); report != own && code != http.StatusForbidden {
				t.Errorf("%s wrote the SweepReport %s: %d %s", account, report, code, body)
			}
		}
	}
}
