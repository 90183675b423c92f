//go:build linux && e2e

package e2e

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/unstale/unstale/agent/server"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status"
)

// getDebug decodes a response of the agent's debug endpoint into out. The agent uses the host network and listens on
// loopback, so the request is sent from the machine's network namespace.
func (m *machine) getDebug(path string, out any) error {
	if !m.isPoweredOn() {
		return fmt.Errorf("%s is off", m.name())
	}
	const defaultDebugAddress = "127.0.0.1:7950"
	url := "http://" + defaultDebugAddress + "/debug/" + path
	curl := m.containerd.Command("curl", "--silent", "--fail", "--noproxy", "*", "--max-time", "10", url)
	body, err := curl.Output()
	if err != nil {
		return fmt.Errorf("get /debug/%s on %s: %w", path, m.name(), err)
	}
	return json.Unmarshal(body, out)
}

// waitForAnyAgent waits until check returns nil for at least one machine.
func (c *cluster) waitForAnyAgent(t testing.TB, description string, check func(*machine) error) {
	t.Helper()
	waitFor(t, description, func() error {
		var errs []error
		for _, m := range c.machines {
			err := check(m)
			if err == nil {
				return nil
			}
			errs = append(errs, err)
		}
		return errors.Join(errs...)
	})
}

// waitForFinding waits until an agent has judged a key, which is a node name or an IP, and its debug endpoint reports
// the given verdict and one of the reasons.
func (c *cluster) waitForFinding(t testing.TB, key string, v verdict.Verdict, reasons ...verdict.Reason) {
	t.Helper()
	description := fmt.Sprintf("the finding %s/%s for %s", v, reasons, key)
	c.waitForAnyAgent(t, description, func(m *machine) error {
		var targets struct{ Items []status.TargetReport }
		if err := m.getDebug("targets?key="+key, &targets); err != nil {
			return err
		}
		for _, target := range targets.Items {
			for finding := range target.Findings() {
				if finding.Key == key && finding.Verdict == v && slices.Contains(reasons, finding.Reason) {
					return nil
				}
			}
		}
		return fmt.Errorf("%s reports %+v", m.name(), targets.Items)
	})
}

// waitForMemberCount waits until at least one agent sees exactly want live gossip members, including itself.
func (c *cluster) waitForMemberCount(t testing.TB, want int) {
	t.Helper()
	description := fmt.Sprintf("an agent to see %d members", want)
	c.waitForAnyAgent(t, description, func(m *machine) error { return m.checkMemberCount(want) })
}

// checkMemberCount returns an error unless the machine's agent sees exactly want live gossip members, including itself.
func (m *machine) checkMemberCount(want int) error {
	var response struct{ Status struct{ Members int } }
	if err := m.getDebug("status", &response); err != nil {
		return err
	}
	if got := response.Status.Members; got != want {
		return fmt.Errorf("%s sees %d members, want %d", m.name(), got, want)
	}
	return nil
}

// pendingReleases returns the reason, such as SandboxLost, for each of the pod's pending releases on this machine. A
// release is pending if the pod has given up an IP, but the kernel tables may still have entries for that IP. The pod
// argument has the form NAMESPACE/NAME.
func (m *machine) pendingReleases(pod string) (reasons []string, err error) {
	var released struct{ Items []server.ReleasedIP }
	if err := m.getDebug("released-ips", &released); err != nil {
		return nil, err
	}
	for _, ip := range released.Items {
		if ip.Pod.String() == pod {
			reasons = append(reasons, string(ip.Reason))
		}
	}
	return reasons, nil
}
