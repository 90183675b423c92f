package app

import (
	"fmt"
	"testing"

	"github.com/unstale/unstale/test/framework/apiserver"
)

// TestPresets verifies that the presets command lists the presets, and prints the configuration or the RBAC rules of
// one.
func TestPresets(t *testing.T) {
	t.Parallel()
	runCLI(t, "presets").expect(t, exitOK, "nri-plugins", "nfd", "cilium-legacy", "azure-npm", "kube-router", "aws-network-policy")
	runCLI(t, "presets", "calico", "--rbac").expect(t, exitOK, "- pods", "- watch") // its kernel tables hold pod IPs
	runCLI(t, "presets", "nri-plugins").expect(t, exitOK, "topologyawarepolicies", "kind: AgentConfiguration")
	expectGolden(t, "presets-nri-plugins-rbac.yaml", runCLI(t, "presets", "nri-plugins", "--rbac").expect(t, exitOK).stdout)
	runCLI(t, "presets", "nonesuch").expect(t, exitUsage, `unknown preset "nonesuch"`, "nri-plugins")
	runCLI(t, "presets", "--rbac").expect(t, exitUsage, "requires the name of a preset")
}

// bindRole applies the manifest of a ClusterRole, and returns a new user that is bound to it.
func bindRole(t *testing.T, server *apiserver.Server, manifest string) (user string) {
	t.Helper()
	user = apiserver.Unique("user")
	role := server.Apply(t, "", manifest)[0]
	server.Apply(t, "", fmt.Sprintf(`
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: %[1]s}
roleRef: {kind: ClusterRole, name: %[2]s}
subjects: [{kind: User, name: %[1]s}]
`, user, role.GetName()))
	server.WaitForNodeAccess(t, user, "list")
	return user
}

// TestPresetRBACAllowsSweep verifies that the ClusterRole from "presets --rbac" is sufficient to sweep that preset.
func TestPresetRBACAllowsSweep(t *testing.T) {
	f := newFixtureOn(t, emptyServer(t)) // the preset sweeps all namespaces
	f.server.Install(t, apiserver.NodeResourceTopologyCRD)
	f.server.Apply(t, "",
		"{apiVersion: topology.node.k8s.io/v1alpha2, kind: NodeResourceTopology, metadata: {name: gone-a}, zones: []}")
	user := bindRole(t, f.server, runCLI(t, "presets", "nri-plugins", "--rbac").stdout)

	// The sweep removes three entries of the policy and the NodeResourceTopology.
	f.configure("presets: [nri-plugins]")
	f.sweep("--as", user).expect(t, exitOK, "Removed 4 of 4").expectAbsent(t, "Warning")
	f.expectKeys(liveKeys)
}
