package backend

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/dataplane/scrub"
	"github.com/unstale/unstale/internal/deadline"
	"github.com/unstale/unstale/internal/sleep"
)

// TargetName is the name under which a Collector reports.
const TargetName = "service-backends"

const (
	// recheckInterval is the longest delay before an IP with entries, or the state of the table, is checked again.
	recheckInterval = 5 * time.Minute
	// lookupTimeout limits all pod lookups of one sweep.
	lookupTimeout = 10 * time.Second
	// maxEntries bounds the memory of a sweep. Beyond it, each further IP gets one entry.
	maxEntries = 10000
)

// Table is the part of conntrack.Table that a Collector uses.
type Table interface {
	// ReadDNAT visits the connections that DNAT sent to an IP in filter. Of the TCP connections, it must visit only those
	// that are established or opening.
	ReadDNAT(ctx context.Context, filter *dataplane.IPFilter, visit func(e dataplane.Entry, protocol uint8, port uint16)) error
	Remove(context.Context, []dataplane.Entry) []dataplane.Outcome
	// CheckResets returns OK without a message, unless something keeps some or all clients from being reset.
	CheckResets() v1alpha1.Result
}

// Collector removes the connections to the dead backends among those that an Index has withdrawn. All fields are required.
type Collector struct {
	Index       *Index
	Table       Table
	GracePeriod time.Duration // how long an IP must be absent from all slices, or a connection silent
	Enforce     bool
	// GetPod reads the pod with the given name from the API server. It returns nil only if the API server confirms that there is none.
	GetPod func(context.Context, podip.PodRef) (*podip.Pod, error)
	// NodePods returns the pods on this node.
	NodePods  func() []podip.Pod
	OnReports func(reports []scrub.TargetReport, took time.Duration)
	Log       *zap.Logger
}

// Run sweeps until ctx is canceled.
func (c *Collector) Run(ctx context.Context) {
	c.Index.startCollecting()
	var reportedAt time.Time
	var backoff time.Duration
	var seen observation
	reportedErr := errNotListed // a start is not worth a report
	for pause := time.Second; sleep.For(ctx, pause) == nil; {
		pause = time.Second
		start := time.Now()
		due, err := c.Index.due(c.GracePeriod)
		upToDate := errors.Is(err, reportedErr) && (err != nil || start.Sub(reportedAt) < cmp.Or(backoff, recheckInterval))
		observationIsDue := err == nil && seen.isOutdated(c.Index, start)
		if len(due) == 0 && !observationIsDue && upToDate {
			continue
		}
		reportedAt, reportedErr = start, err

		report := scrub.TargetReport{Target: TargetName, SweptIPs: map[netip.Addr]bool{}}
		if err != nil {
			seen.discard()
		} else {
			seen = newObservation(c.Index, seen.silences, c.GracePeriod)
			var entries map[netip.Addr][]dataplane.Entry
			var truncated bool
			entries, truncated, err = c.read(ctx, due, &seen)
			seen.endedAt, seen.took = time.Now(), time.Since(start)
			if len(due) > 0 { // observations pace themselves, so that they do not delay the removals for a dead pod
				pause = pauseAfter(seen.took)
			}
			if err == nil {
				c.Index.forgetFormer(seen.readAt, seen.connected)
				err = c.removeUnanswered(ctx, seen.findings) // before the lookups, during which a backend could answer
				c.sweep(ctx, due, entries, truncated, &report)
				report.Findings = mergeFindings(report.Findings, seen.findings, c.Index.Releases())
				err = cmp.Or(c.Index.failure(), err) // also of the IPs that this sweep did not cover
			} else {
				seen.discard()
				c.dropOverdue(due)
			}
		}
		if ctx.Err() != nil && len(report.Findings) == 0 {
			return
		}
		limits := c.Table.CheckResets()
		report.State, report.Message = limits.State, limits.Message
		if err != nil {
			report.State, report.Message = dataplane.StateOf(err)
		}
		backoff = report.NextBackoff(backoff, recheckInterval)
		c.OnReports([]scrub.TargetReport{report}, time.Since(start))
	}
}

// pauseAfter returns how long to leave the table alone after a dump that took the given time.
func pauseAfter(dump time.Duration) time.Duration {
	pause := max(time.Second, 50*dump) // spend at most 2% of the time on dumps
	pause = min(pause, 15*time.Second) // but do not delay a reset by more than 15 seconds
	pause = max(pause, 15*dump)        // unless dumps are so slow that they would take over 7% of the time
	return min(pause, recheckInterval) // however slow they are, keep checking the table
}

