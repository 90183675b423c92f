//go:build chart

package chart

import (
	"fmt"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/unstale/unstale/test/framework/apiserver"
)

// TestDeletePolicyMatchesLabelSelector verifies that an agent's token can delete exactly the objects that a target
// selects. RBAC alone would let the Rook preset delete the Deployments of OSDs.
func TestDeletePolicyMatchesLabelSelector(t *testing.T) {
	// The chart translates each selector to CEL. These exercise its parser with different operators, irregular spacing,
	// an empty value, and a key that ends in the keyword "in". labels.Parse provides the expected results.
	selectors := []string{
		"app in (rook-ceph-exporter,rook-ceph-crashcollector)",
		"app=rook-ceph-exporter, ! example.com/in",
		"example.com/in,app != rook-ceph-osd",
		"app notin (rook-ceph-osd, ), example.com/in == 7",
		"example.com/in>3,example.com/in < 11",
	}
	labelSets := []labels.Set{
		{},
		{"app": "rook-ceph-osd", "example.com/in": "7"},
		{"app": "rook-ceph-exporter"},
		{"app": "rook-ceph-crashcollector", "example.com/in": "10"},
		{"app": "", "example.com/in": "7"},
		{"example.com/in": "7"},
		{"app": "rook-ceph-exporter", "example.com/in": "4"},
	}

	// Each selector has a target in its own namespace, and all targets share one policy.
	server := apiserver.Start(t)
	var targets strings.Builder
	targets.WriteString("config:\n  enforce: ['*']\n  presets: [kubernetes]\n  objects:\n")
	namespaces := make([]string, len(selectors))
	for i, selector := range selectors {
		namespaces[i] = server.Namespace(t)
		fmt.Fprintf(&targets, `  - name: gears-%d
    resource: {group: chart.test, version: v1, resource: gears}
    namespace: %s
    labelSelector: %q
    nodeName: {name: {}}
`, i, namespaces[i], selector)
	}
	c := installChart(t, server, targets.String())
	c.CreateNodes(t, "self")
	agent := c.serviceAccountConfig(t, "unstale", "self")

	for i, text := range selectors {
		selector, err := labels.Parse(text)
		if err != nil {
			t.Fatal(err)
		}
		// The first label set matches no selector. Its denial shows that the policy is in effect for the other sets.
		for j, set := range labelSets {
			t.Run(text+"/"+set.String(), func(t *testing.T) {
				name := fmt.Sprint("gear-", j)
				gear := c.Apply(t, namespaces[i], gearManifest(name, set))[0]
				request := deleteWithUID("/apis/chart.test/v1/namespaces/"+namespaces[i]+"/gears/"+name, gear.GetUID())
				if selector.Matches(set) {
					request.waitUntilAllowed(t, agent)
				} else {
					request.waitUntilForbidden(t, agent, "label selector")
				}
			})
		}
	}
}

// gearManifest returns the YAML of a Gear with the given labels.
func gearManifest(name string, set labels.Set) string {
	var pairs []string
	for key, value := range set {
		pairs = append(pairs, fmt.Sprintf("%q: %q", key, value))
	}
	return fmt.Sprintf("{apiVersion: chart.test/v1, kind: Gear, metadata: {name: %s, labels: {%s}}}", name, strings.Join(pairs, ", "))
}
