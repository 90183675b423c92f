package app

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/unstale/unstale/deploy"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

const examplesDir = "../../../examples"

// TestExamples verifies that every example configuration is valid, that its plan finds the state it is meant for, and
// that the README links to it. It also fails if an example has no test case.
func TestExamples(t *testing.T) {
	server := emptyServer(t)
	server.Install(t, deploy.SweepReportCRD)
	server.Apply(t, "", deploy.SweepReport)
	applyNode := func(ready, metadata, spec string) {
		anHourAgo := time.Now().Add(-time.Hour).UTC().Format(time.RFC3339)
		condition := fmt.Sprintf("{type: Ready, status: %q, lastTransitionTime: %q}", ready, anHourAgo)
		const format = "{apiVersion: v1, kind: Node, metadata: {%s}, spec: {%s}, status: {conditions: [%s]}}"
		server.Apply(t, "", fmt.Sprintf(format, metadata, spec, condition))
	}
	// The four cases of node recovery each add a failed Node. These healthy Nodes keep the share of failed
	// ones below maxUnhealthy, which would block node recovery.
	for i := range 8 {
		applyNode("True", fmt.Sprint("name: worker-", i), "")
	}

	// Each case is named after its directory in examples.
	cases := map[string]struct {
		setup    func()
		wantPlan []string
	}{
		"node-feature-discovery": {
			setup: func() {
				server.Install(t, apiserver.NodeFeatureCRD)
				server.Apply(t, "default", `
apiVersion: nfd.k8s-sigs.io/v1alpha1
kind: NodeFeature
metadata: {name: gone-nfd, labels: {nfd.node.kubernetes.io/node-name: gone-nfd}}
spec: {}
`)
			},
			wantPlan: []string{"gone-nfd", "1 object"},
		},
		"nri-plugins": {
			setup: func() {
				server.Install(t, apiserver.TopologyAwarePolicyCRD)
				server.Apply(t, "default", `
apiVersion: config.nri/v1alpha1
kind: TopologyAwarePolicy
metadata: {name: default}
spec: {}
status: {nodes: {gone-nri: {status: Success, generation: 1}}}
`)
			},
			wantPlan: []string{"gone-nri"},
		},
		"k3s-node-recovery": {
			setup: func() {
				const metadata = "name: dead-k3s, finalizers: [wrangler.cattle.io/node], labels: {unstale.dev/removable: 'true'}"
				applyNode("Unknown", metadata, "providerID: 'k3s://dead-k3s'")
			},
			wantPlan: []string{"dead-k3s", "Taint", "UnknownTimeoutExceeded"},
		},
		"karpenter": {
			setup: func() {
				server.Install(t,
					apiserver.CRD{Group: "karpenter.sh", Plural: "nodeclaims", Kind: "NodeClaim", ClusterScoped: true}.YAML())
				server.Apply(t, "", `
apiVersion: karpenter.sh/v1
kind: NodeClaim
metadata: {name: default-sfpsl, finalizers: [karpenter.sh/termination]}
status: {providerID: 'aws:///a/i-1'}
`)
				const metadata = "name: dead-karpenter, finalizers: [karpenter.sh/termination], labels: {unstale.dev/removable: 'true'}"
				applyNode("Unknown", metadata, "providerID: 'aws:///a/i-1'")
			},
			wantPlan: []string{"dead-karpenter", "Refuse", "MachineExists"},
		},
		"cluster-api": {
			setup: func() {
				applyNode("Unknown", "name: dead-capi, labels: {node.cluster.x-k8s.io/removable: 'true'}", "")
			},
			wantPlan: []string{"dead-capi", "Refuse", "NoInfrastructure"},
		},
		"kubeadm": {
			setup: func() {
				applyNode("Unknown", "name: dead-kubeadm, labels: {unstale.dev/removable: 'true'}", "")
			},
			wantPlan: []string{"dead-kubeadm", "Taint", "UnknownTimeoutExceeded"},
		},
	}
	readme := framework.ReadFile(t, filepath.Join(examplesDir, "README.md"))
	for name, tc := range cases {
		t.Run(name, func(t *testing.T) {
			tc.setup()
			config, err := filepath.Abs(filepath.Join(examplesDir, name, "unstale.yaml"))
			if err != nil {
				t.Fatal(err)
			}
			runCLI(t, "validate", config).expect(t, exitOK)
			runCLI(t, "plan", "--config", config, "--kubeconfig", server.Proxy(t).Kubeconfig(t)).expect(t, exitOK, tc.wantPlan...)
			if !strings.Contains(readme, "]("+name) {
				t.Errorf("examples/README.md does not link to %s", name)
			}
		})
	}

	files, err := os.ReadDir(examplesDir)
	if err != nil {
		t.Fatal(err)
	}
	for _, file := range files {
		if _, ok := cases[file.Name()]; file.IsDir() && !ok {
			t.Errorf("examples/%s has no test case", file.Name())
		}
	}
}