// removeUnanswered removes the stale connections among the findings of an observation. It returns an error if one remains.
func (c *Collector) removeUnanswered(ctx context.Context, findings []scrub.Finding) error {
	c.remove(ctx, findings)
	if i := slices.IndexFunc(findings, func(f scrub.Finding) bool { return f.Reason == verdict.Unconfirmed }); i >= 0 {
		return errors.New(findings[i].Message)
	}
	return nil
}

// mergeFindings adds the findings of an observation to those about pods. Where this sweep or an earlier one has found a pod to be
// dead, they would only repeat or contradict that.
func mergeFindings(byPod, observed []scrub.Finding, earlier []podip.Release) []scrub.Finding {
	isDead := map[netip.Addr]bool{}
	for i := range earlier {
		isDead[earlier[i].IP] = true
	}
	for i := range byPod {
		isDead[byPod[i].IP] = isDead[byPod[i].IP] || byPod[i].Verdict == verdict.Remove
	}
	for _, f := range observed {
		if f.Removed || !isDead[f.IP] {
			byPod = append(byPod, f)
		}
	}
	return byPod
}

// dropOverdue gives up on the departures that have been due for recheckInterval, which an unreadable table would let pile up.
func (c *Collector) dropOverdue(due map[netip.Addr]*departure) {
	for _, d := range due {
		if time.Since(d.since) > c.GracePeriod+recheckInterval && time.Since(d.retryAt) > recheckInterval {
			c.Index.settle(d, time.Time{}, d.released, "")
		}
	}
}

// read returns the connections to the former backends, except for those that are known to have begun after they left. The same
// dump fills the observation.
func (c *Collector) read(
	ctx context.Context, due map[netip.Addr]*departure, o *observation,
) (entries map[netip.Addr][]dataplane.Entry, truncated bool, err error) {
	filter := dataplane.NewIPFilter()
	for ip := range due {
		filter.Add(ip)
	}
	for ip := range o.listings {
		filter.Add(ip)
	}
	entries = map[netip.Addr][]dataplane.Entry{}
	count := 0
	err = c.Table.ReadDNAT(ctx, filter, func(e dataplane.Entry, protocol uint8, port uint16) {
		isUnanswered := protocol == protocolTCP && o.add(&e, port)
		if due[e.IP] == nil || isUnanswered && c.Enforce {
			return
		}
		served := func(b formerBackend) bool {
			return slices.Contains(b.ports, Port{Protocol: protocol, Number: port}) && e.Connection.Started.Before(b.heldUntil)
		}
		if !slices.ContainsFunc(due[e.IP].backends, served) {
			return
		}
		if count++; count <= maxEntries || len(entries[e.IP]) == 0 {
			entries[e.IP] = append(entries[e.IP], e)
		}
	})
	return entries, count > maxEntries, err
}

// sweep decides on the entries, removes the stale ones, and schedules another check of the IPs that still have any.
func (c *Collector) sweep(
	ctx context.Context, due map[netip.Addr]*departure, entries map[netip.Addr][]dataplane.Entry, truncated bool, report *scrub.TargetReport,
) {
	lookupCtx, cancel := context.WithTimeout(ctx, deadline.Of(lookupTimeout))
	defer cancel()
	decisions := map[netip.Addr]verdict.Decision{}
	for ip := range entries {
		decisions[ip] = c.checkPods(lookupCtx, due[ip])
	}

	// The lookups took time, so everything that is read from a cache comes after them.
	nodePods := c.NodePods()
	for ip, pods := range decisions {
		d := due[ip]
		if !c.Index.isAbsent(d) {
			delete(due, ip) // the next call of Index.due deals with it
			continue
		}
		for _, e := range entries[ip] {
			finding := scrub.Finding{Entry: e, Decision: decideEntry(&e, pods, nodePods), Pod: d.lastPod()}
			if pods.Verdict != verdict.Remove { // there is no release, and one entry is enough to say why
				report.Findings = append(report.Findings, finding)
				break
			}
			finding.Since = d.since
			report.Findings = append(report.Findings, finding)
		}
	}
	c.remove(ctx, report.Findings)

	now := time.Now()
	retryAt, failures := map[netip.Addr]time.Time{}, map[netip.Addr]string{}
	for i := range report.Findings {
		switch f := &report.Findings[i]; {
		case !c.Enforce || f.Verdict != verdict.Remove:
			// The delay grows with each check. It is random, because all agents saw the IP leave at the same time.
			delay := min(now.Sub(due[f.IP].since), recheckInterval)
			retryAt[f.IP] = now.Add(delay - rand.N(delay/2))
			if f.Reason == verdict.Unconfirmed {
				failures[f.IP] = f.Message
			}
		case truncated && retryAt[f.IP].IsZero():
			retryAt[f.IP] = now
		}
	}
	for ip, d := range due {
		report.SweptIPs[ip] = true
		c.Index.settle(d, retryAt[ip], decisions[ip], failures[ip])
	}
}

