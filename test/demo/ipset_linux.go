package main

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/test/framework/apiserver"
)

const (
	// namespaceSet is the ipset in which Azure Network Policy Manager keeps the IPs of the pods in the default namespace.
	// The suffix is a hash of "ns-default".
	namespaceSet = "azure-npm-4rdsa7069uaa0csdhoe2"
	ipsetTarget  = "npm-pods" // the target of the azure-npm preset that covers it
)

var (
	api1IP = netip.MustParseAddr("10.244.1.5")
	api2IP = netip.MustParseAddr("10.244.1.6")
)

// restartedStatus is a patch for the status of a pod that has lost its sandbox, and has no new IP yet.
const restartedStatus = `{"status": {"podIP": null, "podIPs": null, "conditions": [{"type": "PodReadyToStartContainers", "status": "False"}]}}`

func createIPSet() error {
	return netlink.IpsetCreate(namespaceSet, "hash:net", netlink.IpsetCreateOptions{})
}

// showIPSet shows an agent removing the ipset member of a pod that restarts without an IP, and keeping that of the
// pod's neighbor.
func (d *demo) showIPSet(ctx context.Context) error {
	printLine("Azure Network Policy Manager enforces NetworkPolicies with ipsets of pod IPs. If a pod's old IP stays in one, the next")
	printLine("pod with that IP inherits its access. This ipset is in a private network namespace, which stands for %s.", kernelNode)
	for i, ip := range []netip.Addr{api1IP, api2IP} {
		if err := d.cluster.createRunningPod(ctx, fmt.Sprint("api-", i+1), kernelNode, ip); err != nil {
			return err
		}
		member := &netlink.IPSetEntry{IP: ip.AsSlice(), CIDR: 32}
		if err := d.network.do(func() error { return netlink.IpsetAdd(namespaceSet, member) }); err != nil {
			return fmt.Errorf("add %s to the ipset: %w", ip, err)
		}
	}
	if err := d.waitForKernelTarget(ctx, ipsetTarget); err != nil {
		return err
	}
	if err := d.waitForMembers(ctx, api1IP, api2IP); err != nil {
		return err
	}
	printCheck("The ipset has the IPs of the pods api-1 (%s) and api-2 (%s).", api1IP, api2IP)

	printLine("api-1 restarts without an IP. The agent waits for the grace period of kernel tables, which is 10s by default.")
	restarted := time.Now()
	pods := d.cluster.client.Resource(apiserver.Pods).Namespace(metav1.NamespaceDefault)
	if _, err := pods.Patch(ctx, "api-1", types.MergePatchType, []byte(restartedStatus), metav1.PatchOptions{}, "status"); err != nil {
		return fmt.Errorf("restart the pod api-1: %w", err)
	}
	if err := d.waitForMembers(ctx, api2IP); err != nil {
		return err
	}
	printCheck("The agent removed the IP of api-1 after %.0fs, and kept that of api-2.", time.Since(restarted).Seconds())
	return nil
}

// waitForMembers waits until the ipset has exactly the given members, which must be sorted.
func (d *demo) waitForMembers(ctx context.Context, want ...netip.Addr) error {
	return retry(ctx, "wait for the members of the ipset", func() error {
		var set *netlink.IPSetResult
		err := d.network.do(func() (err error) {
			set, err = netlink.IpsetList(namespaceSet)
			return err
		})
		if err != nil {
			return err
		}
		var got []string
		for _, member := range set.Entries {
			got = append(got, member.IP.String())
		}
		slices.Sort(got)
		if fmt.Sprint(got) != fmt.Sprint(want) {
			return fmt.Errorf("got %v, want %v", got, want)
		}
		return nil
	})
}
