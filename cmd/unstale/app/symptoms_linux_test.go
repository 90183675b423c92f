package app

import (
	"strings"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
	"github.com/unstale/unstale/test/integration/presets"
)

// TestScanShowsEachSymptom creates each of the README's symptoms in the API on its own, so that nothing else shows that the name
// was a Node. The bare scan must have a row for it on the first screen of a small terminal.
func TestScanShowsEachSymptom(t *testing.T) {
	const live, lost = "aks-pool1-16180339-vmss000001", "aks-pool1-16180339-vmss000009"
	for name, tc := range map[string]struct {
		create func(*testing.T, *apiserver.Server)
		want   string
	}{
		"nodes have stopped rebooting": {
			want: lost + " | not found | 1 entry | lock of kube-system/kured",
			create: func(t *testing.T, server *apiserver.Server) {
				server.Apply(t, "", kuredYAML("kured", "kube-system", lost))
			},
		},
		"an object never finishes deleting": {
			want: lost + " | deleted | 1 finalizer | deletion of web",
			create: func(t *testing.T, server *apiserver.Server) {
				profiles := schema.GroupVersionResource{Group: "security-profiles-operator.x-k8s.io", Version: "v1", Resource: "seccompprofiles"}
				presets.Install(t, server, "security-profiles-operator")
				server.Apply(t, "", "{apiVersion: "+profiles.GroupVersion().String()+", kind: SeccompProfile, metadata: {name: web, finalizers: ["+lost+"-deleted]}}")
				if err := server.Dynamic().Resource(profiles).Delete(t.Context(), "web", metav1.DeleteOptions{}); err != nil {
					t.Fatal(err)
				}
			},
		},
		"a status keeps growing": {
			want: lost + " | deleted | 1 entry",
			create: func(t *testing.T, server *apiserver.Server) {
				server.Install(t, apiserver.TopologyAwarePolicyCRD)
				server.Apply(t, "default", `{apiVersion: config.nri/v1alpha1, kind: TopologyAwarePolicy, metadata: {name: default}, spec: {},
					status: {nodes: {`+live+`: {status: Success, generation: 1}, `+lost+`: {status: Success, generation: 1}}}}`)
			},
		},
	} {
		t.Run(name, func(t *testing.T) {
			server := emptyServer(t)
			server.CreateNodes(t, live)
			tc.create(t, server)

			cmd := newCommand(t, "--kubeconfig", server.Proxy(t).Kubeconfig(t))
			cmd.Path, cmd.Args = "/bin/sh", append([]string{"sh", "-c", `stty cols 80 rows 24 && exec "$@"`, "sh"}, cmd.Args...)
			scan := startInTerminal(t, cmd).wait().expect(t, exitOK, "unstale why "+lost)
			framework.Equal(t, scan.tableRows(), []string{tc.want})
			if lines := strings.Count(scan.stdout, "\n"); lines >= 24 {
				t.Errorf("the scan has %d lines:\n%s", lines, scan.stdout)
			}
		})
	}
}
