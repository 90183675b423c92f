//go:build chart

package chart

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/unstale/unstale/test/framework/apiserver"
)

const scaleValues = `
config:
  enforce: ['*']
  presets: []
  entries:
  - name: status
    resource: {group: chart.test, version: v1, resource: widgets}
    paths: [{path: status.nodes}, {path: status.items, nodeField: node}]
  - name: metadata
    resource: {group: chart.test, version: v1, resource: gizmos}
    paths:
    - {path: metadata.finalizers, pattern: '^chart\.test/on-(.+)$'}
    - {path: metadata.labels, pattern: '^chart\.test/on-(.+)$'}
    - {path: metadata.annotations, pattern: '^chart\.test/on-(.+)$'}
`

// TestPoliciesAtScale verifies that the policies stay within the API server's cost limit with 5,000 nodes. An agent's token can
// remove one node from each shape of entries, but can neither add nor change an entry, even while it removes another.
func TestPoliciesAtScale(t *testing.T) {
	c := installChart(t, apiserver.Start(t), scaleValues)
	c.CreateNodes(t, "self")
	agent, unbound := c.serviceAccountConfig(t, "unstale", "self"), c.serviceAccountConfig(t, "unstale", "")

	// All 5,000 names must fit in the 256 KiB of an object's annotations.
	nodes := make([]string, 5000)
	for i := range nodes {
		nodes[i] = fmt.Sprintf("ip-10-0-%d-%d.ec2.internal", i/256, i%256)
	}
	first, last := nodes[0], nodes[len(nodes)-1]
	add := func(path, value string) string { return fmt.Sprintf(`{"op":"add","path":%q,"value":%s}`, path, value) }
	replace := func(path, value string) string {
		return fmt.Sprintf(`{"op":"replace","path":%q,"value":%s}`, path, value)
	}

	for name, shape := range map[string]struct {
		status, metadata    string // for expandNodes
		remove, add, change string // JSON Patch operations
	}{
		"map": {
			status: "nodes: {«NODE: {status: Success, load: 0.5}, »}",
			remove: removeOps("/status/nodes/" + first),
			add:    add("/status/nodes/forged", "{}"),
			change: replace("/status/nodes/"+last+"/status", `"Failure"`),
		},
		"list": {
			status: "items: [«{node: NODE, load: 0.5}, » {load: 1}]", // the last item names no node
			remove: removeOps("/status/items/0"),
			add:    add("/status/items/0", `{"node":"forged"}`),
			change: replace("/status/items/0/load", "0.50000001"),
		},
		"list-with-each-node-twice": {
			status: "items: [«{node: NODE, pod: a}, {node: NODE, pod: b}, »]",
			remove: removeOps("/status/items/1", "/status/items/0"),
			add:    add("/status/items/0", `{"node":"`+last+`","pod":"forged"}`),
			change: replace("/status/items/0/pod", `"forged"`),
		},
		"list-with-each-node-three-times": {
			status: "items: [«{node: NODE, pod: a}, {node: NODE, pod: b}, {node: NODE, pod: c}, »]",
			remove: removeOps("/status/items/2", "/status/items/1", "/status/items/0"),
			add:    add("/status/items/0", `{"node":"`+last+`","pod":"forged"}`),
			change: replace("/status/items/0/pod", `"forged"`),
		},
		"list-near-the-size-limit": {
			status: "items: [«{node: NODE, message: " + strings.Repeat("m", 240) + "}, »]",
			remove: removeOps("/status/items/0"),
			add:    add("/status/items/0", `{"node":"forged"}`),
			change: replace("/status/items/0/message", `"forged"`),
		},
		"list-of-many-fractions": {
			status: "items: [«{node: NODE, load: [" + strings.Repeat("0.5, ", 50) + "]}, »]",
			remove: removeOps("/status/items/0"),
			add:    add("/status/items/0", `{"node":"forged"}`),
			change: replace("/status/items/0/load/0", "0.6"),
		},
		"finalizers": {
			metadata: "finalizers: [«chart.test/on-NODE, »]",
			remove:   removeOps("/metadata/finalizers/0"),
			add:      add("/metadata/finalizers/0", `"chart.test/on-forged"`),
			change:   replace("/metadata/finalizers/0", `"chart.test/on-forged"`),
		},
		"labels": {
			metadata: "labels: {«chart.test/on-NODE: a, »}",
			remove:   removeOps("/metadata/labels/chart.test~1on-" + first),
			add:      add("/metadata/labels/chart.test~1on-forged", `"a"`),
			change:   replace("/metadata/labels/chart.test~1on-"+last, `"b"`),
		},
		"annotations": {
			metadata: "annotations: {«chart.test/on-NODE: a, »}",
			remove:   removeOps("/metadata/annotations/chart.test~1on-" + first),
			add:      add("/metadata/annotations/chart.test~1on-forged", `"a"`),
			change:   replace("/metadata/annotations/chart.test~1on-"+last, `"b"`),
		},
	} {
		t.Run(name, func(t *testing.T) {
			resource, subresource := "gizmos", ""
			if shape.status != "" {
				resource, subresource = "widgets", "/status"
			}
			const template = "{apiVersion: chart.test/v1, kind: %s, metadata: {name: %s, %s}, status: {%s}}"
			manifest := fmt.Sprintf(template, kindOf(resource), name, shape.metadata, shape.status)
			c.Apply(t, "here", expandNodes(manifest, nodes))
			path := "/apis/chart.test/v1/namespaces/here/" + resource + "/" + name + subresource

			removal := jsonPatchRequest(path, shape.remove)
			removal.waitUntilForbidden(t, unbound, deniedByPolicy) // the policies are in effect
			if code, text := removal.send(t, agent); code != http.StatusOK {
				t.Errorf("the removal got %d: %.500s", code, text)
			}
			for _, forgery := range []string{shape.add, shape.change} {
				code, text := jsonPatchRequest(path, shape.remove+","+forgery).send(t, agent)
				if code != http.StatusForbidden || !strings.Contains(text, "may only be removed") {
					t.Errorf("%s got %d: %.500s", forgery, code, text)
				}
			}
		})
	}
}
