//go:build linux && kernel

package netpol

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"testing"

	"github.com/cilium/ebpf"
	"github.com/cilium/ebpf/asm"
	"golang.org/x/sys/unix"

	"github.com/unstale/unstale/test/framework"
)

// testDenyRuleSurvivesReuse installs a deny rule for a pod's IP (a /32) with installRule, and then deletes the pod. An
// agent with the given preset must keep the rule. Such a rule does not depend on pods, so even a healthy writer does
// not update it.
func testDenyRuleSurvivesReuse(t *testing.T, preset string, installRule func(n *node, denied netip.Addr)) {
	runInBothModes(t, func(t *testing.T, m mode) {
		n := newNode(t)
		web := n.runPod("web", n.allocateIP())
		db := n.runPod("db", n.allocateIP())
		denied := n.runPod("other", n.allocateIP())
		installRule(n, denied.ip)
		a := startAgent(n, m, preset)
		expectTCP(t, web, db, allowed)
		expectTCP(t, denied, db, blocked)

		// The next pod with the denied IP must be blocked too.
		n.deletePod(denied)
		a.waitForSweep()
		successor := n.runPod("batch", denied.ip)
		a.waitForSweep()
		expectTCP(t, web, db, allowed)
		expectTCP(t, successor, db, blocked)
		if !t.Failed() {
			// Verify that the preset matched the table. A table of CIDRs is report-only, even in Enforce mode.
			a.waitForMetric(`unstale_decisions_total{reason="ReportOnly"`, 1)
		}
	})
}

// TestCalicoNetworkSetSurvivesReuse verifies that the calico preset keeps a released IP in the ipset of a NetworkSet,
// which lists CIDRs instead of selecting pods.
func TestCalicoNetworkSetSurvivesReuse(t *testing.T) {
	testDenyRuleSurvivesReuse(t, "calico", func(n *node, denied netip.Addr) {
		const set = "cali40s:denied-network-set"
		n.applyIPSets("create "+set+" hash:net", fmt.Sprintf("add %s %s/32", set, denied))
		n.applyRules("filter", "-A POLICY -m set --match-set "+set+" src -j DENY")
	})
}

// TestAWSIPBlockExceptionSurvivesReuse verifies that the aws-network-policy preset keeps the BPF map entry of an
// ipBlock exception, even after a pod has released the same IP.
func TestAWSIPBlockExceptionSurvivesReuse(t *testing.T) {
	testDenyRuleSurvivesReuse(t, "aws-network-policy", installIPBlock)
}

// Values of the policy map, and return values of the program. The iptables bpf match treats nonzero as a match.
const bpfAllow, bpfDeny = 0, 1

// installIPBlock installs a policy that allows traffic from 10.0.0.0/8, except from the denied IP. The policy reads an
// LPM trie with the same pin path and key layout as the maps of the AWS network policy agent.
func installIPBlock(n *node, denied netip.Addr) {
	t := n.t
	n.bpffs = framework.NewBPFFS(t)
	dir := filepath.Join(n.bpffs, "globals/aws/maps")
	must(t, os.MkdirAll(dir, 0o700))
	trie, err := ebpf.NewMap(&ebpf.MapSpec{
		Type: ebpf.LPMTrie, KeySize: 8, ValueSize: 4, MaxEntries: 16, Flags: unix.BPF_F_NO_PREALLOC,
	})
	must(t, err)
	defer trie.Close()
	must(t, trie.Pin(filepath.Join(dir, "db-default_ingress_map")))
	type key struct {
		PrefixLength uint32
		IP           [4]byte
	}
	must(t, trie.Put(key{PrefixLength: 8, IP: [4]byte{10, 0, 0, 0}}, uint32(bpfAllow)))
	must(t, trie.Put(key{PrefixLength: 32, IP: denied.As4()}, uint32(bpfDeny)))

	// The iptables rule matches if the program returns a nonzero value, such as bpfDeny.
	program := loadLookupProgram(t, trie)
	defer program.Close()
	pin := filepath.Join(n.bpffs, "ingress")
	must(t, program.Pin(pin))
	n.applyRules("filter", "-A POLICY -m bpf --object-pinned "+pin+" -j DENY")
}

// loadLookupProgram loads a socket filter that looks up a packet's source IP in trie. The filter returns the value of
// the longest matching prefix, or bpfDeny if there is none.
func loadLookupProgram(t *testing.T, trie *ebpf.Map) *ebpf.Program {
	t.Helper()
	const sourceIPOffset = 12 // in the IPv4 header
	program, err := ebpf.NewProgram(&ebpf.ProgramSpec{
		Type: ebpf.SocketFilter, License: "Apache-2.0",
		Instructions: asm.Instructions{
			// Build the trie's key on the stack: the prefix length 32 at offset -8, and the source IP at offset -4.
			// bpf_skb_load_bytes takes the packet (already in R1), the offset in it, the destination and the length.
			asm.StoreImm(asm.RFP, -8, 32, asm.Word),
			asm.Mov.Imm(asm.R2, sourceIPOffset),
			asm.Mov.Reg(asm.R3, asm.RFP),
			asm.Add.Imm(asm.R3, -4),
			asm.Mov.Imm(asm.R4, 4),
			asm.FnSkbLoadBytes.Call(),
			// Call bpf_map_lookup_elem(trie, &key), and return the value that R0 points to unless it is NULL.
			asm.LoadMapPtr(asm.R1, trie.FD()),
			asm.Mov.Reg(asm.R2, asm.RFP),
			asm.Add.Imm(asm.R2, -8),
			asm.FnMapLookupElem.Call(),
			asm.JEq.Imm(asm.R0, 0, "miss"),
			asm.LoadMem(asm.R0, asm.R0, 0, asm.Word),
			asm.Return(),
			asm.Mov.Imm(asm.R0, bpfDeny).WithSymbol("miss"),
			asm.Return(),
		},
	})
	must(t, err)
	return program
}
