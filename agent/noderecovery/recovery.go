package noderecovery

import (
	"context"
	"time"

	"go.uber.org/zap"
	coordinationv1 "k8s.io/api/coordination/v1"
	corev1 "k8s.io/api/core/v1"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
)

var leases = coordinationv1.SchemeGroupVersion.WithResource("leases")

const (
	// Kind is the status.TargetReport.Kind of node recovery.
	Kind = "nodeRecovery"
	// leasePollInterval is the interval between reads of watched Leases. Polling also detects API server outages.
	leasePollInterval = 20 * time.Second
	// maxEvidenceAge limits the age of the Node list when an action starts, and the gap between two polls that still
	// counts as continuous observation.
	maxEvidenceAge = 3 * leasePollInterval
	// maxWatched limits the Nodes whose Leases are polled. If more Nodes may need recovery, they take turns.
	maxWatched = 20
	// stablePeriod is how long the cluster must be stable before the high-water mark is lowered. Without it, a
	// deliberate scale-down would block recovery forever.
	stablePeriod = time.Hour
)

// Members provides gossip membership.
type Members interface {
	// Alive reports whether the named member is alive.
	Alive(name string) bool
	// Ping reports whether the named member responds to a direct probe.
	Ping(ctx context.Context, name string) bool
	// Departed returns the members that have left or failed since the last call.
	Departed() []string
}

// Options configures a Recovery. It writes only if Mode is Enforce.
type Options struct {
	Policy Policy
	Mode   status.Mode
	Report string // name of the SweepReport that holds the persistent state
	Self   string // name of the local Node
	// Interval is the time between two Node lists, ±10%. A pending action can bring the next list forward.
	Interval time.Duration
	// Members is required for Reconcile, and optional for Plan.
	Members Members
	// Machines returns a client for the Cluster API management cluster. Defaults to the local cluster.
	Machines func() (*kube.Client, error)
	// Infrastructure lists resources, other than Cluster API Machines, that show whether a Node's machine exists.
	Infrastructure []InfrastructureSource
	// IsPaused optionally reports a pause by configuration. It is called just before each taint and deletion.
	IsPaused func() bool
	// History optionally lists each action. Its failures stop none.
	History status.History
}

// Recovery taints and deletes failed Nodes. It is not safe for concurrent use. Observations are kept in memory, so
// every Node's waiting period starts over with a new Recovery.
type Recovery struct {
	Options
	// Now returns the local time, and ServerNow the API server's, or zero if that is unknown. Both may be replaced before first use.
	Now, ServerNow func() time.Time

	client *kube.Client
	log    *zap.Logger

	observations   observations
	infrastructure *infrastructure
	state          v1alpha1.RecoveryStatus
	stateError     string    // why state could not be read or written; empty if it is current
	paused         string    // reason for pausing; empty if not paused
	stableSince    time.Time // zero while a Node eligible for recovery is Unknown

	summary       clusterSummary // of the last list
	watched       []string       // names of Nodes whose Leases are polled
	lastChecked   string         // name of the last Ready Node that passed checkReadyNode
	hadAccess     bool           // result of the last checkAccess
	lastList      time.Time      // start of the last list
	lastReconcile time.Time      // end of the last reconcile
	listDeadline  time.Time      // time by which the next list is due
}

// New returns a Recovery. It sends no requests.
func New(options Options, client *kube.Client, log *zap.Logger) *Recovery {
	return &Recovery{
		Options:        options,
		Now:            time.Now,
		ServerNow:      client.ServerTime,
		client:         client,
		log:            log.With(zap.String("target", v1alpha1.RecoveryTarget)),
		infrastructure: newInfrastructure(client, options.Machines, options.Infrastructure),
		stateError:     "not read yet", // blocks taints and deletions until the SweepReport has been read
	}
}

