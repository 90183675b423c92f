package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/test/framework/apiserver"
)

const deadNodeManifest = `apiVersion: v1
kind: Node
metadata: {name: gpu-7}
status: {conditions: [{type: Ready, status: Unknown, lastTransitionTime: %q}]}`

const stuckPodManifest = `apiVersion: v1
kind: Pod
metadata:
  name: db-0
  ownerReferences: [{apiVersion: apps/v1, kind: StatefulSet, name: db, uid: db, controller: true}]
spec: {nodeName: gpu-7, containers: [{name: db, image: db}]}
status: {phase: Running, startTime: %q}`

// showWhy creates a dead Node with a stuck pod, and verifies that "unstale why" names the pod and advises the taint that
// frees it. Both remain for the playground.
func (d *demo) showWhy(ctx context.Context) error {
	printStep("Explain a dead Node")
	printLine("The machine of gpu-7 lost power, but nobody has deleted its Node. A pod of a StatefulSet is stuck on it.")
	since := time.Now().Add(-12 * time.Minute).UTC().Format(time.RFC3339)
	if err := d.cluster.create(ctx, apiserver.Nodes, "", fmt.Sprintf(deadNodeManifest, since)); err != nil {
		return err
	}
	if err := d.cluster.createPod(ctx, fmt.Sprintf(stuckPodManifest, since)); err != nil {
		return err
	}
	// The deletion never completes, because no kubelet confirms it.
	err := d.cluster.client.Resource(apiserver.Pods).Namespace(metav1.NamespaceDefault).Delete(ctx, "db-0", metav1.DeleteOptions{})
	if err != nil {
		return fmt.Errorf("delete the pod db-0: %w", err)
	}

	output, err := d.cli.show(ctx, exitOK, "why", "gpu-7")
	if err != nil {
		return err
	}
	if !strings.Contains(output, "db-0") || !strings.Contains(output, corev1.TaintNodeOutOfService) {
		return errors.New("unstale why did not name the stuck pod and the out-of-service taint")
	}
	printCheck("why names the stuck pod, and the command that frees it")
	return nil
}
