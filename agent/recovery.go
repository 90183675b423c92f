package agent

import (
	"context"
	"time"

	"go.uber.org/zap"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/noderecovery"
)

// nodesUnit is the target that all Nodes are, for the pruners.
var nodesUnit = status.Target{Name: noderecovery.Target, Resource: schema.GroupVersionResource{Version: "v1",
	Resource: "nodes"}}

const (
	// settleTime is how long after this agent became the Nodes' owner it looks first: it may have started a moment ago,
	// and not see all others yet.
	settleTime = 10 * time.Second
	// lonelyTime is how long there must be no pruner before that is told.
	lonelyTime = time.Minute
)

// recovery taints and deletes Nodes that stay Unknown, while this agent is a pruner, and the one that owns the Nodes.
type recovery struct {
	agent   *Agent
	config  *config.Config
	results *results
	log     *zap.Logger
}

func newRecovery(a *Agent, w *work) *recovery {
	return &recovery{agent: a, config: w.config, results: w.results, log: a.log.Named("recovery")}
}

// run follows the members until ctx ends: a pruning begins when this agent comes to own the Nodes, and ends, also in
// the middle of a look, when it no longer does.
func (r *recovery) run(ctx context.Context) {
	if r.config.NodeRecovery == nil {
		return
	}
	a := r.agent
	subscription := a.cluster.Subscribe()
	defer subscription.Close()
	var working *pruning // nil while another owns the Nodes, or nobody is to
	defer func() {
		if working != nil {
			working.end()
			r.results.forget(nodesUnit.Name)
		}
	}()
	var lonely time.Time // since when nobody has that role; zero: somebody has
	for told := false; a.owners.waitForChange(ctx, subscription) == nil; {
		owner := a.owners.of(ownerKey(nodesUnit.Resource), gossip.Pruner)
		switch {
		case owner != "":
			lonely, told = time.Time{}, false
		case lonely.IsZero():
			lonely = time.Now()
		case !told && time.Since(lonely) >= a.options.lonelyAfter:
			told = true
			r.log.Warn("the configuration has nodeRecovery, but no agent that lives and works has the role pruner " +
				"(--role pruner), so no Node is tainted or deleted")
		}
		mine := a.options.Role == gossip.Pruner && (a.options.ownsAll || owner == a.options.Node)
		switch {
		case working != nil && mine:
			signal(working.poke)
		case mine:
			r.log.Info("owns the Nodes", zap.String("mode", string(r.config.AgentMode())))
			working = r.begin(ctx, subscription)
		case working != nil:
			working.end()
			working = nil
			r.results.forget(nodesUnit.Name)
			r.log.Info("no longer owns the Nodes")
		}
	}
}

// A pruning is the work of who owns the Nodes. It begins with nothing remembered, so that it trusts only what it saw.
type pruning struct {
	cancel context.CancelFunc
	done   chan struct{}
	poke   chan struct{} // size 1: members have changed
}

func (r *recovery) begin(ctx context.Context, members *gossip.Subscription) *pruning {
	ctx, cancel := context.WithCancel(ctx)
	p := &pruning{cancel: cancel, done: make(chan struct{}), poke: make(chan struct{}, 1)}
	options := r.options()
	options.Members = livingMembers{r.agent.evidence, members}
	working := noderecovery.New(options, r.agent.client, r.log)
	working.Settle(settleTime)
	go func() {
		defer close(p.done)
		r.work(ctx, working, p.poke)
	}()
	return p
}

// end ends it, and returns when it has ended.
func (p *pruning) end() {
	p.cancel()
	<-p.done
}

// work looks whenever it is time to, until ctx ends.
func (r *recovery) work(ctx context.Context, working *noderecovery.Recovery, poke <-chan struct{}) {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		timer.Reset(time.Until(working.Next()))
		select {
		case <-ctx.Done():
			return
		case <-poke:
		case <-timer.C:
			r.look(ctx, working)
		}
	}
}

func (r *recovery) look(ctx context.Context, working *noderecovery.Recovery) {
	begun := time.Now()
	report, told := working.Look(ctx)
	if !told || ctx.Err() != nil && !didSomething(&report) {
		return
	}
	r.results.recordSweep(r.config.AgentMode(), &report, time.Since(begun))
}

func didSomething(report *status.TargetReport) bool {
	for f := range report.Findings() {
		if f.Done {
			return true
		}
	}
	return false
}

// options are what the configuration says, with what this agent knows.
func (r *recovery) options() noderecovery.Options {
	options := r.config.RecoveryOptions(r.agent.options.UserAgent)
	options.Self, options.Recorded = r.agent.options.Node, r.agent.options.Recorded
	return options
}

// livingMembers is what a Recovery asks gossip.
type livingMembers struct {
	evidence *evidence
	changes  *gossip.Subscription
}

func (m livingMembers) Departed() []string { return m.changes.Take().Departed }

func (m livingMembers) Alive(name string) bool {
	_, alive := m.evidence.memberSince(name)
	return alive
}

func (m livingMembers) Ping(ctx context.Context, name string) bool {
	return m.evidence.members.Ping(ctx, name)
}
