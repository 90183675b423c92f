package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/dynamic"

	"github.com/unstale/unstale/dataplane/cri"
	"github.com/unstale/unstale/test/framework/apiserver"
	"github.com/unstale/unstale/test/framework/node"
)

// sandboxPollInterval is how often the recorder lists sandboxes.
const sandboxPollInterval = 100 * time.Millisecond

// recorder records the pods and sandboxes of one scenario. Each scenario runs in its own namespace.
type recorder struct {
	client     dynamic.Interface
	containerd *node.Containerd
	kubelet    *node.Kubelet
	cri        *cri.Client
	namespace  string
	startTime  time.Time

	mu            sync.Mutex
	events        []node.Event           // guarded by mu
	pods          map[string]*corev1.Pod // by name; guarded by mu
	lastEventTime time.Time              // guarded by mu
}

func (r *recorder) podClient() dynamic.ResourceInterface {
	return r.client.Resource(apiserver.Pods).Namespace(r.namespace)
}

// recordScenario creates the namespace, runs the steps of s and writes the recording to file.
func (r *recorder) recordScenario(ctx context.Context, s scenario, file string) error {
	r.startTime = time.Now()
	r.pods = map[string]*corev1.Pod{}

	namespace := &unstructured.Unstructured{Object: map[string]any{
		"apiVersion": "v1", "kind": "Namespace", "metadata": map[string]any{"name": r.namespace},
	}}
	namespaces := r.client.Resource(corev1.SchemeGroupVersion.WithResource("namespaces"))
	if _, err := namespaces.Create(ctx, namespace, metav1.CreateOptions{}); err != nil {
		return err
	}
	if err := r.runSteps(ctx, s.steps); err != nil {
		return err
	}

	// runSteps has waited for the recording goroutines, so r.events no longer changes.
	var recording bytes.Buffer
	for _, event := range r.events {
		if err := json.NewEncoder(&recording).Encode(event); err != nil {
			return err
		}
	}
	return os.WriteFile(file, recording.Bytes(), 0o644)
}

// runSteps runs the steps in order while it records pod and sandbox changes. It stops at the first error.
func (r *recorder) runSteps(ctx context.Context, steps []step) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	// Canceling ctx also closes the watch, which ends recordPods.
	watcher, err := r.podClient().Watch(ctx, metav1.ListOptions{})
	if err != nil {
		return err
	}
	wg.Go(func() { r.recordPods(watcher) })
	wg.Go(func() { r.recordSandboxes(ctx) })

	for _, step := range steps {
		if err := step(ctx, r); err != nil {
			return err
		}
	}
	return nil
}

// addEventLocked timestamps an event, appends it to the recording and prints it. The caller must hold r.mu.
func (r *recorder) addEventLocked(event node.Event) {
	r.lastEventTime = time.Now()
	event.At = r.lastEventTime.Sub(r.startTime).Round(time.Millisecond)
	r.events = append(r.events, event)

	summary := event.Action
	if pod := event.Pod; pod != nil {
		summary = fmt.Sprint(event.Type, " ", pod.Name, " ", pod.Status.Phase, " ", pod.Status.PodIPs)
	} else if event.Sandboxes != nil {
		summary = fmt.Sprint("sandboxes ", *event.Sandboxes)
	}
	fmt.Printf("  %8s %s\n", event.At, summary)
}

// recordAction adds a description of the current step to the recording.
func (r *recorder) recordAction(format string, args ...any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.addEventLocked(node.Event{Action: fmt.Sprintf(format, args...)})
}

// recordPods records watch events and keeps r.pods current until the watch is closed.
func (r *recorder) recordPods(watcher watch.Interface) {
	for event := range watcher.ResultChan() {
		object, ok := event.Object.(*unstructured.Unstructured)
		if !ok {
			continue
		}
		pod := &corev1.Pod{}
		if err := runtime.DefaultUnstructuredConverter.FromUnstructured(object.Object, pod); err != nil {
			r.recordAction("failed to decode pod: %v", err)
			continue
		}
		pod.ManagedFields = nil

		r.mu.Lock()
		r.addEventLocked(node.Event{Type: string(event.Type), Pod: pod})
		if event.Type == watch.Deleted {
			delete(r.pods, pod.Name)
		} else {
			r.pods[pod.Name] = pod
		}
		r.mu.Unlock()
	}
}

// recordSandboxes polls the container runtime and records each change until ctx is canceled. Failed polls are skipped.
func (r *recorder) recordSandboxes(ctx context.Context) {
	var previous []node.Sandbox
	wait.UntilWithContext(ctx, func(ctx context.Context) {
		current, err := r.listSandboxes(ctx)
		if err != nil || reflect.DeepEqual(current, previous) {
			return
		}
		previous = current
		r.mu.Lock()
		defer r.mu.Unlock()
		r.addEventLocked(node.Event{Sandboxes: &current})
	}, sandboxPollInterval)
}

// listSandboxes returns the sandboxes in the scenario's namespace, sorted by pod UID.
func (r *recorder) listSandboxes(ctx context.Context) ([]node.Sandbox, error) {
	all, err := r.cri.Sandboxes(ctx)
	if err != nil {
		return nil, err
	}
	sandboxes := []node.Sandbox{} // encoded as [] rather than null
	for _, s := range all {
		if s.Pod.Namespace != r.namespace {
			continue
		}
		sandbox := node.Sandbox{Namespace: s.Pod.Namespace, Name: s.Pod.Name, UID: s.Pod.UID, Ready: s.Ready}
		for _, ip := range s.IPs {
			sandbox.IPs = append(sandbox.IPs, ip.String())
		}
		sandboxes = append(sandboxes, sandbox)
	}
	slices.SortFunc(sandboxes, func(a, b node.Sandbox) int { return strings.Compare(a.UID, b.UID) })
	return sandboxes, nil
}
