package chart

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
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
	const nodes, keys = 5000, 6000
	c := installChart(b, apiserver.Shared(b), testValues(basePresets, metadataTargets+strictPolicies))
	names := make([]string, keys)
	entries := make([]string, keys)
	for i := range names {
		names[i] = fmt.Sprintf("node-%d.example.com", i)
		entries[i] = fmt.Sprintf(`%s: {status: Success, generation: 1, errors: "", timestamp: "2026-01-01T00:00:00Z"}`,
			names[i])
	}
	c.CreateNodes(b, names[:nodes]...)
	namespace := c.Namespace(b)
	c.Apply(b, namespace, "apiVersion: config.nri/v1alpha1\nkind: TopologyAwarePolicy\nmetadata: {name: w}\nspec: {}\nstatus: {nodes: {"+strings.Join(entries, ", ")+"}}\n")
	path := "/apis/config.nri/v1alpha1/namespaces/" + namespace + "/topologyawarepolicies/w/status"
	batch := dryRunRequest{http.MethodPatch, path,
		fmt.Sprintf(`[{"op":"remove","path":"/status/nodes/%s"},{"op":"remove","path":"/status/nodes/%s"}]`,
			names[keys-1], names[keys-2])}
	topology := c.Apply(b, "",
		"apiVersion: topology.node.k8s.io/v1alpha2\nkind: NodeResourceTopology\nmetadata: {name: gone}\ntopologyPolicies: [none]\nzones: []\n")[0]
	deletion := dryRunRequest{http.MethodDelete, "/apis/topology.node.k8s.io/v1alpha2/noderesourcetopologies/gone",
		deleteOptions(`"uid":%q`, topology.GetUID())}
	agent := c.serviceAccountConfig(b, "unstale", names[0])
	dryRunRequest{http.MethodPatch, path, `[{"op":"remove","path":"/status/nodes/` + names[1] + `"}]`}.waitForResponse(b, agent,
		http.StatusForbidden, "ValidatingAdmissionPolicy")
	measure := func(variant string) {
		for _, m := range []struct {
			name string
			dryRunRequest
			cfg *rest.Config
		}{{"patch by an agent ", batch, agent}, {"deletion by an agent ", deletion, agent},
			{"patch by another user ", batch, c.Config()}} {
			b.Run(m.name+variant, func(b *testing.B) {
				m.waitForResponse(b, m.cfg, http.StatusOK, "")
				before := c.serverCPUTime(b)
				for b.Loop() {
					m.send(b, m.cfg)
				}
				b.ReportMetric(float64((c.serverCPUTime(b)-before).Milliseconds())/float64(b.N), "server-cpu-ms/op")
			})
		}
	}
	measure("with policies")
	bindings := schema.GroupVersionResource{Group: "admissionregistration.k8s.io", Version: "v1",
		Resource: "validatingadmissionpolicybindings"}
	if err := c.Dynamic().Resource(bindings).DeleteCollection(context.Background(), metav1.DeleteOptions{},
		metav1.ListOptions{}); err != nil {
		b.Fatal(err)
	}
	apiserver.Eventually(b, "the policies to stop applying", func() error {
		code, text := dryRunRequest{http.MethodPatch, path, `[{"op":"remove","path":"/status/nodes/` + names[1] + `"}]`}.send(b,
			agent)
		if code != http.StatusOK {
			return fmt.Errorf("%d: %s", code, text)
		}
		return nil
	})
	measure("without policies")
}

// serverCPUTime returns the total CPU time of the API server process. It requires Linux.
func (c *cluster) serverCPUTime(b *testing.B) time.Duration {
	b.Helper()
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", c.PID()))
	if err != nil {
		b.Fatal(err)
	}
	// utime and stime, in units of 10 ms; see proc(5).
	fields := strings.Fields(string(text[bytes.LastIndexByte(text, ')')+1:]))
	var user, system time.Duration
	if _, err := fmt.Sscan(fields[11]+" "+fields[12], &user, &system); err != nil {
		b.Fatal(err)
	}
	return (user + system) * 10 * time.Millisecond
}
