package main

import (
	"fmt"
	"time"

	corev1 "k8s.io/api/core/v1"
)

// scenario is a sequence of steps. Its name is used for its namespace and its recording.
type scenario struct {
	name  string
	steps []step
}

// mirrorPodName is the name of the mirror pod of the static pod "s".
const mirrorPodName = "s-" + nodeName

var scenarios = []scenario{
	{name: "graceful-deletion", steps: []step{
		createPod("a"), waitForRunning("a"),
		deletePod("a", 30), waitForDeletion("a"), waitUntilIdle,
	}},
	{name: "sandbox-crash", steps: []step{
		createPod("a"), waitForRunning("a"),
		killSandbox("a"), waitForNewIP("a"), waitUntilIdle,
		deletePod("a", 1), waitForDeletion("a"), waitUntilIdle,
	}},
	{name: "sandbox-crash-without-network", steps: []step{
		createPod("a"), waitForRunning("a"),
		disableNetwork, killSandbox("a"), sleep(60 * time.Second),
		enableNetwork, waitForNewIP("a"), waitUntilIdle,
		deletePod("a", 1), waitForDeletion("a"), waitUntilIdle,
	}},
	{name: "network-not-ready", steps: []step{
		disableNetwork, createPod("a"), sleep(20 * time.Second),
		enableNetwork, waitForRunning("a"),
		deletePod("a", 1), waitForDeletion("a"), waitUntilIdle,
	}},
	{name: "force-deletion", steps: []step{
		createPod("a", ignoreSignals), waitForRunning("a"),
		deletePod("a", 0), waitForDeletion("a"), waitUntilIdle,
	}},
	{name: "force-deletion-kubelet-down", steps: []step{
		createPod("a"), waitForRunning("a"),
		stopKubelet, deletePod("a", 0), sleep(90 * time.Second),
		startKubelet, waitForNoSandboxes, waitUntilIdle,
	}},
	{name: "name-reuse", steps: []step{
		createPod("a", ignoreSignals), waitForRunning("a"),
		deletePod("a", 0), waitForDeletion("a"),
		createPod("a"), waitForRunning("a"), waitUntilIdle,
		deletePod("a", 1), waitForDeletion("a"), waitUntilIdle,
	}},
	{name: "job", steps: []step{
		createPod("done", exitAfter("3s", "0"), neverRestart), createPod("failed", exitAfter("3s", "1"), neverRestart),
		waitForPhase("done", corev1.PodSucceeded), waitForPhase("failed", corev1.PodFailed), waitUntilIdle,
		deletePod("done", 1), deletePod("failed", 1), waitForDeletion("done"), waitForDeletion("failed"), waitUntilIdle,
	}},
	{name: "active-deadline", steps: []step{
		createPod("a", ignoreSignals, func(spec *corev1.PodSpec) { spec.ActiveDeadlineSeconds = new(int64(5)) }),
		waitForPhase("a", corev1.PodFailed), waitUntilIdle,
		deletePod("a", 1), waitForDeletion("a"), waitUntilIdle,
	}},
	{name: "container-restarts", steps: []step{
		createPod("a", exitAfter("2s", "1")), waitForRunning("a"), sleep(40 * time.Second),
		deletePod("a", 1), waitForDeletion("a"), waitUntilIdle,
	}},
	{name: "kubelet-restarts", steps: []step{
		createPod("a"), waitForRunning("a"),
		stopKubelet, killSandbox("a"), sleep(15 * time.Second),
		startKubelet, waitForNewIP("a"), waitUntilIdle,
		deletePod("a", 1), waitForDeletion("a"), waitUntilIdle,
	}},
	{name: "host-network", steps: []step{
		createPod("a", func(spec *corev1.PodSpec) { spec.HostNetwork = true }), waitForRunning("a"),
		deletePod("a", 1), waitForDeletion("a"), waitUntilIdle,
	}},
	{name: "static-pod", steps: []step{
		writeManifest("s"), waitForRunning(mirrorPodName),
		deletePod(mirrorPodName, 0), waitForDeletion(mirrorPodName), waitForRunning(mirrorPodName), waitUntilIdle,
		removeManifest("s"), waitForDeletion(mirrorPodName), waitUntilIdle,
	}},
	{name: "pod-churn", steps: podChurnSteps()},
}

// podChurnSteps creates and deletes three rounds of four pods. Every other pod is force-deleted.
func podChurnSteps() []step {
	var steps []step
	for round := range 3 {
		podName := func(i int) string { return fmt.Sprintf("p%d-%d", round, i) }
		for i := range 4 {
			steps = append(steps, createPod(podName(i)))
		}
		for i := range 4 {
			gracePeriodSeconds := int64(i % 2) // 0 is a force deletion
			steps = append(steps, waitForRunning(podName(i)), deletePod(podName(i), gracePeriodSeconds))
		}
		for i := range 4 {
			steps = append(steps, waitForDeletion(podName(i)))
		}
	}
	return append(steps, waitForNoSandboxes, waitUntilIdle)
}

// ignoreSignals makes the container ignore SIGTERM, so that the kubelet has to kill it.
func ignoreSignals(spec *corev1.PodSpec) { spec.Containers[0].Args = []string{"ignore-signals"} }

func neverRestart(spec *corev1.PodSpec) { spec.RestartPolicy = corev1.RestartPolicyNever }

// exitAfter makes the container exit with the given code after a duration such as "3s".
// The program in test/framework/node/pause interprets these arguments.
func exitAfter(duration, code string) func(*corev1.PodSpec) {
	return func(spec *corev1.PodSpec) { spec.Containers[0].Args = []string{duration, code} }
}
