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

// What the policies cost in a large cluster: a batch of removals by an agent, and a write by somebody else, with them
// and without. It also shows that they stay within the server's budget.
//
//	go test ./test/integration/chart -run '^$' -bench Policies
func BenchmarkPolicies(b *testing.B) {
	const nodes, keys = 5000, 6000
	c := install(b, apiserver.Shared(b), values(usual, strictPolicies))
	names := make([]string, keys)
	entries := make([]string, keys)
	for i := range names {
		names[i] = fmt.Sprintf("node-%d.example.com", i)
		entries[i] = fmt.Sprintf(`%s: {status: Success, generation: 1, errors: "", timestamp: "2026-01-01T00:00:00Z"}`,
			names[i])
	}
	c.CreateNodes(b, names[:nodes]...)
	namespace := c.Namespace(b)
	c.Apply(b, namespace, "apiVersion: config.nri/v1alpha1\nkind: TopologyAwarePolicy\nmetadata: {name: w}\nspec: "+
		"{}\nstatus: {nodes: {"+strings.Join(entries, ", ")+"}}\n")
	path := "/apis/config.nri/v1alpha1/namespaces/" + namespace + "/topologyawarepolicies/w/status"
	batch := try{http.MethodPatch, path,
		fmt.Sprintf(`[{"op":"remove","path":"/status/nodes/%s"},{"op":"remove","path":"/status/nodes/%s"}]`,
			names[keys-1], names[keys-2])}
	topology := c.Apply(b, "",
		"apiVersion: topology.node.k8s.io/v1alpha2\nkind: NodeResourceTopology\nmetadata: {name: "+
			"gone}\ntopologyPolicies: [none]\nzones: []\n")[0]
	deletion := try{http.MethodDelete, "/apis/topology.node.k8s.io/v1alpha2/noderesourcetopologies/gone",
		preconditions(`"uid":%q`, topology.GetUID())}
	agent := c.token(b, "unstale", names[0])
	try{http.MethodPatch, path, `[{"op":"remove","path":"/status/nodes/` + names[1] + `"}]`}.expect(b, agent,
		http.StatusForbidden, "ValidatingAdmissionPolicy")
	measure := func(what string) {
		for _, m := range []struct {
			name string
			try
			as *rest.Config
		}{{"batch of an agent ", batch, agent}, {"deletion by an agent ", deletion, agent},
			{"write of another ", batch, c.Config()}} {
			b.Run(m.name+what, func(b *testing.B) {
				m.expect(b, m.as, http.StatusOK, "")
				before := c.processorTime(b)
				for b.Loop() {
					m.send(b, m.as)
				}
				b.ReportMetric(float64((c.processorTime(b)-before).Milliseconds())/float64(b.N), "server-cpu-ms/op")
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
	apiserver.Eventually(b, "the end of the policies", func() error {
		code, text := try{http.MethodPatch, path, `[{"op":"remove","path":"/status/nodes/` + names[1] + `"}]`}.send(b,
			agent)
		if code != http.StatusOK {
			return fmt.Errorf("%d: %s", code, text)
		}
		return nil
	})
	measure("without")
}

// processorTime is what the API server has taken so far, as Linux tells it; it depends on nothing else that the machine
// does.
func (c *cluster) processorTime(b *testing.B) time.Duration {
	b.Helper()
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", c.PID()))
	if err != nil {
		b.Fatal(err)
	}
	// proc(5): utime and stime, in hundredths of a second
	fields := strings.Fields(string(text[bytes.LastIndexByte(text, ')')+1:]))
	var user, system time.Duration
	if _, err := fmt.Sscan(fields[11]+" "+fields[12], &user, &system); err != nil {
		b.Fatal(err)
	}
	return (user + system) * 10 * time.Millisecond
}
