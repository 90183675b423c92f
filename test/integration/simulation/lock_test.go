package simulation

import (
	"regexp"
	"testing"
	"time"

	"github.com/unstale/unstale/status/kube"
)

// TestLockOfServerStays uses a trusted target, which would release the lock if the agents forgot the Node.
func TestLockOfServerStays(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.targetConfig = "lock: true, trusted: true"
		f.addNodes("server", "worker")
		f.nodes["server"].Labels = map[string]string{kube.EtcdRole: "true"}
		agents := f.startCluster(2)
		expectBlocked := func() {
			f.Helper()
			f.consistently(4*gracePeriod, f.hasEntries("server"))
			f.expect(f.isReady, func() error { return compare("blocked", f.report.Status.Blocked, int64(len(f.widgets))) })
		}

		// The watch misses the deletions, so the role is known only from an earlier list.
		f.setDown(true)
		f.deleteNode("server")
		f.deleteNode("worker")
		f.compact()
		f.setDown(false)
		expectBlocked()
		f.expect(f.hasNoEntries("worker"))

		for _, agent := range agents {
			f.reconfigure(agent, "maxRemovals: 7")
		}
		expectBlocked()

		f.stopCleanly(agents...)
		f.start(0, agents...)
		expectBlocked()

		f.start(time.Hour, "successor")
		f.advance(time.Minute)
		f.stopCleanly(agents...)
		expectBlocked()
		if metrics := f.get("successor", "/metrics"); !regexp.MustCompile(`(?m)^unstale_entries\{class="Blocked",.*\} 6$`).MatchString(metrics) {
			f.Errorf("UnstaleEntriesBlocked would not fire:\n%s", metrics)
		}

		f.targetConfig = "trusted: true" // a server's other entries go as usual
		f.reconfigure("successor", "")
		f.eventually(3*gracePeriod, f.hasNoEntries("server"))
	})
}
