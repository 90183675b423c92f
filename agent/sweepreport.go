package agent

import (
	"context"
	"encoding/hex"
	"errors"
	"maps"
	"net/http"
	"runtime"
	"sync"
	"time"

	"go.uber.org/zap"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kubeapi"
)

const (
	// reportGather is how long after a change others are waited for, and reportPause how long after a write: 1,000
	// agents that stop at 20 a second need fewer than 30 writes.
	reportGather, reportPause = 250 * time.Millisecond, 1750 * time.Millisecond
	// reportRetry is when a write that failed is tried again.
	reportRetry = 10 * time.Second
	// repeatAfter is when what was found in a target is written again though it is the same, and when the SweepReport's
	// owner reads it at the latest: somebody may have made it anew.
	repeatAfter = 15 * time.Minute
	// updateTimeout bounds one write with all that is asked for before it.
	updateTimeout = 30 * time.Second
	// addAfter is how long a member must lack its entry before its owner adds it: an agent whose entry an owner before
	// this one has cleared is a member for a moment more.
	addAfter = 5 * time.Second
	// absentAfter is how long nobody of a node's name must have been a member for its entry to go.
	absentAfter = time.Hour
	// formerAfter is how long after its last sweep the entry of a target goes that is not configured. It is more than
	// repeatAfter, as a new configuration reaches one agent after the other.
	formerAfter = 20 * time.Minute
)

// stoppedQuestion asks an owner to clear what a node has, as its agent stops. It is about a target with clearOnStop, or
// "" for the SweepReport.
const stoppedQuestion = "stopped"

// A reporter keeps the SweepReport right. Each agent writes there what it found in the targets that it owns. The
// SweepReport's owner writes the agents' configurations, which they tell by gossip. Whoever is asked clears what
// belongs to agents that stop, for many at once. Kernel tables are not in it: a cluster of 5,000 nodes would write it
// all the time.
type reporter struct {
	agent *Agent
	log   *zap.Logger
	wake  chan struct{} // size 1

	mu      sync.Mutex
	targets map[string]*targetFound // by name; guarded by mu
	// by target and node: agents that stop, and wait for the answer; guarded by mu
	stopped map[string]map[string]stopping
	asked   time.Time            // when the last one of another node did; guarded by mu
	waiting int                  // so many of other nodes have no answer yet; guarded by mu
	latest  *status.ReportStatus // as it was read or written last; guarded by mu
	readAt  time.Time            // when that was tried last; guarded by mu

	// Of who runs it:
	ending        map[string]uint64    // agents that said that they stop, and in which life of their processes
	noMemberSince map[string]time.Time // of nodes with an entry
	noEntrySince  map[string]time.Time // of members
	lookAt        time.Time            // when the owner reads the SweepReport next, if nothing changes before
	// what the SweepReport's owner saw last of the targets: the SweepReport may be made anew
	seen map[string]status.TargetStatus
	said string // the last failure
}

// A stopping agent waits for the answer that what its node has is cleared.
type stopping struct {
	life   uint64 // of its process
	answer func(error)
}

// A targetFound is what this agent has to say of a target.
type targetFound struct {
	status.TargetStatus                      // Removed is what was removed since it was written
	written             *status.TargetStatus // without Removed; nil: never
	at                  time.Time            // when it was written
	over                bool                 // another agent owns the target now
}

func newReporter(a *Agent) *reporter {
	return &reporter{
		agent: a, log: a.log.Named("report"), wake: make(chan struct{}, 1),
		targets: map[string]*targetFound{}, stopped: map[string]map[string]stopping{}, ending: map[string]uint64{},
		noMemberSince: map[string]time.Time{}, noEntrySince: map[string]time.Time{},
	}
}

// found takes in what a sweep found. It never blocks.
func (r *reporter) found(target string, s status.TargetStatus) {
	r.mu.Lock()
	defer r.mu.Unlock()
	t := r.targets[target]
	if t == nil {
		t = &targetFound{}
		r.targets[target] = t
	}
	s.Removed += t.Removed
	if s.LastRemoval == nil {
		s.LastRemoval = t.LastRemoval
	}
	t.TargetStatus, t.over = s, false
	signal(r.wake)
}

