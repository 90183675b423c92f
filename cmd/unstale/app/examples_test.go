package app

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/unstale/unstale/deploy"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// Each file of the folder examples does what its README says, as it stands.
func TestExamples(t *testing.T) {
	t.Parallel()
	server := apiserver.Start(t)
	server.Install(t, deploy.SweepReportCRD)
	server.Apply(t, "", deploy.SweepReport)
	node := func(name, ready, more string) {
		server.Apply(t, "", fmt.Sprintf("apiVersion: v1\nkind: Node\nmetadata: {name: %s%s\nstatus: {conditions: [{type: "+
			"Ready, status: %q, lastTransitionTime: %q}]}\n", name, more, ready,
			time.Now().Add(-time.Hour).UTC().Format(time.RFC3339)))
	}
	for i := range 8 { // so many that three dead ones are few
		node(fmt.Sprint("worker-", i), "True", "}")
	}
	folders, err := os.ReadDir("../../../examples")
	if err != nil {
		t.Fatal(err)
	}
	left := map[string]bool{} // folders that no test is about
	for _, folder := range folders {
		left[folder.Name()] = folder.IsDir()
	}
	for folder, test := range map[string]struct {
		objects func()
		want    []string // of the plan
	}{
		"node-feature-discovery": {func() {
			server.Install(t, apiserver.NodeFeatureCRD)
			server.Apply(t, "default", "apiVersion: nfd.k8s-sigs.io/v1alpha1\nkind: NodeFeature\nmetadata: {name: gone-nfd, "+
				"labels: {nfd.node.kubernetes.io/node-name: gone-nfd}}\nspec: {}\n")
		}, []string{"gone-nfd", "1 "}},
		"nri-plugins": {func() {
			server.Install(t, apiserver.TopologyAwarePolicyCRD)
			server.Apply(t, "default", "apiVersion: config.nri/v1alpha1\nkind: TopologyAwarePolicy\nmetadata: {name: "+
				"default}\nspec: {}\nstatus: {nodes: {gone-nri: {status: Success, generation: 1, timestamp: "+
				"\"2026-07-01T12:00:00Z\"}}}\n")
		}, []string{"gone-nri"}},
		"k3s": {func() {
			for _, name := range []string{"worker-1.node-password.k3s", "gone-k3s.node-password.k3s", "other"} {
				server.Apply(t, "kube-system", "apiVersion: v1\nkind: Secret\nmetadata: {name: "+name+"}\nimmutable: true\n")
			}
		}, []string{"gone-k3s"}},
		"karpenter": {func() {
			server.Install(t, apiserver.CRD{Group: "karpenter.sh", Plural: "nodeclaims", Kind: "NodeClaim",
				ClusterScoped: true}.YAML())
			server.Apply(t, "", "apiVersion: karpenter.sh/v1\nkind: NodeClaim\nmetadata: {name: default-sfpsl, finalizers: "+
				"[karpenter.sh/termination]}\nstatus: {providerID: \"aws:///a/i-1\"}\n")
			node("dead-karpenter", "Unknown", ", finalizers: [karpenter.sh/termination], labels: {karpenter.sh/registered: "+
				"\"true\"}}\nspec: {providerID: \"aws:///a/i-1\"}")
		}, []string{"dead-karpenter", "Prune", "UnknownTimeoutExceeded"}},
		"cluster-api": {func() {
			node("dead-capi", "Unknown", ", labels: {node.cluster.x-k8s.io/removable: \"true\"}}")
		}, []string{"dead-capi", "Prune", "UnknownTimeoutExceeded"}},
		"kubeadm": {func() {
			node("dead-kubeadm", "Unknown", ", labels: {unstale.dev/removable: \"true\"}}")
		}, []string{"dead-kubeadm", "Taint", "UnknownTimeoutExceeded"}},
	} {
		t.Run(folder, func(t *testing.T) {
			test.objects()
			file := "../../../examples/" + folder + "/unstale.yaml"
			config := writeFile(t, framework.ReadFile(t, file)) // the program runs elsewhere
			runCLI(t, "validate", config).expect(t, exitOK)
			runCLI(t, "plan", "--config", config, "--kubeconfig", server.Proxy(t).Kubeconfig(t)).expect(t, exitOK,
				test.want...)
			if readme := framework.ReadFile(t, "../../../examples/README.md"); !strings.Contains(readme, "]("+folder+")") {
				t.Errorf("examples/README.md does not name %s", folder)
			}
		})
		left[folder] = false
	}
	for folder, is := range left {
		if is {
			t.Errorf("nothing tests examples/%s", folder)
		}
	}
}
