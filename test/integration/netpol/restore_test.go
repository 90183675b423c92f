//go:build linux && kernel

package netpol

import (
	"encoding/json"
	"fmt"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"github.com/unstale/unstale/test/framework/apiserver"
)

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
			f.agent.reloadConfig(enforce, "azure-npm, kube-router")
			reuseIPs()
		},
		"reload without preset": func(f *fixture, reuseIPs func()) {
			f.agent.reloadConfig(enforce, "")
			reuseIPs()
		},
		"reload without kernel section": func(f *fixture, reuseIPs func()) {
			f.agent.reloadConfig("", "")
			reuseIPs()
		},
		"switch to Report": func(f *fixture, reuseIPs func()) {
			f.agent.reloadConfig(report, f.product.preset)
			reuseIPs()
		},
	}
	for _, p := range []product{azureNPM, kubeRouter} {
		for name, disrupt := range disruptions {
			t.Run(p.preset+"/"+name, func(t *testing.T) {
				t.Parallel()
				f := newFixture(t, enforce, p)
				f.writer.crash()
				f.deletePod(f.web)
				f.deletePod(f.db)
				f.waitForScrub(f.web, f.db)

				disrupt(f, func() { f.web, f.db = f.runPod("web", f.web.ip), f.runPod("db", f.db.ip) })
				f.waitForRestore()
				f.expectPolicyHolds()
			})
		}
	}
}

func TestRestoredMemberFollowsLabels(t *testing.T) {
	runInBothModes(t, func(t *testing.T, m mode) {
		f := newFixture(t, m, azureNPM)
		f.writer.crash()
		f.deletePod(f.web)
		f.waitForScrub(f.web)
		f.web = f.runPod("web", f.web.ip)
		f.waitForRestore()
		f.expectPolicyHolds()

		f.web.setAppLabel("other")
		f.agent.waitForPodSync()
		f.waitForMember(azureNPM.webSet, f.web.ip, m == report)
		expectTCP(t, f.web, f.db, blockedOnlyInEnforce(m))

		f.web.setAppLabel("web")
		f.waitForRestore()
		f.expectPolicyHolds()
	})
}

func TestFailedRestoreIsReportedAndRetried(t *testing.T) {
	t.Parallel()
	f := newFixture(t, enforce, azureNPM)
	f.writer.crash()
	f.deletePod(f.web)
	f.waitForScrub(f.web)
	const members = 3 // ns-NAMESPACE, podlabel-app and podlabel-app:web
	f.agent.waitForMetric(`unstale_kernel_tombstones{target="npm-pods"}`, members)

	var fillSet []string
	for i := range npmSetCapacity {
		fillSet = append(fillSet, fmt.Sprintf("add %s 192.0.2.%d", azureNPM.webSet, i))
	}
	f.applyIPSets(fillSet...)
	f.web = f.runPod("web", f.web.ip)
	f.agent.waitForMetric("unstale_kernel_restore_failures_total", 1)
	apiserver.Eventually(t, "a RestoreFailed Event", func() error {
		var events corev1.EventList
		must(t, json.Unmarshal(f.api.GetJSON(t, "/api/v1/namespaces/"+f.namespace+"/events"), &events))
		for _, e := range events.Items {
			if e.Reason == "RestoreFailed" && e.Type == corev1.EventTypeWarning && e.InvolvedObject.UID == f.web.uid {
				return nil
			}
		}
		return fmt.Errorf("got %v", events.Items)
	})
	expectTCP(t, f.web, f.db, blocked)

	f.applyIPSets("del " + azureNPM.webSet + " 192.0.2.0")
	f.agent.waitForMetric(`unstale_kernel_restored_entries_total{target="npm-pods"}`, members)
	f.expectPolicyHolds()
}
