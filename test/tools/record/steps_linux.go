package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/wait"

	"github.com/unstale/unstale/test/framework/node"
)

const (
	// waitTimeout bounds each step that waits for a condition.
	waitTimeout = 4 * time.Minute
	// idlePeriod is the time without events after which the node is considered idle.
	idlePeriod = 5 * time.Second
)

// step is one action or wait in a scenario.
type step func(context.Context, *recorder) error

// createPod creates a pod with one pause container, after applying options to its spec.
func createPod(name string, options ...func(*corev1.PodSpec)) step {
	return func(ctx context.Context, r *recorder) error {
		pod := &corev1.Pod{
			TypeMeta:   metav1.TypeMeta{APIVersion: "v1", Kind: "Pod"},
			ObjectMeta: metav1.ObjectMeta{Name: name},
			Spec: corev1.PodSpec{
				NodeName:   nodeName,
				Containers: []corev1.Container{{Name: "main", Image: node.Image, ImagePullPolicy: corev1.PullNever}},
			},
		}
		for _, option := range options {
			option(&pod.Spec)
		}
		object, err := runtime.DefaultUnstructuredConverter.ToUnstructured(pod)
		if err != nil {
			return err
		}
		r.recordAction("create pod %s", name)
		_, err = r.podClient().Create(ctx, &unstructured.Unstructured{Object: object}, metav1.CreateOptions{})
		return err
	}
}

// deletePod deletes a pod. A grace period of 0 is a force deletion.
func deletePod(name string, gracePeriodSeconds int64) step {
	return func(ctx context.Context, r *recorder) error {
		r.recordAction("delete pod %s, grace period %ds", name, gracePeriodSeconds)
		return r.podClient().Delete(ctx, name, metav1.DeleteOptions{GracePeriodSeconds: &gracePeriodSeconds})
	}
}

// killSandbox sends SIGKILL to the sandbox process of a pod.
func killSandbox(name string) step {
	const filter = `labels."io.kubernetes.pod.name"==%s,labels."io.kubernetes.pod.namespace"==%s,labels."io.cri-containerd.kind"==sandbox`
	return func(_ context.Context, r *recorder) error {
		out, err := r.containerd.Ctr("containers", "list", "--quiet", fmt.Sprintf(filter, name, r.namespace)).CombinedOutput()
		if err != nil {
			return fmt.Errorf("find the sandbox of pod %s: %w: %s", name, err, out)
		}
		id := strings.TrimSpace(string(out))
		if id == "" {
			return fmt.Errorf("pod %s has no sandbox", name)
		}

		r.recordAction("kill the sandbox of pod %s", name)
		return r.containerd.Kill(id)
	}
}

func disableNetwork(_ context.Context, r *recorder) error {
	r.recordAction("disable the pod network")
	return r.containerd.DisableNetwork()
}

func enableNetwork(_ context.Context, r *recorder) error {
	r.recordAction("enable the pod network")
	return r.containerd.EnableNetwork()
}

func stopKubelet(_ context.Context, r *recorder) error {
	r.recordAction("stop the kubelet")
	return r.kubelet.Stop()
}

func startKubelet(_ context.Context, r *recorder) error {
	r.recordAction("start the kubelet")
	return r.kubelet.Start()
}

// writeManifest returns a step that creates a static pod by writing its manifest to the kubelet's manifest directory.
func writeManifest(name string) step {
	const format = `{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": %q, "namespace": %q}, "spec": {"containers": [{"name": "main", "image": %q, "imagePullPolicy": "Never"}]}}`
	return func(_ context.Context, r *recorder) error {
		r.recordAction("write the manifest of the static pod %s", name)
		manifest := fmt.Appendf(nil, format, name, r.namespace, node.Image)
		return os.WriteFile(filepath.Join(r.kubelet.Manifests, name+".json"), manifest, 0o600)
	}
}

// removeManifest deletes a static pod.
func removeManifest(name string) step {
	return func(_ context.Context, r *recorder) error {
		r.recordAction("remove the manifest of the static pod %s", name)
		return os.Remove(filepath.Join(r.kubelet.Manifests, name+".json"))
	}
}

// waitUntil polls the condition function until the function returns true or waitTimeout expires. It holds r.mu during
// each call. description completes the error message "wait until ...".
func (r *recorder) waitUntil(ctx context.Context, description string, condition func() bool) error {
	err := wait.PollUntilContextTimeout(ctx, 50*time.Millisecond, waitTimeout, true, func(context.Context) (bool, error) {
		r.mu.Lock()
		defer r.mu.Unlock()
		return condition(), nil
	})
	if err != nil {
		return fmt.Errorf("wait until %s: %w", description, err)
	}
	return nil
}

// waitForRunning waits until a pod is running, has an IP and is not terminating.
func waitForRunning(name string) step {
	return func(ctx context.Context, r *recorder) error {
		return r.waitUntil(ctx, "pod "+name+" is running with an IP", func() bool {
			pod := r.pods[name]
			if pod == nil || pod.DeletionTimestamp != nil {
				return false
			}
			return pod.Status.Phase == corev1.PodRunning && len(pod.Status.PodIPs) > 0
		})
	}
}

func waitForPhase(name string, phase corev1.PodPhase) step {
	return func(ctx context.Context, r *recorder) error {
		return r.waitUntil(ctx, fmt.Sprintf("pod %s is in phase %s", name, phase), func() bool {
			return r.pods[name] != nil && r.pods[name].Status.Phase == phase
		})
	}
}

func waitForDeletion(name string) step {
	return func(ctx context.Context, r *recorder) error {
		return r.waitUntil(ctx, "pod "+name+" is deleted", func() bool { return r.pods[name] == nil })
	}
}

// waitForNewIP returns a step that waits until a pod's IP changes. The pod must already exist when the step starts.
func waitForNewIP(name string) step {
	return func(ctx context.Context, r *recorder) error {
		r.mu.Lock()
		oldIP := r.pods[name].Status.PodIP
		r.mu.Unlock()
		return r.waitUntil(ctx, "pod "+name+" has a new IP", func() bool {
			pod := r.pods[name]
			return pod != nil && pod.Status.PodIP != "" && pod.Status.PodIP != oldIP
		})
	}
}

// waitForNoSandboxes waits until the most recently recorded list of sandboxes is empty.
func waitForNoSandboxes(ctx context.Context, r *recorder) error {
	return r.waitUntil(ctx, "all sandboxes are removed", func() bool {
		for _, event := range slices.Backward(r.events) {
			if event.Sandboxes != nil {
				return len(*event.Sandboxes) == 0
			}
		}
		return false
	})
}

// waitUntilIdle waits until no event has been recorded for idlePeriod.
func waitUntilIdle(ctx context.Context, r *recorder) error {
	return r.waitUntil(ctx, "the node is idle", func() bool { return time.Since(r.lastEventTime) > idlePeriod })
}

// sleep lets the given time pass, so that the recording shows what the kubelet does in the meantime.
func sleep(d time.Duration) step {
	return func(ctx context.Context, _ *recorder) error {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(d):
			return nil
		}
	}
}
