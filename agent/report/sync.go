package report

import (
	"context"
	"slices"
	"time"

	"k8s.io/apimachinery/pkg/api/equality"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/agent/election"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/liveness"
)

type syncInput struct {
	Settings
	now kube.Time // its Local time is for this agent's own timers
	// timestamp is the current time for the report, and for comparisons with the times in it.
	timestamp time.Time
	state     *election.State
	role      role
	rows      map[string]v1alpha1.OwnerStatus // this agent's rows, by target
	previous  *v1alpha1.SweepReport           // the result of the last update; nil before the first one
	running   sets.Set[string]                // members that have confirmed that their key may be added
	absent    map[string]v1alpha1.State       // the result of findAbsentAgents, if this agent is the owner
	tracker   *liveness.Tracker               // nil unless this agent watches Nodes
	// hasReloaded is true if the report can still have the results of this agent's previous configuration.
	hasReloaded bool
	// missingTables holds the kernel tables that this node lacks.
	missingTables sets.Set[string]
}

// heartbeatNow returns the current time by the clock that is closer to the heartbeat, which is fresh if either says so.
func (in *syncInput) heartbeatNow(s *v1alpha1.SweepReportStatus) time.Time {
	return in.now.Nearest(s.LastHeartbeatTime.Time)
}

func (in *syncInput) timestampOf(local time.Time) metav1.Time {
	return metav1.NewTime(in.timestamp.Add(local.Sub(in.now.Local)))
}

// age returns how far a time in the report is from now. One from a clock that is far ahead does not count as recent.
func (in *syncInput) age(t metav1.Time) time.Duration { return in.timestamp.Sub(t.Time).Abs() }

func (r *Reporter) newInput(state *election.State, settings Settings) *syncInput {
	in := &syncInput{Settings: settings, now: r.opts.Client.Now(), timestamp: r.opts.Client.Timestamp(), state: state, missingTables: sets.New[string]()}
	for _, table := range slices.Concat(in.LinuxTables, in.WindowsTables) {
		if result := r.opts.Result(table); result != nil && result.State == v1alpha1.NotInstalled {
			in.missingTables.Insert(table)
		}
	}
	return in
}

// sync updates the report if the status needs a change, or if the last update is no longer recent. The result updated
// is true after a successful update, even if the report turned out to need no patch.
func (r *Reporter) sync(ctx context.Context, state *election.State, settings Settings) (updated bool, err error) {
	in := r.newInput(state, settings)
	in.hasReloaded = r.reportedHash != "" && r.reportedHash != settings.ConfigHash
	defer func() {
		if err == nil {
			r.reportedHash = settings.ConfigHash
		}
	}()
	r.mu.Lock()
	in.rows, in.previous = map[string]v1alpha1.OwnerStatus{}, r.latest
	for target, result := range r.results {
		result.LastSweepTime = in.timestampOf(result.LastSweepTime.Time)
		in.rows[target] = v1alpha1.OwnerStatus{Name: r.opts.Node, LastProgressTime: in.timestampOf(r.lastProgress), Result: result}
	}
	hasRemovals := len(r.removed) > 0
	previousAge := in.now.Local.Sub(r.updatedAt)
	in.role = decideRole(r.opts.Node, state, statusOf(in.previous), in.now)
	if in.role != owner {
		r.absentSince, r.unserved = nil, unservedNodes{} // the timers start over if this agent becomes the owner again
	}
	r.mu.Unlock()

	if !state.Minority {
		r.lastInMajority = in.now.Local
	}
	if in.Name == "" {
		return false, nil
	}
	if state.WatchesNodes {
		in.tracker = r.opts.Tracker()
	}
	if in.role == observer && !state.WatchesNodes && !hasRemovals {
		return false, nil
	}

	// Agents do not watch the report, so they must read it periodically to repair changes by other clients.
	maxAge := v1alpha1.HeartbeatInterval
	if in.role == owner {
		maxAge = min(maxAge, in.SweepInterval)
		in.running = r.confirmNewAgents(ctx, in)
		in.absent = r.findAbsentAgents(ctx, in)
	}
	// Try the changes on a copy of a recent report, and send no request if they make no difference.
	if in.previous != nil && in.previous.Name == in.Name && previousAge < maxAge && !hasRemovals {
		desired := in.previous.DeepCopy()
		r.applyStatus(desired, in)
		if equality.Semantic.DeepEqual(desired.Status, in.previous.Status) {
			return false, nil
		}
	}

	wasOwner := in.role == owner
	err = r.updateReportWithRemovals(ctx, in.Name, func(report *v1alpha1.SweepReport) {
		// An agent gives up its roles before its key is cleared. With an earlier state, it could overwrite NoAgents.
		in.state = r.opts.Elector.State()
		in.role = decideRole(r.opts.Node, in.state, &report.Status, in.now)
		if in.role == owner && !wasOwner {
			in.role = elected // it has yet to ask which agents are running
		}
		if in.tracker != nil {
			in.tracker.Merge(&report.Status) // never the earlier copy, which can predate the tracker
		}
		r.applyStatus(report, in)
	})
	return err == nil, err
}

// applyStatus sets the parts of the status that this agent's role makes it responsible for.
func (r *Reporter) applyStatus(report *v1alpha1.SweepReport, in *syncInput) {
	s := &report.Status
	if in.tracker != nil {
		s.DeletedNodes, s.NodeHistory = in.tracker.DeletedNodes(), in.tracker.NodeHistory()
	} else if !liveness.HasUsableCount(s, in.now) {
		s.NodeHistory = v1alpha1.NodeHistory{Drops: s.NodeHistory.Drops} // a new heartbeat must not make an old count look recent
	}
	if in.role == observer {
		return // a standby may have a newer configuration, whose targets nobody sweeps yet
	}

	previous, previousMessage := s.State(in.heartbeatNow(s))
	if in.previous != nil && in.previous.UID != report.UID && len(s.Targets) == 0 {
		s.Targets = in.previous.DeepCopy().Status.Targets // the report was recreated, so keep the removal counts
	}
	setRows(s, r.opts.Node, in)
	published := s.Nodes[r.opts.Node].ConfigHash // after a crash, that of the previous process
	hasNewConfig := in.hasReloaded || published != "" && published != in.ConfigHash

	switch in.role {
	case owner:
		r.setAgents(s, in)
		setAbsentAgents(s, in)
	case standIn:
		r.markMissingAgents(s)
	}
	if in.role.sendsHeartbeat() {
		// A minority does not know whom the other agents have elected, so it first gives them time to take over.
		if !in.state.Minority || in.now.Local.Sub(r.lastInMajority) > takeOverTimeout {
			dropFormerOwners(s, in)
		}
		setModes(s, in, in.kernelTables(r.opts.Cluster.Members()))
		if in.age(s.LastHeartbeatTime) >= v1alpha1.HeartbeatInterval || s.Reporter != r.opts.Node {
			s.LastHeartbeatTime = metav1.NewTime(in.timestamp)
			s.Reporter = r.opts.Node
		}
	}

	sumTargets(s, in, previous != v1alpha1.NoAgents && !hasNewConfig)
	sumTotals(s)
	if in.role >= elected {
		state, message := overallState(report, in, previous, previousMessage)
		setReady(s, state, message, in.timestamp)
	}
}
