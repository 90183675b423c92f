//go:build chart && linux && kernel

package chart

import (
	"fmt"
	"path/filepath"
	"slices"
	"testing"

	"github.com/cilium/ebpf"

	"github.com/unstale/unstale/dataplane/journal"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
	"github.com/unstale/unstale/test/framework/fakeruntime"
)

// TestKernelTables verifies that the chart's RBAC rules let an agent watch its pods, look up the owner of an IP, and
// remove the entry of a released IP.
func TestKernelTables(t *testing.T) {
	// The kernel table is a pinned BPF map whose keys are IPv4 addresses.
	ipMap, err := ebpf.NewMap(&ebpf.MapSpec{Type: ebpf.Hash, KeySize: 4, ValueSize: 4, MaxEntries: 10})
	if err != nil {
		t.Fatal(err)
	}
	defer ipMap.Close()
	pin := filepath.Join(framework.NewBPFFS(t), "addresses")
	stateDir := filepath.Join(t.TempDir(), "state")
	if err := ipMap.Pin(pin); err != nil {
		t.Fatal(err)
	}
	server, node := apiserver.Start(t), apiserver.Unique("kernel")
	c := installChart(t, server, testValues(basePresets, fmt.Sprintf(`
  kernel:
    gracePeriod: 1s
    stateDir: %s
    runtimeEndpoint: %s
    bpfMaps: [{name: addresses, pinPath: %s, expect: {type: Hash, keySize: 4}, ipFields: [{offset: 0, size: 4}], scope: Cluster, writer: PerSandbox}]
    conntrack: {enabled: false}
`, stateDir, fakeruntime.New(t, server.Config(), node).Endpoint, pin)))

	// Start two pods with the IPs 10.95.0.0 and 10.95.0.1. Each has an entry in the map.
	namespace := c.Namespace(t)
	c.Apply(t, "", fmt.Sprintf("{apiVersion: v1, kind: Node, metadata: {name: %s}, spec: {podCIDRs: [10.95.0.0/24]}}", node))
	pods := []string{"releases-ip", "keeps-ip"}
	for i, name := range pods {
		if err := ipMap.Put([]byte{10, 95, 0, byte(i)}, uint32(i)); err != nil {
			t.Fatal(err)
		}
		c.CreatePod(t, namespace, name, node, nil)
		c.PatchStatus(t, apiserver.Pods, namespace, name,
			fmt.Sprintf(`{"status":{"phase":"Running","podIP":"10.95.0.%[1]d","podIPs":[{"ip":"10.95.0.%[1]d"}]}}`, i))
	}

	stop := c.startAgents(t, node)
	apiserver.Eventually(t, "the agent to observe both pods", func() error {
		checkpoint, err := journal.Dir(stateDir).Load()
		if err != nil {
			return err
		}
		if len(checkpoint.Pods) < len(pods) {
			return fmt.Errorf("the journal has %+v", checkpoint.Pods)
		}
		return nil
	})

	// The first pod releases its IP. Only the entry of the second may remain.
	c.PatchStatus(t, apiserver.Pods, namespace, "releases-ip", `{"status":{"podIP":null,"podIPs":null}}`)
	apiserver.Eventually(t, "the entry of the released IP to be removed", func() error {
		var lastOctets []byte
		var key [4]byte
		var value uint32
		for entries := ipMap.Iterate(); entries.Next(&key, &value); {
			lastOctets = append(lastOctets, key[3])
		}
		if !slices.Equal(lastOctets, []byte{1}) { // 10.95.0.1
			return fmt.Errorf("got entries with last octets %v, want [1]", lastOctets)
		}
		return nil
	})
	stop()
}
