//go:build linux && kernel

package app

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cilium/ebpf"

	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// plan --kernel and kernel dump tell of each entry who has its address.
func TestKernelCommands(t *testing.T) {
	pins := framework.NewBPFFS(t)
	m, err := ebpf.NewMap(&ebpf.MapSpec{Type: ebpf.Hash, KeySize: 4, ValueSize: 4, MaxEntries: 10})
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	for n := range byte(3) {
		if err := m.Put([]byte{10, 254, 0, 1 + n}, []byte{0, 0, 0, n}); err != nil {
			t.Fatal(err)
		}
	}
	if err := m.Put([]byte{127, 0, 0, 1}, make([]byte, 4)); err != nil {
		t.Fatal(err)
	}
	if err := m.Pin(filepath.Join(pins, "m")); err != nil {
		t.Fatal(err)
	}
	server := apiserver.Shared(t)
	ns, node := server.Namespace(t), apiserver.Unique("node")
	for n, on := range []string{node, apiserver.Unique("other")} {
		name := fmt.Sprint("pod-", n+1)
		server.CreatePod(t, ns, name, on, nil)
		server.PatchStatus(t, apiserver.Pods, ns, name,
			fmt.Sprintf(
				`{"status": {"phase": "Running", "podIP": "10.254.0.%d", "podIPs": [{"ip": "10.254.0.%[1]d"}]}}`, n+1))
	}
	config := writeFile(t, fmt.Sprintf(`apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
kernel:
  stateDir: %s
  conntrack: {enabled: false}
  neighbors: {enabled: false}
  bpfMaps: [{name: mine, pinPath: %s/m, expect: {keySize: 4}, ipFields: [{offset: 0, size: 4}], scope: Cluster, writer: PerSandbox}, {name: absent, pinPath: %[2]s/none, ipFields: [{offset: 0, size: 4}], scope: Node}]
`, t.TempDir(), pins))
	args := []string{"--config", config, "--node", node, "--kubeconfig", server.Proxy(t).Kubeconfig(t)}

	r := runCLI(t, append([]string{"kernel", "plan"}, args...)...)
	r.expect(t, exitOK, "10.254.0.3", "ReleaseNotObserved", "absent: NotInstalled",
		"mine: OK: 4 entries in 1 resource; Keep HostIP 1, Keep ReleaseNotObserved 1, Keep IPInUse 1, Keep "+
			"IPInUseOnOtherNode 1")
	if strings.Contains(r.stdout, "10.254.0.1") {
		t.Errorf("an address that its pod has is shown: %s", r.stdout)
	}
	runCLI(t, append([]string{"kernel", "plan", "--all"}, args...)...).expect(t, exitOK, "10.254.0.1",
		"IPInUse")
	r = runCLI(t, append([]string{"kernel", "plan", "-o", "json", "--exit-code"}, args...)...)
	r.expect(t, exitOK)
	var plan struct {
		Targets []struct {
			Target, Kind, State string
			Resources           []struct {
				Name     string
				Findings []struct{ Key, Verdict, Reason string }
			}
		}
	}
	if err := json.Unmarshal([]byte(r.stdout), &plan); err != nil || len(plan.Targets) != 2 ||
		plan.Targets[0].Kind != "kernel" || len(plan.Targets[0].Resources) != 1 ||
		plan.Targets[0].Resources[0].Name != pins+"/m" || len(plan.Targets[0].Resources[0].Findings) != 4 {
		t.Errorf("%v: %s", err, r.stdout)
	}
}
