//go:build linux && advice

package advice

import (
	"os/exec"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"github.com/unstale/unstale/diagnosis/stuck"
	"github.com/unstale/unstale/test/framework"
)

// followSelectorStep does what why says about a workload that selects a missing hostname, and no more. A Deployment replaces its
// Pending pod by itself, and a StatefulSet does not.
func followSelectorStep(t *testing.T, c *cluster, kind string) {
	name := strings.ToLower(kind)
	s := &scenario{cluster: c, node: "lost-" + name, namespace: name}
	s.addNode(t, "ready-"+name, s.namespace, "")
	selectHostname := func(hostname string) {
		workload := s.Apply(t, s.namespace, `{apiVersion: apps/v1, kind: `+kind+`, metadata: {name: app}, spec: {selector: {matchLabels: {app: app}},
			template: {metadata: {labels: {app: app}}, spec: {nodeSelector: {kubernetes.io/hostname: `+hostname+`}, containers: [{name: c, image: none}]}}}}`)[0]
		s.waitForController(t, workload)
	}
	isPinned := func() bool {
		return slices.ContainsFunc(s.pods(), func(p *corev1.Pod) bool { return p.Spec.NodeSelector[corev1.LabelHostname] == s.node })
	}
	s.addNamespace(t)
	selectHostname(s.node)
	waitFor(t, "the pod", isPinned)

	step := s.why(t, false)
	framework.Equal(t, step.Action, stuck.ChangeSelector)
	selectHostname("ready-" + name)
	if kind == "StatefulSet" && strings.Contains(step.Instruction, "delete that pod") {
		_, err := s.run(exec.Command("kubectl", "delete", "pod", "app-0", "--wait=false", "--ignore-not-found", "--namespace="+s.namespace), nil)
		must(t, err)
	}
	waitFor(t, "the pod to be replaced", func() bool { return !isPinned() })
	framework.Equal(t, s.why(t, false).Action, "")
}