// Next returns the time at which Reconcile should be called next: when the Nodes must be listed or the watched Leases
// must be polled, whichever comes first. Call it again after a membership change.
func (r *Recovery) Next() time.Time {
	r.observeDepartures()
	nextList := r.nextList()
	nextPoll := r.lastReconcile.Add(leasePollInterval)
	if len(r.watched) > 0 && nextPoll.Before(nextList) {
		return nextPoll
	}
	return nextList
}

func (r *Recovery) nextList() time.Time {
	// To bound the load on the API server, lists are further apart in large clusters.
	const maxNodesPerSecond = 80
	earliest := r.lastList.Add(max(15*time.Second, time.Duration(r.summary.counts.Total)*time.Second/maxNodesPerSecond))
	if r.listDeadline.Before(earliest) {
		return earliest
	}
	return r.listDeadline
}

// observeDepartures restarts the waits of the Nodes whose agents have left since the last call, because their machines
// were running until now.
func (r *Recovery) observeDepartures() {
	if r.Members == nil {
		return
	}
	for _, name := range r.Members.Departed() {
		r.observations.observeAlive(name, r.Now())
		if node := r.observations.byNode[name]; node != nil && node.ready == corev1.ConditionUnknown {
			r.ListSoon() // the agent may have been all that protected the Node
		}
	}
}

// ListSoon makes the next list due as soon as the rate limit allows.
func (r *Recovery) ListSoon() { r.scheduleListBy(r.Now()) }

func (r *Recovery) scheduleListBy(at time.Time) {
	if at.Before(r.listDeadline) {
		r.listDeadline = at
	}
}

// resetObservations restarts every Node's wait, because time during which a Node was not observed must not count.
func (r *Recovery) resetObservations(reason string) {
	if len(r.observations.byNode) > 0 {
		r.log.Info("observation was interrupted; restarting all thresholds", zap.String("reason", reason))
	}
	r.observations.reset()
	if len(r.watched) > 0 {
		r.scheduleListBy(r.Now().Add(settlePeriod)) // only a list starts the waits again
	}
}

// Reconcile does the work that is due now:
//   - If a Node list is due, Reconcile evaluates all Nodes, applies the decisions, and returns a report and true.
//   - Otherwise, Reconcile only polls the watched Leases, and returns false.
func (r *Recovery) Reconcile(ctx context.Context) (status.TargetReport, bool) {
	r.observeDepartures()
	now := r.Now()

	// While Leases are watched, Reconcile runs every leasePollInterval. A much longer gap may have hidden an outage.
	if len(r.watched) > 0 && now.Sub(r.lastReconcile) > maxEvidenceAge {
		r.resetObservations("the process was stalled")
	}
	defer func() { r.lastReconcile = r.Now() }()

	if now.Before(r.nextList()) {
		r.pollLeases(ctx)
		return status.TargetReport{}, false
	}
	return (&run{Recovery: r}).reconcileNodes(ctx), true
}

// Plan reports the actions that would be taken if nothing changed. It writes nothing.
func (r *Recovery) Plan(ctx context.Context) status.TargetReport {
	return (&run{Recovery: r, dryRun: true}).reconcileNodes(ctx)
}

// observeMembers counts the Ready Nodes that have a live agent. Without Members, it assumes that all have one. If they are a
// minority, it restarts the waits of the failed Nodes. Those of Ready Nodes go on, because removing a taint does not depend on gossip.
func (r *Recovery) observeMembers() {
	counts := &r.summary.counts
	counts.ReadyMembers = 0
	for _, name := range r.summary.healthyNames {
		if r.Members == nil || r.Members.Alive(name) {
			counts.ReadyMembers++
		}
	}
	if counts.inMinority() && r.observations.resetFailed() && len(r.watched) > 0 {
		r.log.Info("too few agents are reachable; restarting the thresholds of failed Nodes")
		r.scheduleListBy(r.Now().Add(settlePeriod)) // only a list starts the waits again
	}
}
