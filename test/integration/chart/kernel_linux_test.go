//go:build linux && kernel

package chart

import (
	"fmt"
	"path/filepath"
	"slices"
	"testing"

	"github.com/cilium/ebpf"

	"github.com/unstale/unstale/dataplane/scrub"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// With the chart's rights an agent sees its node's pods, asks in the whole cluster who has an address, and removes what
// is nobody's.
func TestKernelTables(t *testing.T) {
	addresses, err := ebpf.NewMap(&ebpf.MapSpec{Type: ebpf.Hash, KeySize: 4, ValueSize: 4, MaxEntries: 10})
	if err != nil {
		t.Fatal(err)
	}
	defer addresses.Close()
	pin, state := filepath.Join(framework.NewBPFFS(t), "addresses"), filepath.Join(t.TempDir(), "state")
	if err := addresses.Pin(pin); err != nil {
		t.Fatal(err)
	}
	c := install(t, apiserver.Start(t), values(usual, fmt.Sprintf(`
  kernel:
    mode: Enforce
    gracePeriod: 1s
    stateDir: %s
    bpfMaps: [{name: addresses, pinPath: %s, expect: {type: Hash, keySize: 4}, ipFields: [{offset: 0, size: 4}], scope: Cluster, writer: PerSandbox}]
    conntrack: {enabled: false}
    neighbors: {enabled: false}
`, state, pin)))
	node, namespace := apiserver.Unique("kernel"), c.Namespace(t)
	c.CreateNodes(t, node)
	pods := []string{"loses", "keeps"}
	for i, name := range pods {
		if err := addresses.Put([]byte{10, 95, 0, byte(i)}, uint32(i)); err != nil {
			t.Fatal(err)
		}
		c.CreatePod(t, namespace, name, node, nil)
		c.PatchStatus(t, apiserver.Pods, namespace, name,
			fmt.Sprintf(`{"status":{"phase":"Running","podIP":"10.95.0.%[1]d","podIPs":[{"ip":"10.95.0.%[1]d"}]}}`, i))
	}
	stop := c.run(t, node)
	apiserver.Eventually(t, "the agent to have seen both pods", func() error {
		journal, err := scrub.JournalDir(state).Load()
		if err == nil && len(journal.Pods) < len(pods) {
			err = fmt.Errorf("the journal has %+v", journal.Pods)
		}
		return err
	})
	c.PatchStatus(t, apiserver.Pods, namespace, "loses", `{"status":{"podIP":null,"podIPs":null}}`)
	apiserver.Eventually(t, "the lost address's entry to go", func() error {
		var left []byte
		var key [4]byte
		var value uint32
		for entries := addresses.Iterate(); entries.Next(&key, &value); {
			left = append(left, key[3])
		}
		if !slices.Equal(left, []byte{1}) {
			return fmt.Errorf("there are those of %v", left)
		}
		return nil
	})
	stop()
}
