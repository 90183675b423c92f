package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/watch"

	"github.com/unstale/unstale/agent/noderecovery"
	"github.com/unstale/unstale/test/framework/apiserver"
)

const (
	deadNode    = "gpu-1"
	deadMachine = "vm-2"
	stuckPod    = "db-0"
)

// virtualMachines stands for the objects with which Cluster API or Karpenter represent machines.
var virtualMachines = apiserver.CRD{Group: "example.com", Plural: "virtualmachines", Kind: "VirtualMachine", ClusterScoped: true}

const deadNodeManifest = `apiVersion: v1
kind: Node
metadata: {name: %s}
status: {conditions: [{type: Ready, status: Unknown, lastTransitionTime: %q}]}`

const stuckPodManifest = `apiVersion: v1
kind: Pod
metadata:
  name: %s
  ownerReferences: [{apiVersion: apps/v1, kind: StatefulSet, name: db, uid: db, controller: true}]
spec: {nodeName: %s, containers: [{name: db, image: db}]}
status: {phase: Running, startTime: %q}`

// createDeadNode creates a Node that is Unknown since the given time, with a terminating pod of a StatefulSet.
func (c *cluster) createDeadNode(ctx context.Context, name string, since time.Time) error {
	timestamp := since.UTC().Format(time.RFC3339)
	if err := c.create(ctx, apiserver.Nodes, "", fmt.Sprintf(deadNodeManifest, name, timestamp)); err != nil {
		return err
	}
	if err := c.createPod(ctx, fmt.Sprintf(stuckPodManifest, stuckPod, name, timestamp)); err != nil {
		return err
	}
	// The deletion never completes, because no kubelet confirms it.
	if err := c.client.Resource(apiserver.Pods).Namespace(metav1.NamespaceDefault).Delete(ctx, stuckPod, metav1.DeleteOptions{}); err != nil {
		return fmt.Errorf("delete the pod %s: %w", stuckPod, err)
	}
	return nil
}

// showDeadNode creates a dead Node and explains it. It comes early, so that the pruner's wait overlaps with the steps before
// showRecovery.
func (d *demo) showDeadNode(ctx context.Context) error {
	printLine("When a machine dies, its Node turns Unknown and its pods are stuck. That has just happened to another Node, %s.", deadNode)
	if err := d.cluster.createDeadNode(ctx, deadNode, time.Now()); err != nil {
		return err
	}
	// The pruner believes that an object is deleted only if it can still read another one.
	for node, machine := range map[string]string{prunerNode: "vm-1", deadNode: deadMachine} {
		manifest := fmt.Sprintf("{apiVersion: example.com/v1, kind: VirtualMachine, metadata: {name: %s}, spec: {providerID: 'demo://%[1]s'}}", machine)
		if err := d.cluster.create(ctx, virtualMachines.GVR(), "", manifest); err != nil {
			return err
		}
		patch := fmt.Appendf(nil, `{"metadata": {"labels": {"unstale.dev/removable": "true"}}, "spec": {"providerID": "demo://%s"}}`, machine)
		if _, err := d.cluster.client.Resource(apiserver.Nodes).Patch(ctx, node, types.MergePatchType, patch, metav1.PatchOptions{}); err != nil {
			return fmt.Errorf("opt in Node %s: %w", node, err)
		}
	}

	output, err := d.cli.show(ctx, exitOK, "why", deadNode, "--config", "unstale.yaml")
	if err != nil {
		return err
	}
	if !strings.Contains(output, stuckPod) || !strings.Contains(output, corev1.TaintNodeOutOfService) {
		return errors.New("unstale why did not name the stuck pod and the out-of-service taint")
	}
	printCheck("unstale why names the stuck pod, and the command with which you would free it by hand.")
	printLine("The agents can do that for you, because %s has a label that opts it in to node recovery. The agent on %s", deadNode, prunerNode)
	printLine("first has to watch the Node for a minute, so the demo goes on, and comes back to %s in its last step.", deadNode)
	return nil
}

// showRecovery verifies that the pruner refuses to touch the dead Node while its machine's object exists. It then deletes that
// object, and verifies that the Node is first tainted and then deleted.
func (d *demo) showRecovery(ctx context.Context) error {
	printLine("The Node %s is still Unknown. Its machine may only be cut off from the network, and its pods must not run twice.", deadNode)
	printLine("Once its minute is over, the agent on %s therefore checks the object that represents the machine, a VirtualMachine.", prunerNode)

	// The pruner gives this reason only when its wait is over, so nothing but the object protects the Node.
	events := d.cluster.client.Resource(corev1.SchemeGroupVersion.WithResource("events"))
	refusals := metav1.ListOptions{FieldSelector: fmt.Sprintf("involvedObject.name=%s,reason=%s", deadNode, noderecovery.MachineExists)}
	err := retry(ctx, "wait for the refusal to recover "+deadNode, func() error {
		list, err := events.List(ctx, refusals)
		if err == nil && len(list.Items) == 0 {
			return errors.New("the Node has no such Event")
		}
		return err
	})
	if err != nil {
		return err
	}
	node, err := d.cluster.getNode(ctx, deadNode)
	if err != nil {
		return err
	}
	if isOutOfService(node) {
		return fmt.Errorf("the Node %s was tainted while its machine's object existed", deadNode)
	}
	printCheck("The VirtualMachine exists, so the agent leaves the Node alone. It says so in an Event with the reason MachineExists.")

	printLine("The VirtualMachine is deleted, as it would be when the cloud provider has destroyed the machine.")
	watcher, err := d.cluster.client.Resource(apiserver.Nodes).Watch(ctx, metav1.ListOptions{
		FieldSelector:   "metadata.name=" + deadNode,
		ResourceVersion: node.GetResourceVersion(),
	})
	if err != nil {
		return fmt.Errorf("watch Node %s: %w", deadNode, err)
	}
	defer watcher.Stop()
	start := time.Now()
	if err := d.cluster.client.Resource(virtualMachines.GVR()).Delete(ctx, deadMachine, metav1.DeleteOptions{}); err != nil {
		return fmt.Errorf("delete the VirtualMachine %s: %w", deadMachine, err)
	}

	// Only the pruner writes to the Node. The client's timeout ends the watch, and the closed channel yields an empty event.
	event := <-watcher.ResultChan()
	if event.Type != watch.Modified || !isOutOfService(event.Object.(*unstructured.Unstructured)) {
		return fmt.Errorf("got the event %v for Node %s, want the out-of-service taint", event, deadNode)
	}
	printCheck("After %.0fs, the agent tainted the Node as out of service, which tells Kubernetes to free its pods and volumes.",
		time.Since(start).Seconds())
	if event := <-watcher.ResultChan(); event.Type != watch.Deleted {
		return fmt.Errorf("got the event %v for Node %s, want its deletion", event, deadNode)
	}
	printCheck("After %.0fs in all, the agent deleted the Node.", time.Since(start).Seconds())
	return nil
}

func isOutOfService(node *unstructured.Unstructured) bool {
	taints, _, _ := unstructured.NestedSlice(node.Object, "spec", "taints")
	for _, taint := range taints {
		if taint.(map[string]any)["key"] == corev1.TaintNodeOutOfService {
			return true
		}
	}
	return false
}
