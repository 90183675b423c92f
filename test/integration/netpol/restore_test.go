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
			f.agent.reloadConfig(enforce, "azure-npm, cilium")
			reuseIPs()
		},
		"reload without preset": func(f *fixture, reuseIPs func()) {
			f.agent.reloadConfig(enforce, "")
			reuseIPs()
		},
		"reload without kernel section": func(f *fixture, reuseIPs func()) {
			f.agent.reloadConfig(noKernelSection, "")
			reuseIPs()
		},
		"switch to Report": func(f *fixture, reuseIPs func()) {
			f.agent.reloadConfig(report, npmPreset)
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
