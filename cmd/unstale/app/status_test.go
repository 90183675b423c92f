package app

import (
	"testing"
	"time"

	rbacv1 "k8s.io/api/rbac/v1"

	"github.com/unstale/unstale/deploy"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/test/framework/apiserver"
)

func TestStatus(t *testing.T) {
	t.Parallel()
	f := newFixtureOn(t, apiserver.Start(t)) // the test lists all SweepReports
	status := func(args ...string) result {
		t.Helper()
		return runCLI(t, append([]string{"status", "--kubeconfig", f.kubeconfig}, args...)...)
	}
	status().expect(t, exitFailed, "has no SweepReport")

	// The report has a custom name.
	f.createReport()
	status().expect(t, exitOK, f.namespace+": NoData").expectAbsent(t, "Report\n", "problems")
	status("--exit-code").expect(t, exitAttention)
	f.setReport("gone-a", 0)
	f.server.PatchStatus(t, v1alpha1.SweepReports, "", f.namespace,
		`{"status": {"mode": "Enforce", "conditions": [{"type": "Ready", "status": "True", "reason": "AsExpected", "message": "", "lastTransitionTime": "2026-07-01T12:00:00Z"}]}}`)
	status("--exit-code").expect(t, exitOK, "Healthy", "Mode: Enforce", "Agents: 1")
	runCLI(t, "plan", "--kubeconfig", f.kubeconfig).expect(t, exitOK, "Keep AgentWithoutNode")

	// A user who cannot list SweepReports gets an RBAC hint instead of "has no SweepReport".
	user := apiserver.Unique("user")
	f.server.Grant(t, user, rbacv1.PolicyRule{APIGroups: []string{"unstale.dev"}, Resources: []string{"sweepreports"}, Verbs: []string{"get"}})
	status("--as", user).expect(t, exitFailed, "lacks this rule")
	status("--as", user, f.namespace).expect(t, exitOK, "Healthy")

	f.server.PatchStatus(t, v1alpha1.SweepReports, "", f.namespace, `{"status": {"lastHeartbeatTime": "`+time.Now().Add(-8*time.Minute).UTC().Format(time.RFC3339)+`"}}`)
	status("--exit-code").expect(t, exitAttention, "Stale (last heartbeat 8m").expectAbsent(t, "Agents:", "problems")
	status("-o", "json").expect(t, exitOK, `"health": "Stale"`, `"status": "Unknown"`)

	f.server.Apply(t, "", deploy.SweepReport)
	status().expect(t, exitUsage, "specify one of", f.namespace)
	status("nonesuch").expect(t, exitFailed, "has no SweepReport nonesuch")
	status("--as", user).expect(t, exitOK, "unstale: NoData")
}
