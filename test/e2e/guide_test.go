//go:build linux && e2e

package e2e

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

const (
	installationGuide    = "docs/getting-started/installation.md"
	undoGuide            = "docs/tasks/undo-removals.md"
	uninstallGuide       = "docs/tasks/uninstall.md"
	troubleshootingGuide = "docs/troubleshooting/cleanup.md"
	operationsGuide      = "docs/tasks/operate.md"
)

// reader follows the documentation in a directory of its own, and answers yes to every question.
type reader struct {
	*testing.T
	*cluster
	dir string
}

// blocks returns the code blocks under a heading.
func (r *reader) blocks(file, heading string) []framework.CodeBlock {
	r.Helper()
	_, section, found := strings.Cut(framework.ReadFile(r, file), "# "+heading+"\n")
	if !found {
		r.Fatalf("%s has no section %q", file, heading)
	}
	section, _, _ = strings.Cut(section, "\n## ")
	_, blocks := framework.SplitMarkdown(section)
	return blocks
}

// try runs a script on a terminal, and returns its output.
func (r *reader) try(script string) (string, error) {
	logStep("$ %s", strings.ReplaceAll(strings.TrimSpace(script), "\n", "\n        $ "))
	cmd := exec.Command("script", "--quiet", "--return", "--command", "set -e\n"+script, os.DevNull)
	cmd.Dir, cmd.Stdin = r.dir, strings.NewReader("y\n")
	cmd.Env = append(os.Environ(), "KUBECONFIG="+r.Kubeconfig, "SHELL=/bin/sh", "NO_COLOR=1")
	out, err := cmd.CombinedOutput()
	text := strings.ReplaceAll(string(out), "\r\n", "\n")
	fmt.Print(regexp.MustCompile(`(?m)^.*\r\x1b\[K`).ReplaceAllString(text, "")) // without the status lines
	return text, err
}

func (r *reader) run(script string) string {
	r.Helper()
	out, err := r.try(script)
	if err != nil {
		r.Fatal(err)
	}
	return out
}

// editValues replaces text in values.yaml.
func (r *reader) editValues(old, replacement string) {
	r.Helper()
	file := filepath.Join(r.dir, "values.yaml")
	text := framework.ReadFile(r, file)
	if !strings.Contains(text, old) {
		r.Fatalf("values.yaml lacks %q:\n%s", old, text)
	}
	if err := os.WriteFile(file, []byte(strings.Replace(text, old, replacement, 1)), 0o600); err != nil {
		r.Fatal(err)
	}
}

// waitForMode waits until the SweepReport shows the target widgets in the given mode.
func (r *reader) waitForMode(mode v1alpha1.Mode) {
	r.Helper()
	r.run(`kubectl wait --for=jsonpath='{.status.targets[?(@.name=="widgets")].mode}'=` + string(mode) + " sweepreport/unstale --timeout=5m")
}

