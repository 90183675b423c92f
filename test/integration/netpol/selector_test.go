//go:build linux && kernel

package netpol

import "testing"

// fixture is a node with a writer, an agent and three pods. The policy allows web, but not other, to reach db.
type fixture struct {
	*node
	mode           mode
	writer         *writer
	agent          *agent
	web, db, other *pod
}

// newFixture starts the writer, the pods web, db and other, and an agent in mode m. It then checks that
// only web can connect to db.
func newFixture(t *testing.T, m mode) *fixture {
	t.Helper()
	n := newNode(t)
	f := &fixture{node: n, mode: m, writer: startWriter(n)}
	f.web = n.runPod("web", n.allocateIP())
	f.db = n.runPod("db", n.allocateIP())
	f.other = n.runPod("other", n.allocateIP())
	f.agent = startAgent(n, m, npmPreset)
	f.expectPolicyHolds()
	return f
}

// expectPolicyHolds checks that the web pod can connect to the db pod, and that the pod f.other cannot.
func (f *fixture) expectPolicyHolds() {
	f.t.Helper()
	expectTCP(f.t, f.web, f.db, allowed)
	expectTCP(f.t, f.other, f.db, blocked)
}

// waitForScrub waits for a sweep, and then checks the ipsets of the given web and db pods. The pods' IPs must be gone
// in Enforce mode, and must remain in Report mode. Without this check, an agent that does nothing would pass most
// tests.
func (f *fixture) waitForScrub(pods ...*pod) {
	f.t.Helper()
	f.agent.waitForSweep()
	sets := map[string]string{"web": webSet, "db": dbSet}
	for _, p := range pods {
		wantMember := f.mode == report
		f.expectMember(sets[p.app], p.ip, wantMember)
	}
}

// waitForRestore waits until the IPs of web and db are in the policy's ipsets. It then waits for a sweep, which must
// not remove the IPs again.
func (f *fixture) waitForRestore() {
	f.t.Helper()
	for set, p := range map[string]*pod{webSet: f.web, dbSet: f.db} {
		f.waitForMember(set, p.ip, true)
		f.waitForMember(npmSetName("ns-"+f.namespace), p.ip, true)
	}
	f.agent.waitForSweep()
}

// testPodRegainsIP recreates a pod's sandbox with the same IP while the writer lags. The writer never sees the pod
// without its IP, so only the agent can restore the pod's set members.
func testPodRegainsIP(f *fixture, p *pod) {
	f.writer.startLagging()
	p.stopSandbox()
	p.setStatus("Running", withoutIP)
	f.waitForScrub(p)

	p.startSandbox()
	p.setStatus("Running", withIP)
	f.writer.catchUp()
	f.waitForRestore()
	f.expectPolicyHolds()
}

// TestProtectedPodRegainsIP verifies that the policy protects db again after its sandbox is recreated with the same IP.
func TestProtectedPodRegainsIP(t *testing.T) {
	runInBothModes(t, func(t *testing.T, m mode) {
		f := newFixture(t, m)
		testPodRegainsIP(f, f.db)
	})
}

// TestAllowedPodRegainsIP verifies that web can reach db again after its sandbox is recreated with the same IP.
func TestAllowedPodRegainsIP(t *testing.T) {
	runInBothModes(t, func(t *testing.T, m mode) {
		f := newFixture(t, m)
		testPodRegainsIP(f, f.web)
	})
}

// TestLiveSandboxKeepsMembers clears the IPs in the status of two pods while their sandboxes keep running. The agent
// must keep the pods' set members. The writer lags, so that only the agent could remove the members.
func TestLiveSandboxKeepsMembers(t *testing.T) {
	runInBothModes(t, func(t *testing.T, m mode) {
		f := newFixture(t, m)
		f.writer.startLagging()
		f.web.setStatus("Running", withoutIP)
		f.db.setStatus("Running", withoutIP)
		f.agent.waitForSweep()
		f.expectPolicyHolds()
	})
}

// TestSuccessorOfFailedPodIsProtected verifies that the policy protects a pod that reuses the IP of a failed pod. Even
// a healthy NPM ignores a pod that fails without an IP. NPM therefore keeps the set member in its cache, and does not
// add the member for the next pod with that IP. The agent must restore the member.
func TestSuccessorOfFailedPodIsProtected(t *testing.T) {
	runInBothModes(t, func(t *testing.T, m mode) {
		f := newFixture(t, m)
		f.db.stopSandbox()
		f.db.setStatus("Failed", withoutIP)
		f.waitForScrub(f.db)

		f.db = f.runPod("db", f.db.ip)
		f.waitForRestore()
		f.expectPolicyHolds()
	})
}

// TestSuccessorIsAllowedWhileWriterIsDown verifies that the agent restores a removed set member when another web pod
// gets the IP. Otherwise, the removal would block legitimate traffic until the writer is back.
func TestSuccessorIsAllowedWhileWriterIsDown(t *testing.T) {
	runInBothModes(t, func(t *testing.T, m mode) {
		f := newFixture(t, m)
		f.writer.crash()
		f.deletePod(f.web)
		f.waitForScrub(f.web)

		f.web = f.runPod("web", f.web.ip)
		f.waitForRestore()
		f.expectPolicyHolds()

		// The policy must also hold after the writer has rebuilt its sets.
		f.writer.restart()
		f.agent.waitForSweep()
		f.expectPolicyHolds()
	})
}

// TestUnrelatedSuccessorIsBlocked gives web's IP to an unrelated pod while the writer is down. In Enforce mode, the new
// pod must not inherit web's access to db.
func TestUnrelatedSuccessorIsBlocked(t *testing.T) {
	runInBothModes(t, func(t *testing.T, m mode) {
		f := newFixture(t, m)
		f.writer.crash()
		f.deletePod(f.web)
		f.waitForScrub(f.web)

		unrelated := f.runPod("other", f.web.ip)
		f.agent.waitForSweep()
		expectTCP(t, unrelated, f.db, blockedOnlyInEnforce(f.mode))

		// The agent still remembers the removed member, and must restore the member when a web pod gets the IP next.
		f.deletePod(unrelated)
		f.web = f.runPod("web", f.web.ip)
		f.waitForRestore()
		f.expectPolicyHolds()
	})
}

// TestReuseWithinGracePeriod reuses IPs before the agent has swept them. The agent must remove only the set members
// that do not match the new pods.
func TestReuseWithinGracePeriod(t *testing.T) {
	runInBothModes(t, func(t *testing.T, m mode) {
		f := newFixture(t, m)
		secondWeb := f.runPod("web", f.allocateIP())
		f.agent.waitForPodSync()
		f.writer.crash()

		// Reuse three IPs: one for a pod with a different label, and two for pods with the same label as before.
		var unrelated *pod
		f.agent.whileSuspended(func() {
			f.deletePod(secondWeb)
			unrelated = f.runPod("other", secondWeb.ip)
			f.deletePod(f.web)
			f.web = f.runPod("web", f.web.ip)
			f.deletePod(f.db)
			f.db = f.runPod("db", f.db.ip)
		})
		f.agent.waitForSweep()

		f.expectPolicyHolds()
		expectTCP(t, unrelated, f.db, blockedOnlyInEnforce(m))
		// The unrelated pod belongs in these sets, because it has the same namespace and also has an app label.
		f.expectMember(npmSetName("ns-"+f.namespace), unrelated.ip, true)
		f.expectMember(npmSetName("podlabel-app"), unrelated.ip, true)
	})
}