// checkPods returns Remove if no pod under which the IP was listed still has it. If one does, the connections may be its own.
func (c *Collector) checkPods(ctx context.Context, d *departure) verdict.Decision {
	decision := d.released
	if decision.Verdict == verdict.Remove {
		return decision // a sandbox does not come back
	}
	checked := map[podip.PodRef]bool{}
	for _, b := range d.backends {
		if checked[b.pod] {
			continue
		}
		checked[b.pod] = true
		current, err := c.GetPod(ctx, b.pod)
		if decision = decidePod(b.pod, d.ip, current, err); decision.Verdict != verdict.Remove {
			break
		}
	}
	return decision
}

// decidePod returns Remove if the pod is gone or has released the IP. current and err are the results of Collector.GetPod.
func decidePod(pod podip.PodRef, ip netip.Addr, current *podip.Pod, err error) verdict.Decision {
	subject := "Service backend " + pod.String()
	switch {
	case err != nil:
		return verdict.Keep.Because(verdict.Unconfirmed, "cannot confirm that "+subject+" is gone: "+err.Error())
	case current == nil || current.UID != pod.UID:
		return verdict.Remove.Because(verdict.PodNotFound, subject+" was deleted")
	case current.IsTerminal():
		return verdict.Remove.Because(verdict.PodFinished, subject+" has finished")
	case len(current.IPs) > 0 && !slices.Contains(current.IPs, ip): // as after a reboot of its node
		return verdict.Remove.Because(verdict.IPReleased, subject+" has another IP now")
	case len(current.IPs) == 0 && current.SandboxLost && current.Stopped: // as after a reboot without a network plugin
		// An empty IP alone proves nothing. The old IP still answers if a container outlives its sandbox, or if it shows as waiting
		// because the runtime has lost its database.
		return verdict.Remove.Because(verdict.IPReleased, subject+" has no IP, and its containers have terminated")
	}
	return verdict.Keep.Because(verdict.IPInUse, subject+" left the EndpointSlices, but still exists")
}

// decideEntry decides on a connection, given the decision on the pods under which its backend was listed.
func decideEntry(e *dataplane.Entry, pods verdict.Decision, nodePods []podip.Pod) verdict.Decision {
	if pods.Verdict != verdict.Remove {
		return pods
	}
	// A host port is also DNAT, to a pod that needs no slice. Without this rule, a forged slice could reset its connections.
	if i := slices.IndexFunc(nodePods, func(p podip.Pod) bool { return p.HasIP(e.IP) }); i >= 0 {
		return verdict.Keep.Because(verdict.IPInUse, "pod "+nodePods[i].String()+" on this node holds the IP")
	}
	if e.Connection.Started.IsZero() {
		return verdict.Keep.Because(verdict.AgeUnknown, pods.Message+", but the connection has no timestamp")
	}
	return pods
}

// remove removes the entries whose verdict is Remove if the target is enforced, and updates findings in place.
func (c *Collector) remove(ctx context.Context, findings []scrub.Finding) {
	if !c.Enforce || ctx.Err() != nil {
		return
	}
	var stale []*scrub.Finding
	var entries []dataplane.Entry
	for i := range findings {
		if f := &findings[i]; f.Verdict == verdict.Remove {
			stale, entries = append(stale, f), append(entries, f.Entry)
		}
	}
	if len(stale) == 0 {
		return
	}

	// An attempt to connect holds no state, and thousands of them would rotate the log. The report sums them up.
	scrub.LogRemovals(c.Log, TargetName, slices.DeleteFunc(slices.Clone(stale), func(f *scrub.Finding) bool { return f.Connection.Opening }))
	outcomes := c.Table.Remove(context.WithoutCancel(ctx), entries) // so that every outcome is known
	for i, outcome := range outcomes {
		stale[i].Removed = outcome.Result == dataplane.Removed
		if outcome.Err != nil {
			stale[i].Decision = verdict.Keep.Because(verdict.Unconfirmed, "not removed: "+outcome.Err.Error())
		}
	}
}
