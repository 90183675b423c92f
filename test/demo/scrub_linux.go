package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"

	"github.com/vishvananda/netlink"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

const (
	scrubNode = "npm-node"
	webIP     = "10.244.0.7"
)

const scrubConfig = `apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
mode: Enforce
presets: [azure-npm]
kernel:
  mode: Enforce
  gracePeriod: %s
  stateDir: %q
  conntrack: {enabled: false}
  neighbors: {enabled: false}
gossip: {bindAddress: 127.0.0.1, insecure: true}
report: {name: ""}
`

// webSet is Azure NPM's ipset of pods labeled app=web. The suffix is a hash of "podlabel-app:web".
const webSet = "azure-npm-59kyrqgp6q7laa0ahopm"

// showScrub shows an agent removing a stale ipset member, and restoring it when a matching pod reuses the IP. It skips
// the step if it cannot create an ipset in a private network namespace.
func (d *demo) showScrub(ctx context.Context) error {
	printStep("Scrub an ipset")
	ns, err := newNamespaceWithIPSet()
	if err != nil {
		printLine("Skipped: %v.", err)
		return nil
	}
	defer ns.Close()
	printLine("This step simulates Azure Network Policy Manager (NPM) in a private network namespace.")
	if err := d.startScrubNode(ctx, ns); err != nil {
		return err
	}
	printLine("Pod web-1 has the IP %s, a member of %s (app=web).", webIP, webSet)

	printLine("web-1 fails, and NPM misses the update. Any pod that reuses the IP would be treated as app=web.")
	if err := d.cluster.failPod(ctx, "web-1"); err != nil {
		return err
	}
	if err := waitForSetSize(ctx, ns, 0); err != nil {
		return err
	}
	printCheck("the agent removed the stale member after the grace period (%s)", gracePeriod)

	printLine("Pod web-2 (app=web) reuses the IP. NPM still has the member cached, so it does not add it again.")
	if err := d.cluster.createWebPod(ctx, "web-2"); err != nil {
		return err
	}
	if err := waitForSetSize(ctx, ns, 1); err != nil {
		return err
	}
	printCheck("the agent restored the member")
	return d.cluster.deleteNode(ctx, scrubNode)
}

// newNamespaceWithIPSet returns a network namespace in which webSet contains webIP.
func newNamespaceWithIPSet() (*framework.NetNS, error) {
	if os.Geteuid() != 0 {
		return nil, errors.New("this step requires root")
	}
	ns, err := framework.NewNetNS()
	if err != nil {
		return nil, fmt.Errorf("this step requires CAP_SYS_ADMIN and CAP_NET_ADMIN (%w)", err)
	}

	err = ns.Do(func() error {
		if err := netlink.IpsetCreate(webSet, "hash:net", netlink.IpsetCreateOptions{}); err != nil {
			return err
		}
		member := &netlink.IPSetEntry{IP: net.ParseIP(webIP).To4()}
		return netlink.IpsetAdd(webSet, member)
	})
	if err != nil {
		ns.Close()
		return nil, fmt.Errorf("this step requires a kernel with ipset support (%w)", err)
	}
	return ns, nil
}

// startScrubNode creates a Node with the pod web-1, starts its agent in ns, and waits until the agent tracks the pod.
func (d *demo) startScrubNode(ctx context.Context, ns *framework.NetNS) error {
	c := d.cluster
	const nodeManifest = "{apiVersion: v1, kind: Node, metadata: {name: " + scrubNode + "}, spec: {podCIDR: 10.244.0.0/24}}"
	if err := c.create(ctx, apiserver.Nodes, "", nodeManifest); err != nil {
		return err
	}

	// Pods require the default ServiceAccount, and there is no controller manager to create it.
	const serviceAccountManifest = "{apiVersion: v1, kind: ServiceAccount, metadata: {name: default}}"
	serviceAccounts := corev1.SchemeGroupVersion.WithResource("serviceaccounts")
	if err := c.create(ctx, serviceAccounts, metav1.NamespaceDefault, serviceAccountManifest); err != nil {
		return err
	}
	if err := c.createWebPod(ctx, "web-1"); err != nil {
		return err
	}

	// The namespace has its own loopback interface, so the agent needs a forwarded port to reach the API server.
	stateDir := filepath.Join(d.dir, "state")
	config := fmt.Sprintf(scrubConfig, gracePeriod, stateDir)
	if err := ns.Forward(c.server.Config().Host); err != nil {
		return err
	}
	if err := ns.Do(func() error { return d.agents.start(scrubNode, config) }); err != nil {
		return err
	}

	// The agent first writes its journal after it has listed the node's pods.
	return retry(ctx, "wait for the agent's journal", func() error {
		_, err := os.Stat(filepath.Join(stateDir, "journal"))
		return err
	})
}

// createWebPod creates a running pod on scrubNode, with the label app=web and the IP webIP.
func (c *cluster) createWebPod(ctx context.Context, name string) error {
	manifest := fmt.Sprintf(`apiVersion: v1
kind: Pod
metadata: {name: %s, labels: {app: web}}
spec: {nodeName: %s, containers: [{name: web, image: web}]}
status: {phase: Running, podIP: %s}`, name, scrubNode, webIP)
	return c.create(ctx, apiserver.Pods, metav1.NamespaceDefault, manifest)
}

// failPod sets the phase of a pod in the default namespace to Failed, which releases its IP.
func (c *cluster) failPod(ctx context.Context, name string) error {
	pods := c.client.Resource(apiserver.Pods).Namespace(metav1.NamespaceDefault)
	patch := []byte(`{"status": {"phase": "Failed"}}`)
	if _, err := pods.Patch(ctx, name, types.MergePatchType, patch, metav1.PatchOptions{}, "status"); err != nil {
		return fmt.Errorf("update the status of pod %s: %w", name, err)
	}
	return nil
}

// waitForSetSize waits until webSet has the given number of members.
func waitForSetSize(ctx context.Context, ns *framework.NetNS, want int) error {
	checkSize := func() error {
		set, err := netlink.IpsetList(webSet)
		if err != nil {
			return err
		}
		if len(set.Entries) != want {
			return fmt.Errorf("got %d members, want %d", len(set.Entries), want)
		}
		return nil
	}
	return retry(ctx, "wait for ipset "+webSet, func() error { return ns.Do(checkSize) })
}