// TestInstallationGuide runs the documented commands for the DaemonSet as they are printed, with a custom target and a
// dead node. It leaves out only those that build the CLI and the image.
func TestInstallationGuide(t *testing.T) {
	c := useCluster(t)
	r := &reader{T: t, cluster: c, dir: t.TempDir()}
	runCommand(t, exec.Command("cp", "-R", "--parents", "deploy/chart", r.dir))
	uninstall, deleteHistory := r.blocks(uninstallGuide, "Uninstall")[0].Text, r.blocks(uninstallGuide, "Delete the history")[0].Text
	c.installed = false // the next test reinstalls the chart
	r.run(uninstall + deleteHistory)

	widgets := schema.GroupVersionResource{Group: "example.com", Version: "v1", Resource: "widgets"}
	c.Install(t, apiserver.CRD{Group: widgets.Group, Plural: widgets.Resource, Kind: "Widget"}.YAML())
	c.Apply(t, "default", `{apiVersion: example.com/v1, kind: Widget, metadata: {name: a},
  status: {nodes: {node-1: {}, node-2: {}, node-3: {}, backlog: {}}}}`)
	hasKeys := func(extra ...string) error {
		nodes, _, _ := unstructured.NestedMap(c.Get(t, widgets, "default", "a").Object, "status", "nodes")
		if got := slices.Sorted(maps.Keys(nodes)); !slices.Equal(got, append(extra, "node-1", "node-2", "node-3")) {
			return fmt.Errorf("the widget has the keys %v", got)
		}
		return nil
	}
	expect := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}

	// In the first attempt, the image cannot be pulled.
	install, login := r.blocks(installationGuide, "Install"), r.blocks(troubleshootingGuide, "Registry logins")
	expect(os.WriteFile(filepath.Join(r.dir, "values.yaml"), []byte(install[1].Text+login[1].Text), 0o600))
	r.run(install[2].Text + login[0].Text)
	helmInstall, troubleshoot := install[3].Text, r.blocks(troubleshootingGuide, "The installation or upgrade fails")
	r.editValues("REGISTRY", "localhost:1") // nothing listens there
	if _, err := r.try(strings.TrimSpace(helmInstall) + " --timeout 1s"); err == nil {
		t.Fatal("Helm did not wait for the Job")
	}
	waitFor(t, "the troubleshooting page to show the cause", func() error {
		if !strings.Contains(r.run(troubleshoot[1].Text), "ErrImagePull") {
			return errors.New("no Event is about the image")
		}
		return nil
	})

	// The second attempt has an invalid pattern, which must stop the installation with the binary's error.
	r.editValues("localhost:1", "ghcr.io/unstale")
	r.editValues("status.nodes", `status.nodes, pattern: "^(foo"`)
	if out, err := r.try(helmInstall); err == nil || !strings.Contains(out, "entries[0].paths[0].pattern") {
		t.Fatalf("got the error %v, want one about the pattern", err)
	}
	framework.Equal(t, len(c.agentPods(t)), 0)
	if !strings.Contains(r.run(troubleshoot[0].Text), "entries[0].paths[0].pattern") {
		t.Error("the Job's log does not name the pattern")
	}
	r.editValues(`, pattern: "^(foo"`, "")
	notes := r.run(helmInstall)
	commands := regexp.MustCompile(`(?m)^  (kubectl|unstale status) .*`).FindAllString(notes, -1)
	if !strings.Contains(r.run(strings.Join(commands, "\n")), "\nwidgets ") {
		t.Error("the commands in the notes do not show the results")
	}

	review := r.blocks(installationGuide, "Review")[0].Text
	if !strings.Contains(r.run(review), "backlog") {
		t.Error("the plan omits the custom target")
	}
	c.waitForAgents(t)
	pullSecret := c.query("pods", "--namespace", "unstale", "-o=jsonpath={.items[0].spec.imagePullSecrets[0].name}")
	framework.Equal(t, c.query("secret", pullSecret, "--namespace", "unstale", "-o=jsonpath={.type}"), "kubernetes.io/dockerconfigjson")
	framework.Equal(t, c.isLogin(t, c.query("secret", "unstale-gossip", "--namespace", "unstale", "-o=go-template={{.data.token | base64decode}}")), false)
	framework.Equal(t, c.isLogin(t, strings.TrimSpace(runCommand(t, c.kubectlCommand("create", "token", "unstale-gossip", "--namespace", "unstale")))), true)
	dead := c.machines[2]
	dead.powerOff(t)
	dead.waitForUnknown(t)
	waitFor(t, "the agents to miss their peer", func() error {
		if agent, _ := c.reportedAgents(t)[dead.name()].(map[string]any); agent["missing"] != true {
			return fmt.Errorf("the agent has the status %v", agent)
		}
		return nil
	})
	if !strings.Contains(r.run(review), "Agents: 2; missing on node-3") {
		t.Error("status does not name the missing agent")
	}

	// The target is not trusted, so the agents remove only the name that they see as a Node.
	r.editValues("enforce: [] # removes nothing", "enforce: [widgets]")
	notes = r.run(r.blocks(installationGuide, "Enforce")[0].Text)
	c.syncConfigVolumes(t) // saves a minute; the emergency stop below gets no such help
	r.waitForMode(v1alpha1.Enforce)
	c.Apply(t, "", "{apiVersion: v1, kind: Node, metadata: {name: gone}}")
	c.PatchStatus(t, widgets, "default", "a", `{"status": {"nodes": {"gone": {}}}}`)
	c.kubectl(t, "delete", "node", "gone")
	waitFor(t, "the agents to remove the key", func() error { return hasKeys("backlog") })
	r.run(strings.ReplaceAll(r.blocks(troubleshootingGuide, "Entries are kept as UnknownName")[0].Text, "NODE", "backlog"))
	expect(hasKeys())

	// The emergency stop must not need a new pod.
	c.kubectl(t, "cordon", "node-1", "node-2")
	_, err := r.try(r.blocks(operationsGuide, "Stop removals")[0].Text)
	c.kubectl(t, "uncordon", "node-1", "node-2")
	expect(err)
	r.waitForMode(v1alpha1.Report)
	c.syncConfigVolumes(t) // the owner of the widget has stopped, so the other agent need not take its time
	c.waitForConfig(t, "the status to say PAUSED", func() error {
		if out, _ := exec.Command("unstale", "status", "--kubeconfig", c.Kubeconfig).CombinedOutput(); !strings.Contains(string(out), "PAUSED") {
			return fmt.Errorf("got the status:\n%s", out)
		}
		return nil
	})
	list := regexp.MustCompile(`kubectl get removals.*`).FindString(r.run("unstale status"))
	waitFor(t, "the command of status to list the removal", func() error {
		if out := r.run(list); !strings.Contains(out, "gone") {
			return fmt.Errorf("%q printed:\n%s", list, out)
		}
		return nil
	})
	if !strings.Contains(r.run(regexp.MustCompile(`kubectl get removals.*\n.*`).FindString(notes)), "1 to restore") {
		t.Error("the commands in the notes do not show the removal")
	}
	r.run(r.blocks(undoGuide, "Undo the removals of agents")[0].Text)
	expect(hasKeys("gone"))

	// The log has the same record.
	c.PatchStatus(t, widgets, "default", "a", `{"status": {"nodes": {"gone": null}}}`)
	r.run(r.blocks(undoGuide, "Restore from a log")[0].Text)
	expect(hasKeys("gone"))

	// One dead node of three must not stall the upgrade to a new version.
	upgrade := r.blocks(operationsGuide, "Upgrade unstale")
	oldPods := c.agentPods(t)
	waitForReplacement := func() {
		waitFor(t, "the agents of the live nodes to be replaced", func() error {
			for _, m := range c.machines[:2] {
				if pod := c.agentPods(t)[m.name()]; pod == nil || !isReady(pod) || pod.GetUID() == oldPods[m.name()].GetUID() {
					return fmt.Errorf("%s has no new, ready agent", m.name())
				}
			}
			return nil
		})
		oldPods = c.agentPods(t)
	}
	r.editValues("image:\n", "image:\n  tag: next\n")
	r.run(upgrade[0].Text)
	waitForReplacement()
	waitFor(t, "the check to show the rollout, and that the upgrade has kept the pause", func() error {
		if out, err := r.try(upgrade[1].Text); err != nil || !strings.Contains(out, "UP-TO-DATE") || !strings.Contains(out, "PAUSED") {
			return fmt.Errorf("got the error %w, and the output:\n%s", err, out)
		}
		return nil
	})

	// The next upgrade resumes removals, so the restored key needs protection. It enables node recovery too, which leaves the first
	// DaemonSet with only two nodes, so that the dead one does stall its rollout.
	r.run("kubectl annotate widget a unstale.dev/keep=true")
	r.editValues("config:\n", "config:\n  paused: false\n  nodeRecovery: {confirm: Label, taint: {after: 5s}}\n")
	r.editValues("enforce: [widgets]", "enforce: [widgets, nodeRecovery]")
	c.kubectl(t, "label", "node", dead.name(), config.RemovableLabel+"=true")
	defer c.kubectl(t, "label", "node", dead.name(), config.RemovableLabel+"-")
	r.run(upgrade[0].Text)
	const remedy = "updateStrategy.rollingUpdate.maxUnavailable=2"
	c.waitForConfig(t, "the status to name the remedy", func() error {
		if out, _ := exec.Command("unstale", "status", "--kubeconfig", c.Kubeconfig).CombinedOutput(); !strings.Contains(string(out), remedy) {
			return fmt.Errorf("got the status:\n%s", out)
		}
		return nil
	})
	if !strings.Contains(upgrade[2].Text, remedy) {
		t.Errorf("the guide's command lacks %s", remedy)
	}
	r.run(upgrade[2].Text)
	waitForReplacement()
	r.waitForMode(v1alpha1.Enforce)

	// The uninstallation must remove the taint from the Node, which is still dead, and the stopping pruner must not add it again.
	waitFor(t, "the pruner to taint the dead Node", func() error {
		if len(c.unstaleTaints(t, dead.name())) == 0 {
			return errors.New("the Node has no taint of unstale")
		}
		return nil
	})
	r.run(uninstall)
	framework.Equal(t, c.Exists(t, apiserver.Namespaces, "", "unstale"), false)
	for _, m := range c.machines {
		if taints := c.unstaleTaints(t, m.name()); len(taints) > 0 {
			t.Errorf("%s still has the taints %v", m.name(), taints)
		}
	}
	expect(hasKeys("gone"))

	// The history has outlived the agents and their ConfigMap.
	c.PatchStatus(t, widgets, "default", "a", `{"status": {"nodes": {"gone": null}}}`)
	if out, _ := r.try(r.blocks(uninstallGuide, "Undo removals afterward")[0].Text); !strings.Contains(out, "1 restored, 0 unchanged, 1 not restored") {
		t.Error("undo must restore the key, and cannot undo the taint")
	}
	expect(hasKeys("gone"))

	r.uninstallWithoutRelease(uninstall)
	r.run(deleteHistory)
}

