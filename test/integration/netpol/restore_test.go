//go:build linux && kernel

package netpol

import (
	"encoding/json"
	"fmt"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"github.com/unstale/unstale/test/framework/apiserver"
)

// TestRestoreAfterDisruption restarts or reconfigures the agent after it has removed set members. The agent must still
// restore those members when new pods reuse the IPs. The writer is down, so the policy works for the new pods only if
// the agent restores the members.
func TestRestoreAfterDisruption(t *testing.T) {
	t.Parallel()
	// Each disruption calls reuseIPs once, to start the successors of the deleted pods.
	disruptions := map[string]func(f *fixture, reuseIPs func()){
		"SIGKILL": func(f *fixture, reuseIPs func()) {
			f.agent.killProcess()
			f.agent.startProcess()
			f.agent.waitForPodSync()
			reuseIPs()
		},
		"reuse while agent is down": func(f *fixture, reuseIPs func()) {
			f.agent.killProcess()
			reuseIPs()
			f.agent.startProcess()
		},
		"reload": func(f *fixture, reuseIPs func()) {
			f.agent.reloadConfig(enforce, "azure-npm, aws-network-policy")
			reuseIPs()
		},
		"reload without preset": func(f *fixture, reuseIPs func()) {
			f.agent.reloadConfig(enforce, "")
			reuseIPs()
		},
		"switch to Report": func(f *fixture, reuseIPs func()) {
			f.agent.reloadConfig(report, npmPreset)
			reuseIPs()
		},
		"pause": func(f *fixture, reuseIPs func()) {
			f.agent.reloadConfig(enforce, npmPreset, "paused: true")
			reuseIPs()
		},
		"invalid file": func(f *fixture, reuseIPs func()) {
			f.agent.reloadConfig(enforce, npmPreset, `paused: "true"`)
			reuseIPs()
		},
	}
	for name, disrupt := range disruptions {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newFixture(t, enforce)
			f.writer.crash()
			f.deletePod(f.web)
			f.deletePod(f.db)
			f.waitForScrub(f.web, f.db)

			reuseIPs := func() {
				f.web = f.runPod("web", f.web.ip)
				f.db = f.runPod("db", f.db.ip)
			}
			disrupt(f, reuseIPs)
			f.waitForRestore()
			f.expectPolicyHolds()
		})
	}
}

// TestPolicyHoldsWhileAgentIsStopped gives scrubbed IPs to new web and db pods after the agent has stopped scrubbing. The writer
// has their members in its cache, and does not add them even when it catches up.
func TestPolicyHoldsWhileAgentIsStopped(t *testing.T) {
	t.Parallel()
	for name, stop := range map[string]func(*agent){
		"SIGTERM":                (*agent).stopProcess,
		"kernel section removed": func(a *agent) { a.reloadConfig(noKernelSection, "") },
	} {
		t.Run(name, func(t *testing.T) {
			runInBothModes(t, func(t *testing.T, m mode) {
				f := newFixture(t, m)
				for _, p := range []*pod{f.web, f.db} {
					p.stopSandbox()
					p.setStatus("Failed", withoutIP) // the writer ignores this
				}
				f.waitForScrub(f.web, f.db)
				stop(f.agent)

				f.writer.startLagging()
				f.web = f.runPod("web", f.web.ip)
				f.db = f.runPod("db", f.db.ip)
				f.expectPolicyHolds()
				f.writer.catchUp()
				f.expectPolicyHolds()

				// The next agent must not remove the members that the new pods need.
				f.agent.killProcess()
				f.agent.writeConfig(m, npmPreset)
				f.agent.startProcess()
				f.agent.waitForSweep()
				f.expectPolicyHolds()
			})
		})
	}
}

// TestStopDoesNotOpenPolicy stops the agent after the writer has cleaned up after a scrubbed pod. The writer has forgotten the
// members, so it would never remove them if the agent restored them.
func TestStopDoesNotOpenPolicy(t *testing.T) {
	t.Parallel()
	for name, release := range map[string]func(*fixture){
		"pod finishes unnoticed and is deleted": func(f *fixture) {
			f.web.stopSandbox()
			f.web.setStatus("Failed", withoutIP) // the writer ignores this
			f.waitForScrub(f.web)
			f.deletePod(f.web)
		},
		"pod loses its sandbox, fails and lingers": func(f *fixture) {
			f.web.stopSandbox()
			f.web.setSandboxCondition("False")
			f.waitForScrub(f.web)
			f.web.setStatus("Failed", withIP) // the kubelet leaves the IP in the status
		},
		"pod of a Job succeeds while the writer lags": func(f *fixture) {
			f.writer.startLagging()
			f.web.stopSandbox()
			f.web.setStatus("Succeeded", withIP)
			f.waitForScrub(f.web)
			f.writer.catchUp()
		},
		"pod loses its sandbox and gets another IP": func(f *fixture) {
			f.web.stopSandbox()
			f.web.setSandboxCondition("False")
			f.waitForScrub(f.web)
			f.web.ip = f.allocateIP()
			f.web.startSandbox()
			f.web.setStatus("Running", withIP)
			f.web.setSandboxCondition("True")
		},
	} {
		t.Run(name, func(t *testing.T) {
			runInBothModes(t, func(t *testing.T, m mode) {
				f := newFixture(t, m)
				ip := f.web.ip
				release(f)
				f.agent.waitForPodSync()
				f.agent.stopProcess()
				expectTCP(t, f.runPod("other", ip), f.db, blocked)
			})
		})
	}
}

