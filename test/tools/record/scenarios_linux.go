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
	{"graceful-deletion", []step{
		createPod("a"), waitForRunning("a"),
		deletePod("a", 30), waitForDeletion("a"), waitUntilIdle,
	}},
	{"sandbox-crash", []step{
		createPod("a"), waitForRunning("a"),
		killSandbox("a"), waitForNewIP("a"), waitUntilIdle,
		deletePod("a", 1), waitForDeletion("a"), waitUntilIdle,
	}},
	{"sandbox-crash-without-network", []step{
		createPod("a"), waitForRunning("a"),
		disableNetwork, killSandbox("a"), sleep(60 * time.Second),
		enableNetwork, waitForNewIP("a"), waitUntilIdle,
		deletePod("a", 1), waitForDeletion("a"), waitUntilIdle,
	}},
	{"network-not-ready", []step{
		disableNetwork, createPod("a"), sleep(20 * time.Second),
		enableNetwork, waitForRunning("a"),
		deletePod("a", 1), waitForDeletion("a"), waitUntilIdle,
	}},
	{"force-deletion", []step{
		createPod("a", ignoreSignals), waitForRunning("a"),
		deletePod("a", 0), waitForDeletion("a"), waitUntilIdle,
	}},
	{"force-deletion-kubelet-down", []step{
		createPod("a"), waitForRunning("a"),
		stopKubelet, deletePod("a", 0), sleep(90 * time.Second),
		startKubelet, waitForNoSandboxes, waitUntilIdle,
	}},
	{"name-reuse", []step{
		createPod("a", ignoreSignals), waitForRunning("a"),
		deletePod("a", 0), waitForDeletion("a"),
		createPod("a"), waitForRunning("a"), waitUntilIdle,
		deletePod("a", 1), waitForDeletion("a"), waitUntilIdle,
	}},
	{"job", []step{
		createPod("done", exitAfter("3s", "0"), neverRestart), createPod("failed", exitAfter("3s", "1"), neverRestart),
		waitForPhase("done", corev1.PodSucceeded), waitForPhase("failed", corev1.PodFailed), waitUntilIdle,
		deletePod("done", 1), deletePod("failed", 1), waitForDeletion("done"), waitForDeletion("failed"), waitUntilIdle,
	}},
	{"active-deadline", []step{
		createPod("a", ignoreSignals, func(spec *corev1.PodSpec) { spec.ActiveDeadlineSeconds = new(int64(5)) }),
		waitForPhase("a", corev1.PodFailed), waitUntilIdle,
		deletePod("a", 1), waitForDeletion("a"), waitUntilIdle,
	}},
	{"container-restarts", []step{
		createPod("a", exitAfter("2s", "1")), waitForRunning("a"), sleep(40 * time.Second),
		deletePod("a", 1), waitForDeletion("a"), waitUntilIdle,
	}},
	{"kubelet-restarts", []step{
		createPod("a"), waitForRunning("a"),
		stopKubelet, killSandbox("a"), sleep(15 * time.Second),
		startKubelet, waitForNewIP("a"), waitUntilIdle,
		deletePod("a", 1), waitForDeletion("a"), waitUntilIdle,
	}},
	{"host-network", []step{
		createPod("a", func(spec *corev1.PodSpec) { spec.HostNetwork = true }), waitForRunning("a"),
		deletePod("a", 1), waitForDeletion("a"), waitUntilIdle,
	}},
	{"static-pod", []step{
		writeManifest("s"), waitForRunning(mirrorPodName),
		deletePod(mirrorPodName, 0), waitForDeletion(mirrorPodName), waitForRunning(mirrorPodName), waitUntilIdle,
		removeManifest("s"), waitForDeletion(mirrorPodName), waitUntilIdle,
	}},
	{"pod-churn", podChurnSteps()},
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
			steps = append(steps, waitForRunning(podName(i)), deletePod(podName(i), int64(i%2)))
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
func exitAfter(duration, code string) func(*corev1.PodSpec) {
	return func(spec *corev1.PodSpec) { spec.Containers[0].Args = []string{duration, code} }
}