// isLogin reports whether the API server accepts a token.
func (c *cluster) isLogin(t testing.TB, token string) bool {
	t.Helper()
	if token == "" {
		t.Fatal("there is no token")
	}
	review := c.kubectlCommand("create", "--filename=-", "--output=jsonpath={.status.authenticated}")
	review.Stdin = strings.NewReader(fmt.Sprintf(`{"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": {"token": %q}}`, token))
	return runCommand(t, review) == "true"
}

// uninstallWithoutRelease loses Helm's record of a release, and follows the guide. It then installs the same objects from another
// namespace, which Helm refuses if one of them is left. uninstall holds the guide's commands for an intact release.
func (r *reader) uninstallWithoutRelease(uninstall string) {
	// The preset kured adds a Role in kube-system. No Node matches the selector, so there are no pods to wait for.
	const install = "helm install unstale deploy/chart/unstale --values values.yaml --no-hooks --create-namespace " +
		"--set 'config.presets={kured}' --set nodeSelector.pool=none --namespace "
	r.run(install + "unstale\nkubectl delete namespace unstale")

	deleted := r.run(r.blocks(uninstallGuide, "Without a Helm release")[0].Text)
	if strings.LastIndex(deleted, "rbac.authorization.k8s.io") > strings.Index(deleted, "admissionregistration.k8s.io") {
		r.Error("a permission has outlived an admission policy")
	}
	_, otherCommands, _ := strings.Cut(uninstall, "\n")
	r.run(otherCommands)
	r.run(install + "default\nhelm uninstall unstale --namespace default")
}