// TestStopWhileWriterHasMissedDeletion shows the price of not restoring a deleted pod's members: the next db pod with its IP is
// unprotected until the agent runs again.
func TestStopWhileWriterHasMissedDeletion(t *testing.T) {
	runInBothModes(t, func(t *testing.T, m mode) {
		f := newFixture(t, m)
		f.writer.crash()
		f.deletePod(f.db)
		f.waitForScrub(f.db)
		f.agent.stopProcess()

		f.db = f.runPod("db", f.db.ip)
		expectTCP(t, f.other, f.db, map[mode]outcome{report: blocked, enforce: allowed}[m])

		f.agent.startProcess()
		f.waitForRestore()
		f.expectPolicyHolds()
	})
}

// TestLaggingWriterCatchesUpAroundStop scrubs the IP of the deleted web pod while the writer lags, and stops the agent. An
// unrelated pod with that IP must be blocked and the next web pod allowed, whenever the writer catches up.
func TestLaggingWriterCatchesUpAroundStop(t *testing.T) {
	t.Parallel()
	for _, when := range []string{"before the stop", "while stopped", "after the start"} {
		t.Run(when, func(t *testing.T) {
			runInBothModes(t, func(t *testing.T, m mode) {
				f := newFixture(t, m)
				reach := func(point string) {
					if point == when {
						f.writer.catchUp()
					}
				}
				f.writer.startLagging()
				f.deletePod(f.web)
				f.waitForScrub(f.web)
				f.agent.waitForSweep() // ends the release, so that only the tombstones remain
				reach("before the stop")
				f.agent.stopProcess()
				reach("while stopped")

				unrelated := f.runPod("other", f.web.ip)
				want := blocked
				if when == "after the start" && m == report {
					want = allowed
				}
				expectTCP(t, unrelated, f.db, want)

				f.agent.startProcess()
				f.agent.waitForSweep()
				expectTCP(t, unrelated, f.db, want)
				reach("after the start")
				f.agent.waitForSweep()
				expectTCP(t, unrelated, f.db, blocked)

				f.deletePod(unrelated)
				f.web = f.runPod("web", f.web.ip)
				f.waitForRestore()
				f.expectPolicyHolds()
			})
		})
	}
}

// TestRestoredMemberFollowsLabels verifies that the agent removes and adds a restored set member as the pod's labels
// change. The writer does not know about the member, so only the agent can maintain it.
func TestRestoredMemberFollowsLabels(t *testing.T) {
	runInBothModes(t, func(t *testing.T, m mode) {
		f := newFixture(t, m)
		f.writer.crash()
		f.deletePod(f.web)
		f.waitForScrub(f.web)
		f.web = f.runPod("web", f.web.ip)
		f.waitForRestore()
		f.expectPolicyHolds()

		// The pod no longer matches the policy. In Report mode, the stale member remains and still lets it through.
		f.web.setAppLabel("other")
		f.agent.waitForPodSync()
		wantMember := m == report
		f.waitForMember(webSet, f.web.ip, wantMember)
		expectTCP(t, f.web, f.db, blockedOnlyInEnforce(m))

		// The pod matches again.
		f.web.setAppLabel("web")
		f.waitForRestore()
		f.expectPolicyHolds()
	})
}

// TestFailedIPSetRestoreIsRetried makes the restore of a set member fail. The agent must report the failure with
// a metric and an Event on the pod. The agent must then restore the member once the set has room.
func TestFailedIPSetRestoreIsRetried(t *testing.T) {
	t.Parallel()
	f := newFixture(t, enforce)
	f.writer.crash()
	f.deletePod(f.web)
	f.waitForScrub(f.web)
	// The agent keeps a tombstone for each removed member, in order to restore the member later. The web pod was in
	// three sets.
	const members = 3 // ns-NAMESPACE, podlabel-app and podlabel-app:web
	f.agent.waitForMetric(`unstale_kernel_tombstones{target="npm-pods"}`, members)

	// Fill the set, so that adding the member for the next pod fails.
	var fillSet []string
	for i := range npmSetCapacity {
		fillSet = append(fillSet, fmt.Sprintf("add %s 192.0.2.%d", webSet, i))
	}
	f.applyIPSets(fillSet...)
	f.web = f.runPod("web", f.web.ip)
	f.agent.waitForMetric("unstale_kernel_restore_failures_total", 1)
	apiserver.Eventually(t, "a RestoreFailed Event", func() error {
		var events corev1.EventList
		body := f.api.GetJSON(t, "/api/v1/namespaces/"+f.namespace+"/events")
		must(t, json.Unmarshal(body, &events))
		for _, e := range events.Items {
			if e.Reason == "RestoreFailed" && e.Type == corev1.EventTypeWarning && e.InvolvedObject.UID == f.web.uid {
				return nil
			}
		}
		return fmt.Errorf("got %v", events.Items)
	})
	expectTCP(t, f.web, f.db, blocked)

	// Make room for the member.
	f.applyIPSets("del " + webSet + " 192.0.2.0")
	f.agent.waitForMetric(`unstale_kernel_restored_entries_total{target="npm-pods"}`, members)
	f.expectPolicyHolds()
}
