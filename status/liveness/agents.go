package liveness

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/client-go/util/retry"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/status/kube"
)

// AgentSource replaces gossip for a process that is not a member, such as the CLI. It passes the agents in fresh
// SweepReports, and the deleted Nodes in all of them, to a Tracker. It is safe for concurrent use.
type AgentSource struct {
	client     *kube.Client
	tracker    *Tracker
	reportName string

	mu      sync.Mutex // serializes refreshes and guards the following fields
	agents  sets.Set[string]
	reports []*v1alpha1.SweepReport
	fresh   []*v1alpha1.SweepReport
	failed  bool // the last refresh failed
}

// NewAgentSource returns an AgentSource for the named SweepReport, or for all of them if reportName is empty.
func NewAgentSource(client *kube.Client, tracker *Tracker, reportName string) *AgentSource {
	return &AgentSource{client: client, tracker: tracker, reportName: reportName}
}

// Reports returns the SweepReports that the last Refresh has read, including outdated ones. The caller must not modify them.
func (a *AgentSource) Reports() []*v1alpha1.SweepReport {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.reports
}

// FreshReports returns the SweepReports that had a recent heartbeat at the last Refresh. The caller must not modify them.
func (a *AgentSource) FreshReports() []*v1alpha1.SweepReport {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.fresh
}

// FoundNoReport reports whether the last Refresh has shown that there is no SweepReport. It is false if that Refresh failed.
func (a *AgentSource) FoundNoReport() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return len(a.reports) == 0 && !a.failed
}

// Refresh reads the SweepReports and tells the Tracker which agents are running. A running agent keeps the entries of
// its node alive.
//
// The agents from earlier calls still count as running if there is no report, or if one is outdated or unreadable. Only
// the latter is an error.
func (a *AgentSource) Refresh(ctx context.Context) error {
	a.mu.Lock()
	defer a.mu.Unlock()

	// If the last refresh failed too, the cause is probably not transient.
	shouldRetry := func(err error) bool { return !a.failed && kube.IsAmbiguous(err) }
	var reports []*v1alpha1.SweepReport
	err := retry.OnError(retry.DefaultBackoff, shouldRetry, func() (err error) {
		reports, err = a.client.FindReports(ctx, a.reportName)
		return err
	})

	agents := sets.New[string]()
	a.reports, a.fresh = reports, nil
	for _, report := range reports {
		now := a.tracker.Now().Nearest(report.Status.LastHeartbeatTime.Time)
		a.tracker.AddDeletions(&report.Status) // these remain true after the agents have stopped
		isFresh := report.Status.IsFresh(now)
		if isFresh {
			a.fresh = append(a.fresh, report)
		} else {
			staleErr := fmt.Errorf("the SweepReport %s is stale (%s)", report.Name, report.Status.DescribeHeartbeat(now))
			err = errors.Join(err, staleErr)
		}
		// A heartbeat in the future shows no health, but its agents may well be running with another clock.
		if isFresh || report.Status.LastHeartbeatTime.After(a.tracker.Now().Earlier()) {
			agents = agents.Union(sets.KeySet(report.Status.Nodes))
		}
	}

	a.failed = err != nil
	if a.failed || len(reports) == 0 {
		// A missing or outdated report does not show that an agent has stopped, so keep the earlier agents.
		agents = agents.Union(a.agents)
	}
	joinedOrLeft := agents.SymmetricDifference(a.agents)
	for name := range joinedOrLeft {
		a.tracker.SetMember(name, agents.Has(name))
	}
	a.agents = agents

	if err != nil {
		return fmt.Errorf("a report from the agents is outdated or unreadable, so the machines of deleted Nodes might still be running: %w", err)
	}
	return nil
}