// removed counts entries that were removed without a sweep of the target, which another agent may own.
func (r *reporter) removed(target string, entries int, now time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	t := r.targets[target]
	if t == nil {
		t = &targetFound{over: true}
		r.targets[target] = t
	}
	at := metav1.NewTime(now.UTC())
	t.Removed, t.LastRemoval = t.Removed+int64(entries), &at
	signal(r.wake)
}

// forget hears that this agent no longer sweeps a target. Only what was removed is still written.
func (r *reporter) forget(target string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if t := r.targets[target]; t != nil && t.Removed > 0 {
		t.over = true
		return
	}
	delete(r.targets, target)
}

// handleStopped is asked by an agent that stops. It never blocks.
func (r *reporter) handleStopped(q gossip.Question, answer func(error)) {
	if m, _ := r.agent.cluster.Member(q.From); m.Incarnation != q.Life {
		answer(errors.New("it is not a member here, or was started again"))
		return
	}
	if q.From == r.agent.options.Node && r.agent.cluster.Contested() {
		answer(errors.New("another agent has this node's name, and the entry may be its"))
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if q.From != r.agent.options.Node {
		r.asked = time.Now()
		r.waiting++
		send := answer
		answer = func(err error) {
			send(err)
			r.mu.Lock()
			defer r.mu.Unlock()
			r.waiting--
		}
	}
	if r.stopped[q.About] == nil {
		r.stopped[q.About] = map[string]stopping{}
	}
	if earlier, waits := r.stopped[q.About][q.From]; waits {
		go earlier.answer(errors.New("asked again"))
	}
	r.stopped[q.About][q.From] = stopping{q.Life, answer}
	signal(r.wake)
}

// run keeps the SweepReport right, and answers agents that stop, until ctx ends. It logs what fails, tries again, and
// returns nil.
func (r *reporter) run(ctx context.Context) error {
	subscription := r.agent.cluster.Subscribe()
	defer subscription.Close()
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-timer.C:
		case <-r.wake:
		case <-subscription.C:
			subscription.Take()
		}
		if kubeapi.Sleep(ctx, reportGather) != nil {
			return nil
		}
		tried, err := r.write(ctx)
		next := min(time.Duration(r.agent.present().SweepInterval), time.Minute) // it may be the owner by then
		if err == nil {
			r.said = ""
		} else if ctx.Err() == nil {
			next = reportRetry
			if err.Error() != r.said {
				r.log.Warn("cannot write to the SweepReport; all else goes on", zap.Error(err))
				r.said = err.Error()
			}
		}
		if tried && kubeapi.Sleep(ctx, reportPause) != nil {
			return nil
		}
		timer.Reset(next)
	}
}

// write brings the SweepReport up to date, and answers the agents that stop. It only begins to clear what these have in
// targets with clearOnStop. It returns whether it tried to write.
func (r *reporter) write(ctx context.Context) (tried bool, err error) {
	r.mu.Lock()
	stopped := r.stopped
	r.stopped = map[string]map[string]stopping{}
	r.mu.Unlock()
	for target, nodes := range stopped {
		if target != "" {
			go r.agent.clearStopped(ctx, target, nodes)
		}
	}
	tried, err = r.update(ctx, stopped[""])
	var failure *kubeapi.Error
	if errors.As(err, &failure) && failure.Code == http.StatusNotFound {
		for _, s := range stopped[""] {
			s.answer(nil) // there is no SweepReport, and so no entry
		}
		return tried, err
	}
	for _, s := range stopped[""] {
		s.answer(err)
	}
	if err != nil {
		signal(r.agent.health.doubt) // an owner without targets has no sweeps that would tell
	}
	return tried, err
}

