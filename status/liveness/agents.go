package liveness

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/client-go/util/retry"

	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/status/kube"
)

// AgentSource replaces gossip for a process that is not a member, such as the CLI. It passes the agents in fresh
// SweepReports to a Tracker. It is safe for concurrent use.
type AgentSource struct {
	client     *kube.Client
	tracker    *Tracker
	reportName string

	mu     sync.Mutex // serializes refreshes and guards the following fields
	agents sets.Set[string]
	failed bool // the last refresh failed
}

// NewAgentSource returns an AgentSource for the named SweepReport, or for all of them if reportName is empty.
func NewAgentSource(client *kube.Client, tracker *Tracker, reportName string) *AgentSource {
	return &AgentSource{client: client, tracker: tracker, reportName: reportName}
}

// Refresh updates the Tracker's members and returns the fresh reports. A cluster without a report has no agents. If a
// report is stale or unreadable, it returns an error, and the agents from earlier calls remain members.
func (a *AgentSource) Refresh(ctx context.Context) (fresh []*v1alpha1.SweepReport, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	var reports []*v1alpha1.SweepReport
	// If the last refresh failed too, the cause is probably not transient, so do not retry.
	shouldRetry := func(err error) bool { return !a.failed && kube.IsAmbiguous(err) }
	err = retry.OnError(retry.DefaultBackoff, shouldRetry, func() (err error) {
		reports, err = a.client.FindReports(ctx, a.reportName)
		return err
	})

	agents := sets.New[string]()
	now := a.tracker.clock.Now()
	for _, report := range reports {
		if report.Status.IsFresh(now) {
			fresh = append(fresh, report)
			agents = agents.Union(sets.KeySet(report.Status.Nodes))
		} else {
			err = errors.Join(err, fmt.Errorf("the SweepReport %s is stale (%s)", report.Name, report.Status.DescribeHeartbeat(now)))
		}
	}
	a.failed = err != nil
	if a.failed || len(reports) == 0 {
		// A missing or outdated report does not show that an agent has stopped, so keep the earlier members.
		agents = agents.Union(a.agents)
	}
	for name := range agents.SymmetricDifference(a.agents) {
		a.tracker.SetMember(name, agents.Has(name))
	}
	a.agents = agents
	if err != nil {
		return fresh, fmt.Errorf("agents could not be consulted, so a running agent may not protect the entries of its deleted Node: %w", err)
	}
	return fresh, nil
}