// TestStopWithoutHelm verifies that the documented command deletes the role bindings of a release that has another name, such as
// the one that Flux chooses. It uses an API server of its own, because the shared cluster's agents would lose their bindings too.
func TestStopWithoutHelm(t *testing.T) {
	runCommand(t, exec.Command("ip", "link", "set", "lo", "up")) // in case no test has started the shared cluster
	r := &reader{T: t, cluster: &cluster{Server: apiserver.Start(t)}, dir: t.TempDir()}
	if err := os.WriteFile(filepath.Join(r.dir, "values.yaml"), []byte(values), 0o600); err != nil {
		t.Fatal(err)
	}
	// The bindings are found by their subjects, because the labels are what this test checks.
	bindings := func() []string {
		const columns = "--output=custom-columns=KIND:.kind,NAME:.metadata.name,SUBJECTS:.subjects[*].namespace"
		return regexp.MustCompile(`(?m)^.*\bunstale$`).FindAllString(r.kubectl(t, "get", "clusterrolebindings,rolebindings", "-A", columns), -1)
	}

	r.run(`helm install unstale-unstale "$UNSTALE_CHART" --namespace unstale --create-namespace --values values.yaml --no-hooks`)
	if len(bindings()) == 0 {
		t.Fatal("the release has no bindings")
	}
	r.run(r.blocks(operationsGuide, "Stop without Helm")[1].Text)
	if left := bindings(); len(left) > 0 {
		t.Errorf("these bindings are left:\n%s", strings.Join(left, "\n"))
	}
}

