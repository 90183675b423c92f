//go:build chart

package chart

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/rest"

	"github.com/unstale/unstale/test/framework/apiserver"
)

// BenchmarkPolicies measures the API server's CPU time per write in a large cluster, with and without the admission
// policies. It also verifies that the policies stay within the CEL cost budget.
//
//	go test ./test/integration/chart -run '^$' -bench Policies
func BenchmarkPolicies(b *testing.B) {
	// One resource has an entry for each name. Only the first names are Nodes, so the remaining entries are stale.
	const nodeCount, entryCount = 5000, 6000
	c := installChart(b, apiserver.Shared(b), testValues(basePresets, metadataTargets+strictPolicies))
	names := make([]string, entryCount)
	entries := make([]string, entryCount)
	for i := range names {
		names[i] = fmt.Sprintf("node-%d.example.com", i)
		entries[i] = names[i] + `: {status: Success, generation: 1, errors: "", timestamp: "2026-01-01T00:00:00Z"}`
	}
	c.CreateNodes(b, names[:nodeCount]...)
	namespace := c.Namespace(b)
	c.Apply(b, namespace, fmt.Sprintf(`apiVersion: config.nri/v1alpha1
kind: TopologyAwarePolicy
metadata: {name: w}
spec: {}
status: {nodes: {%s}}
`, strings.Join(entries, ", ")))
	topology := c.Apply(b, "", fmt.Sprintf(topologyManifest, "gone"))[0]

	path := "/apis/config.nri/v1alpha1/namespaces/" + namespace + "/topologyawarepolicies/w/status"
	removeStale := patchRequest(path, "["+removeOps("/status/nodes/"+names[entryCount-1], "/status/nodes/"+names[entryCount-2])+"]")
	removeLive := patchRequest(path, "["+removeOps("/status/nodes/"+names[1])+"]")
	deleteStale := deleteWithUID(topologiesPath+"/gone", topology.GetUID())
	agent := c.serviceAccountConfig(b, "unstale", names[0])
	measureAll := func(variant string) {
		b.Run("patch by an agent "+variant, func(b *testing.B) { c.measureRequest(b, removeStale, agent) })
		b.Run("deletion by an agent "+variant, func(b *testing.B) { c.measureRequest(b, deleteStale, agent) })
		b.Run("patch by another user "+variant, func(b *testing.B) { c.measureRequest(b, removeStale, c.Config()) })
	}

	// The policies take effect asynchronously. The denial of removeLive shows that they are in effect.
	removeLive.waitUntilForbidden(b, agent, "ValidatingAdmissionPolicy")
	measureAll("with policies")

	bindings := c.Dynamic().Resource(schema.GroupVersionResource{
		Group: "admissionregistration.k8s.io", Version: "v1", Resource: "validatingadmissionpolicybindings",
	})
	if err := bindings.DeleteCollection(context.Background(), metav1.DeleteOptions{}, metav1.ListOptions{}); err != nil {
		b.Fatal(err)
	}
	removeLive.waitUntilAllowed(b, agent)
	measureAll("without policies")
}

// measureRequest benchmarks a request that must be allowed, and reports the API server's CPU time per request.
func (c *cluster) measureRequest(b *testing.B, request dryRunRequest, cfg *rest.Config) {
	request.waitUntilAllowed(b, cfg)
	before := c.serverCPUTime(b)
	for b.Loop() {
		request.send(b, cfg)
	}
	used := c.serverCPUTime(b) - before
	b.ReportMetric(float64(used.Milliseconds())/float64(b.N), "server-cpu-ms/op")
}

// serverCPUTime returns the total CPU time of the API server process. It requires Linux.
func (c *cluster) serverCPUTime(b *testing.B) time.Duration {
	b.Helper()
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", c.PID()))
	if err != nil {
		b.Fatal(err)
	}

	// The command name is in parentheses and may contain spaces, so count the fields after it. See proc(5).
	const utimeField, stimeField = 11, 12
	const clockTick = 10 * time.Millisecond
	afterCommand := text[bytes.LastIndexByte(text, ')')+1:]
	fields := strings.Fields(string(afterCommand))
	var userTicks, systemTicks int64
	if _, err := fmt.Sscan(fields[utimeField]+" "+fields[stimeField], &userTicks, &systemTicks); err != nil {
		b.Fatal(err)
	}
	return time.Duration(userTicks+systemTicks) * clockTick
}