// update brings the SweepReport up to date, where anything has changed. Agents that stop come before all that takes
// time.
func (r *reporter) update(ctx context.Context, stopped map[string]stopping) (tried bool, err error) {
	a, now := r.agent, time.Now()
	c := a.present()
	if c.Report.Name == "" {
		return false, nil
	}
	limit := updateTimeout
	if len(stopped) > 0 {
		limit = 2 * a.options.ownerTimeout // requesters have given up by then
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for node, s := range stopped {
		r.ending[node] = s.life
	}
	targets := r.due(now)
	owns := a.owners.of(reportKey, gossip.Agent, gossip.Pruner) == a.options.Node
	if !owns {
		r.lookAt, r.seen = time.Time{}, nil
	}
	look := owns && len(stopped) == 0 && !now.Before(r.lookAt)
	if len(stopped)+len(targets) == 0 && !look && !(owns && r.nodesNeedWrite(now)) {
		return false, nil
	}
	var gone map[string]bool
	if look {
		gone = r.findGone(ctx)
	}
	if owns && len(stopped) == 0 {
		r.pingNew(ctx)
	}
	latest, err := status.UpdateReport(ctx, a.client, c.Report.Name, func(s *status.ReportStatus) {
		for node := range stopped {
			delete(s.Nodes, node)
		}
		for name, t := range r.seen {
			if _, there := s.Targets[name]; !there {
				s.Targets[name] = t
			}
		}
		for name, t := range targets {
			s.Targets[name] = t.after(s.Targets[name])
		}
		if owns {
			s.Mode, s.KernelMode = c.AgentMode(), c.KernelMode(runtime.GOOS)
			s.Nodes = r.reconcileNodes(s.Nodes, gone, now)
			dropFormer(s.Targets, c, now)
		}
	})
	if err != nil {
		return true, err
	}
	if owns {
		r.seen = maps.Clone(latest.Targets)
	}
	if look {
		r.lookAt = now.Add(min(time.Duration(c.SweepInterval), repeatAfter))
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.latest, r.readAt = latest, now
	for name, t := range targets {
		if known := r.targets[name]; known != nil {
			known.Removed -= t.Removed
			t.Removed = 0
			known.written, known.at = &t.TargetStatus, now
			if known.over {
				delete(r.targets, name)
			}
		}
	}
	return true, nil
}

// after returns a target's entry, from the one before. Where another agent owns the target by now only what was removed
// counts.
func (t targetFound) after(before status.TargetStatus) status.TargetStatus {
	next := t.TargetStatus
	if t.over {
		next = before
	}
	next.Removed, next.LastRemoval = before.Removed+t.Removed, t.LastRemoval
	if next.LastRemoval == nil {
		next.LastRemoval = before.LastRemoval
	}
	return next
}

// due returns what is to be written of this agent's targets.
// That a target was swept again is no news: alerts go by metrics.
func (r *reporter) due(now time.Time) map[string]targetFound {
	r.mu.Lock()
	defer r.mu.Unlock()
	due := map[string]targetFound{}
	for name, t := range r.targets {
		if t.written == nil || !t.Says(*t.written) || now.Sub(t.at) >= repeatAfter {
			due[name] = *t
		}
	}
	return due
}

// nodesNeedWrite reports whether the agents' configurations are not what the SweepReport has, as it was seen last. Like
// reconcileNodes it remembers since when some are missing.
func (r *reporter) nodesNeedWrite(now time.Time) bool {
	r.mu.Lock()
	latest := r.latest
	r.mu.Unlock()
	return latest == nil || !maps.Equal(latest.Nodes, r.reconcileNodes(latest.Nodes, nil, now))
}

// findGone checks the nodes that have an entry and no member. True means that there is neither a Node nor an agent.
func (r *reporter) findGone(ctx context.Context) map[string]bool {
	r.mu.Lock()
	latest := r.latest
	r.mu.Unlock()
	if latest == nil {
		return nil
	}
	var names []string
	for name := range latest.Nodes {
		if _, alive := r.agent.cluster.Member(name); !alive {
			names = append(names, name)
		}
	}
	gone := map[string]bool{}
	for name, answer := range r.agent.evidence.Check(ctx, names) {
		gone[name] = answer.Existence == status.Gone && !answer.Agent
	}
	return gone
}

// pingNew has those members without an entry wait anew that do not answer. Gossip takes an agent that has left for
// alive for a while, when that news was lost.
func (r *reporter) pingNew(ctx context.Context) {
	due, now := map[string]string{}, time.Now()
	for name, since := range r.noEntrySince {
		if now.Sub(since) >= addAfter {
			due[name] = name
		}
	}
	for name, answers := range r.agent.evidence.ping(ctx, due) {
		if !answers {
			delete(r.noEntrySince, name)
		}
	}
}

// reconcileNodes returns the entries that the SweepReport should have, from those that it has, and remembers since when
// some are missing. An entry goes when the node's agent has said that it stops, when the node is gone, or when nobody
// of its name has been a member for an hour.
func (r *reporter) reconcileNodes(there map[string]status.NodeConfig, gone map[string]bool,
	now time.Time) map[string]status.NodeConfig {
	entries := make(map[string]status.NodeConfig, len(there))
	noEntry := map[string]time.Time{}
	members := r.agent.cluster.Members()
	forgetRestarted(r.ending, members)
	for _, m := range members {
		if _, ending := r.ending[m.Name]; ending || m.Generation == 0 {
			continue
		}
		if _, is := there[m.Name]; !is {
			since, known := r.noEntrySince[m.Name]
			if !known {
				since = now
				time.AfterFunc(addAfter, func() { signal(r.wake) })
			}
			if noEntry[m.Name] = since; now.Sub(since) < addAfter {
				continue
			}
		}
		entries[m.Name] = status.NodeConfig{Config: hex.EncodeToString(m.Config[:]), Generation: int64(m.Generation),
			Applied: !m.Refused}
	}
	noMember := map[string]time.Time{}
	for name, entry := range there {
		m, alive := r.agent.cluster.Member(name)
		life, ending := r.ending[name]
		switch _, done := entries[name]; {
		case done, gone[name], ending && (!alive || life == m.Incarnation):
			continue
		case alive: // its process has no configuration yet
			entries[name] = entry
			continue
		}
		if noMember[name] = r.noMemberSince[name]; noMember[name].IsZero() {
			noMember[name] = now
		}
		if now.Sub(noMember[name]) < absentAfter {
			entries[name] = entry
		}
	}
	r.noEntrySince, r.noMemberSince = noEntry, noMember
	maps.DeleteFunc(r.ending, func(name string, _ uint64) bool {
		_, is := there[name]
		_, alive := r.agent.cluster.Member(name)
		return !is && !alive
	})
	return entries
}

// forgetRestarted drops the stops of agents that were started again since: when their next process dies, they have not
// stopped. ending has the lives of the processes that have.
func forgetRestarted(ending map[string]uint64, members []*gossip.Member) {
	for _, m := range members {
		if life, is := ending[m.Name]; is && life != m.Incarnation {
			delete(ending, m.Name)
		}
	}
}

// dropFormer drops the entries of targets that are not configured, and that nobody has swept for formerAfter.
func dropFormer(targets map[string]status.TargetStatus, c *config.Config, now time.Time) {
	configured := map[string]bool{nodesUnit.Name: c.NodeRecovery != nil}
	for _, t := range c.StatusTargets() {
		configured[t.Name] = true
	}
	maps.DeleteFunc(targets, func(name string, t status.TargetStatus) bool {
		// also where that node's clock was ahead
		return !configured[name] && now.Sub(t.LastSweep.Time).Abs() >= formerAfter
	})
}

// reportFresh is how long what was read of the SweepReport serves who looks at a page.
const reportFresh = 10 * time.Second

// read returns the SweepReport's status, at most some seconds old. Where it cannot be read it is the one known last;
// nil: there is none.
func (r *reporter) read(ctx context.Context) *status.ReportStatus {
	r.mu.Lock()
	latest, fresh := r.latest, time.Since(r.readAt) < reportFresh
	r.mu.Unlock()
	name := r.agent.present().Report.Name
	if fresh || name == "" {
		return latest
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	read, err := status.ReadReport(ctx, r.agent.client, name)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.readAt = time.Now()
	if err == nil {
		r.latest = read
	}
	return r.latest
}

// waitUntilQuiet returns when no agent that stops has asked for a second and all have their answers, which run gives
// them.
func (r *reporter) waitUntilQuiet(ctx context.Context) error {
	for {
		r.mu.Lock()
		done := time.Since(r.asked) >= time.Second && r.waiting == 0
		r.mu.Unlock()
		if done {
			return nil
		}
		if err := kubeapi.Sleep(ctx, 50*time.Millisecond); err != nil {
			return err
		}
	}
}