// TestKeyRotationGuide runs the documented commands, and checks the Secret after each step. Package gossip tests the rotation itself.
func TestKeyRotationGuide(t *testing.T) {
	c := useCluster(t)
	r := &reader{T: t, cluster: c, dir: t.TempDir()}
	defer c.kubectl(t, "delete", "secret", "--namespace", "unstale", "my-gossip")
	script := `save() { kubectl --namespace unstale get secret $1 -o "go-template={{index .data \"$2\" | base64decode}}" >$3; }
save unstale-gossip token default
`
	for i, step := range r.blocks(operationsGuide, "Rotate the gossip key") {
		script += fmt.Sprintf("%s\nsave my-gossip gossip.key step-%d\n", step.Text, i+1)
	}
	r.run(script)

	keys := func(name string) []string {
		return regexp.MustCompile(`(?m)^[^#\s]\S*`).FindAllString(framework.ReadFile(t, filepath.Join(r.dir, name)), -1) // without comments
	}
	old, replacement := keys("default")[0], keys("step-3")[0]
	framework.Equal(t, old == replacement, false)
	framework.Equal(t, [][]string{keys("step-1"), keys("step-2"), keys("step-3")}, [][]string{{old, replacement}, {replacement, old}, {replacement}})
}

// TestReplacingStolenKey runs the documented commands as they are printed. They must replace all agents and the pruner with
// pods that have only the new key, and revoke the old one as a login.
func TestReplacingStolenKey(t *testing.T) {
	c := useCluster(t)
	r := &reader{T: t, cluster: c, dir: t.TempDir()}
	runCommand(t, exec.Command("cp", "-R", "--parents", "deploy/chart", r.dir))
	steps := r.blocks(operationsGuide, "Replace a stolen gossip key")
	if err := os.WriteFile(filepath.Join(r.dir, "values.yaml"), []byte(values+steps[1].Text), 0o600); err != nil {
		t.Fatal(err)
	}
	oldPods := c.agentPods(t)
	for _, m := range c.machines {
		m.agentSince = apiNow() // makes waitForAgents ignore the old agent
	}

	// A rollout back to the default key would split the agents during the next test, so that test installs the chart again.
	c.installed = false
	defer c.kubectl(t, "delete", "daemonset", "--namespace", "unstale", "--all", "--cascade=foreground")
	r.run(steps[0].Text + steps[2].Text)
	for node, pod := range c.agentPods(t) {
		if pod.GetUID() == oldPods[node].GetUID() {
			t.Errorf("the old pod on %s is not terminating", node)
		}
	}

	c.waitForAgents(t)
	c.waitForMemberCount(t, len(c.machines))
	c.waitForReadyReport(t)
	secrets := c.query("pods", "--namespace", "unstale", "-o=jsonpath={.items[*].spec.volumes[*].secret.secretName}")
	framework.Equal(t, secrets, "new-gossip new-gossip new-gossip")
	framework.Equal(t, strings.Contains(c.query("secrets", "--namespace", "unstale", "-o=name"), "unstale-gossip"), false)
}
