package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/dynamic"

	"github.com/unstale/unstale/test/framework/agentfleet"
	"github.com/unstale/unstale/test/framework/apiserver"
)

const (
	podsPerNode       = 250
	kernelGracePeriod = time.Second
	metricsAddress    = "127.0.1.1:9811"
)

// podFixture is a cluster with one Node, for which it simulates the kubelet. Pods are identified by their index.
type podFixture struct {
	*runner
	*cluster
	node     string
	pods     dynamic.ResourceInterface
	labels   map[string]string // of every pod
	stateDir string            // of the most recently started agent with kernel tables
}

// startPodFixture starts a control plane with one Node, and fills the Node with running pods that have the given labels.
// The caller must close the fixture.
func (r *runner) startPodFixture(ctx context.Context, labels map[string]string) (*podFixture, error) {
	c, err := r.startCluster(ctx, "--disable-admission-plugins=ServiceAccount") // no controller creates ServiceAccounts
	if err != nil {
		return nil, err
	}
	f := &podFixture{
		runner:  r,
		cluster: c,
		node:    nodeName(0),
		pods:    c.client.Resource(apiserver.Pods).Namespace(namespace),
		labels:  labels,
	}

	r.logf("creating %d pods", podsPerNode)
	if err := f.createNodeAndPods(ctx); err != nil {
		c.close(&err)
		return nil, err
	}
	return f, nil
}

// createNodeAndPods creates the fixture's Node, and podsPerNode running pods on it.
func (f *podFixture) createNodeAndPods(ctx context.Context) error {
	if err := f.createNodes(ctx, f.node); err != nil {
		return err
	}
	for i := range podsPerNode {
		createErr := f.createPod(ctx, i)
		assignErr := f.assignIP(ctx, i)
		if err := errors.Join(createErr, assignErr); err != nil {
			return err
		}
	}
	return nil
}

func podName(i int) string { return fmt.Sprintf("pod-%d", i) }

// podIP returns the IP of a pod in its 4-byte form.
func podIP(i int) net.IP { return net.IP{10, 64, byte(i >> 8), byte(i)} }

// createPod creates the pod with index i on the fixture's Node. The pod has no IP until assignIP is called.
func (f *podFixture) createPod(ctx context.Context, i int) error {
	pod := &unstructured.Unstructured{Object: map[string]any{
		"apiVersion": "v1",
		"kind":       "Pod",
		"metadata":   map[string]any{"name": podName(i)},
		"spec": map[string]any{
			"nodeName":                      f.node,
			"terminationGracePeriodSeconds": int64(1),
			"containers":                    []any{map[string]any{"name": "main", "image": "registry.invalid/image:1"}},
		},
	}}
	pod.SetLabels(f.labels)
	_, err := f.pods.Create(ctx, pod, metav1.CreateOptions{})
	return err
}

// patchStatus merges fields, a JSON object without its braces, into the status of a pod.
func (f *podFixture) patchStatus(ctx context.Context, pod int, fields string) error {
	patch := fmt.Appendf(nil, `{"status": {%s}}`, fields)
	_, err := f.pods.Patch(ctx, podName(pod), types.MergePatchType, patch, metav1.PatchOptions{}, "status")
	return err
}

// assignIP sets the IP of a pod and marks it as running.
func (f *podFixture) assignIP(ctx context.Context, pod int) error {
	fields := fmt.Sprintf(`"phase": "Running", "podIP": %[1]q, "podIPs": [{"ip": %[1]q}]`, podIP(pod))
	return f.patchStatus(ctx, pod, fields)
}

// releaseIP removes the IP from the status of a pod.
func (f *podFixture) releaseIP(ctx context.Context, pod int) error {
	return f.patchStatus(ctx, pod, `"podIP": null, "podIPs": null`)
}

// startAgent starts the Node's agent and waits until the agent has applied its configuration. kernel holds fields for
// the "kernel" section of that configuration. If kernel is nil, the agent has no kernel tables.
func (f *podFixture) startAgent(ctx context.Context, kernel map[string]any, presets ...string) (*daemon, error) {
	fields := map[string]any{"http": map[string]any{"debugAddress": "", "metricsAddress": metricsAddress}}
	if len(presets) > 0 {
		fields["presets"] = presets
	}
	if kernel != nil {
		dir, err := os.MkdirTemp(f.tempDir, "kernel-")
		if err != nil {
			return nil, err
		}
		f.stateDir = filepath.Join(dir, "state")
		section := map[string]any{"mode": "Enforce", "gracePeriod": kernelGracePeriod.String(), "stateDir": f.stateDir}
		maps.Copy(section, kernel)
		fields["kernel"] = section
	}

	agents, err := f.startAgents(ctx, f.server.Kubeconfig, []string{f.node}, agentOptions{fields: fields})
	if err != nil {
		return nil, err
	}
	agent := agents[0]

	err = pollUntil(ctx, "the agent is ready", time.Minute, statusPollInterval, func() (bool, error) {
		log, err := os.ReadFile(agent.logFile)
		applied := bytes.Contains(log, []byte(agentfleet.AppliedMessage))
		return applied, errors.Join(err, agent.checkRunning())
	})
	if err != nil {
		agent.kill()
		return nil, err
	}
	return agent, nil
}
