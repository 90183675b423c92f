package podip

import (
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/unstale/unstale/status/verdict"
)

// Release records that a pod no longer holds an IP. Releases returned by a Tracker are immutable and are compared by
// pointer.
type Release struct {
	Pod PodRef
	IP  netip.Addr
	// Identity is the pod's identity at the time of the release, or nil if unknown.
	Identity *Identity
	// Primary is true if the IP was always first in status.podIPs. Only then can the status.podIP field selector find its
	// current owner: pods order their IP families alike, so a secondary IP is also secondary for the next pod.
	Primary bool
	// Reason is IPReleased, PodFinished, PodNotFound or SandboxLost.
	Reason verdict.Reason
	// Since is when the release was observed.
	Since time.Time
	// NotBefore is the time until which a force-deleted pod's containers may still be running.
	NotBefore time.Time
}

// ReadyAt returns the later of two times: gracePeriod after the release, and NotBefore, by which the containers of a
// force-deleted pod must have stopped.
func (r *Release) ReadyAt(gracePeriod time.Duration) time.Time {
	if at := r.Since.Add(gracePeriod); at.After(r.NotBefore) {
		return at
	}
	return r.NotBefore
}

// DueAt returns the earliest time at which the IP's entries may be removed. That is gracePeriod after the release, and no
// sooner than the containers of a force-deleted pod must have stopped. If hasRuntime is true, the second wait is skipped,
// because the container runtime can report whether the sandbox still exists.
func (r *Release) DueAt(gracePeriod time.Duration, hasRuntime bool) time.Time {
	if hasRuntime {
		return r.Since.Add(gracePeriod)
	}
	return r.ReadyAt(gracePeriod)
}

const (
	// killTimeout is the time allowed beyond the termination grace period for the kubelet to kill a pod's containers,
	// including after a force deletion.
	killTimeout = 30 * time.Second
	// MaxReleases is the number of releases that Prune retains. Nodes run 110 to 500 pods, and most pods leave no stale
	// entries.
	MaxReleases = 2000
)

// Tracker records the IPs that a node's pods hold and release. Pods are keyed by UID, since names and IPs are reused.
// It is not safe for concurrent use.
type Tracker struct {
	pods    map[string]*trackedPod // by UID
	changed bool                   // since the last Checkpoint
}

// trackedPod is the last observed state of a pod and its IP history.
type trackedPod struct {
	Pod
	deleted        bool // from the API server
	fromCheckpoint bool // loaded from a checkpoint and not yet observed
	ips            map[netip.Addr]*trackedIP
	secondary      map[netip.Addr]bool // IPs ever observed as secondary
}

// trackedIP is an IP that a pod holds or has released.
type trackedIP struct {
	primary bool     // first in status.podIPs in every observation
	release *Release // nil while the pod holds the IP
}

// newTrackedPod returns a trackedPod that has no state and no IPs yet.
func newTrackedPod() *trackedPod {
	return &trackedPod{ips: map[netip.Addr]*trackedIP{}, secondary: map[netip.Addr]bool{}}
}

// NewTracker returns a Tracker initialized from checkpoint, which may be empty. The checkpointed pods are assumed to still hold
// their IPs until Update, Delete or MarkSynced shows otherwise.
func NewTracker(checkpoint Checkpoint) *Tracker {
	t := &Tracker{pods: map[string]*trackedPod{}}
	for _, record := range checkpoint.Pods {
		tracked := newTrackedPod()
		tracked.fromCheckpoint = true
		tracked.Pod = Pod{
			PodRef:      record.PodRef,
			Identity:    record.Identity,
			GracePeriod: GracePeriod(record.GraceSeconds),
			Stopped:     record.Stopped,
		}
		for _, ip := range record.PrimaryIPs {
			tracked.ips[ip] = &trackedIP{primary: true}
		}
		for _, ip := range record.SecondaryIPs {
			tracked.ips[ip] = &trackedIP{primary: false}
			tracked.secondary[ip] = true
		}
		t.pods[record.UID] = tracked
	}
	return t
}

// Checkpoint returns the state to persist, which is a record for each pod that has IPs, sorted by UID. It resets Changed, so the
// caller must save the result or call MarkChanged.
func (t *Tracker) Checkpoint(bootID string) Checkpoint {
	t.changed = false
	checkpoint := Checkpoint{BootID: bootID}
	for _, uid := range slices.Sorted(maps.Keys(t.pods)) {
		tracked := t.pods[uid]
		if len(tracked.ips) > 0 {
			checkpoint.Pods = append(checkpoint.Pods, tracked.toRecord())
		}
	}
	return checkpoint
}

// toRecord converts the pod to its checkpointed form. The record lists current and released IPs alike, because releases are
// detected again after a restart.
func (tracked *trackedPod) toRecord() PodRecord {
	record := PodRecord{
		PodRef:       tracked.PodRef,
		GraceSeconds: int64(tracked.GracePeriod / time.Second),
		Stopped:      tracked.Stopped,
		Identity:     tracked.Identity,
	}
	for _, ip := range slices.SortedFunc(maps.Keys(tracked.ips), netip.Addr.Compare) {
		if tracked.ips[ip].primary {
			record.PrimaryIPs = append(record.PrimaryIPs, ip)
		} else {
			record.SecondaryIPs = append(record.SecondaryIPs, ip)
		}
	}
	return record
}

// Changed reports whether the state may have changed since the last Checkpoint.
func (t *Tracker) Changed() bool { return t.changed }

// Update records the current state of a pod, and releases the IPs that it no longer holds. If the pod replaces an older one with
// the same name, the older one is treated as deleted. Late updates for a deleted or replaced pod are ignored.
func (t *Tracker) Update(p Pod, now time.Time) {
	tracked := t.pods[p.UID]
	if tracked != nil && tracked.deleted {
		return
	}
	replaced := t.resolveNameReuse(&p, now)
	if replaced {
		return
	}

	if tracked == nil {
		tracked = newTrackedPod()
		t.pods[p.UID] = tracked
	}
	tracked.observeStatus(p, now)

	for _, ip := range p.IPs {
		state := tracked.ips[ip]
		holdsIP := state != nil && state.release == nil
		if holdsIP {
			t.expediteReleases(ip, p.Created, now)
		}
	}
	t.changed = true
}

// resolveNameReuse handles tracked pods that have the same name as p but another UID. Two such pods cannot exist at once, so the
// older one is recorded as deleted. It returns true if that is p. Pods that were created in the same second are both kept,
// because their order is unknown.
func (t *Tracker) resolveNameReuse(p *Pod, now time.Time) (replaced bool) {
	for uid, other := range t.pods {
		sameName := other.Namespace == p.Namespace && other.Name == p.Name
		if !sameName || uid == p.UID || other.deleted {
			continue
		}
		// A checkpointed pod has no creation time, but it was observed before the restart, and p after it.
		if other.fromCheckpoint || other.Created.Before(p.Created) {
			t.Delete(uid, now)
		} else if p.Created.Before(other.Created) {
			t.Delete(p.UID, now)
			return true
		}
	}
	return false
}

// expediteReleases is called when a pod that was created at holderCreated holds ip. If an older, force-deleted pod released
// the same IP, its containers can no longer be using it. Its release is then replaced by one that does not wait for them,
// which triggers another sweep of the IP's entries.
func (t *Tracker) expediteReleases(ip netip.Addr, holderCreated, now time.Time) {
	for _, tracked := range t.pods {
		state := tracked.ips[ip]
		if !tracked.deleted || state == nil {
			continue
		}
		// Every IP of a deleted pod has a release.
		waitingForContainers := state.release.NotBefore.After(now)
		if waitingForContainers && tracked.Created.Before(holderCreated) {
			state.renewRelease()
			state.release.NotBefore = now
		}
	}
}

// observeStatus stores p as the pod's latest state. It records the IPs that the pod holds, and releases those that it no longer
// holds.
func (tracked *trackedPod) observeStatus(p Pod, now time.Time) {
	seenBefore := tracked.UID != ""
	wasActive := seenBefore && !tracked.IsTerminal()
	tracked.Pod = p
	tracked.fromCheckpoint = false

	switch {
	case p.HostNetwork: // the status lists the node's IPs
		clear(tracked.ips)
	case p.IsTerminal() && wasActive:
		tracked.observeFinish(now)
	case p.IsTerminal():
		// The pod finished before this update, and its status keeps listing IPs that may have been reused since. Release only
		// the IPs that are already tracked.
		for ip := range tracked.ips {
			tracked.releaseIP(ip, verdict.PodFinished, now, now)
		}
	case p.ipsUnknown(): // keep the previous IPs
	default:
		for ip := range tracked.ips {
			if !slices.Contains(p.IPs, ip) {
				tracked.releaseIP(ip, verdict.IPReleased, now, now)
			}
		}
		for i, ip := range p.IPs {
			isFirst := i == 0
			tracked.observeIP(ip, isFirst, now)
		}
	}
}

// observeFinish releases all IPs of a pod that has just entered a terminal phase. Earlier releases are renewed, which triggers
// another sweep for the entries that were kept while the pod was active.
func (tracked *trackedPod) observeFinish(now time.Time) {
	// A short-lived pod may first report its IP in a terminal phase.
	for i, ip := range tracked.IPs {
		if tracked.ips[ip] == nil {
			isFirst := i == 0
			tracked.observeIP(ip, isFirst, now)
		}
	}
	for ip, state := range tracked.ips {
		tracked.releaseIP(ip, verdict.PodFinished, now, now)
		state.renewRelease()
	}
}

// observeIP records that status.podIPs lists ip, in the first position if isFirst is true. This cancels an earlier release of the
// IP. However, if the pod has lost its sandbox, the status is outdated, and the IP is released with reason SandboxLost instead.
func (tracked *trackedPod) observeIP(ip netip.Addr, isFirst bool, now time.Time) {
	state := tracked.ips[ip]
	if state == nil {
		state = &trackedIP{}
		tracked.ips[ip] = state
	}

	// Once an IP has been secondary, it stays so; see Release.Primary.
	if !isFirst {
		tracked.secondary[ip] = true
	}
	state.primary = !tracked.secondary[ip]

	if !tracked.HasLostSandbox() {
		state.release = nil
		return
	}
	// Keep a release that already records the loss, so that its grace period does not restart.
	existing := state.release
	upToDate := existing != nil && existing.Reason == verdict.SandboxLost && existing.Primary == state.primary
	if !upToDate {
		state.release = tracked.newRelease(ip, verdict.SandboxLost, now, now)
	}
}

// releaseIP records that the pod no longer holds ip, which must be in tracked.ips. An existing release is kept, unless its reason
// is SandboxLost, which applies only while a running pod's status still lists the IP.
func (tracked *trackedPod) releaseIP(ip netip.Addr, reason verdict.Reason, now, notBefore time.Time) {
	state := tracked.ips[ip]
	if state.release == nil || state.release.Reason == verdict.SandboxLost {
		state.release = tracked.newRelease(ip, reason, now, notBefore)
	}
}

// newRelease returns a Release of ip by this pod. ip must be in tracked.ips.
func (tracked *trackedPod) newRelease(ip netip.Addr, reason verdict.Reason, now, notBefore time.Time) *Release {
	return &Release{
		Pod:       tracked.PodRef,
		IP:        ip,
		Identity:  tracked.Identity,
		Primary:   tracked.ips[ip].primary,
		Reason:    reason,
		Since:     now,
		NotBefore: notBefore,
	}
}

// renewRelease makes the IP get swept again, so that the entries that were kept while the pod was active are re-evaluated. It
// replaces the release with a copy, which counts as a new release because releases are compared by pointer. The caller may then
// modify the copy, whereas a sweep in progress may still be reading the original.
func (state *trackedIP) renewRelease() {
	renewed := *state.release
	state.release = &renewed
}

// Delete records the deletion of a pod and releases all its IPs. Unless its containers were observed terminated, it assumes a
// force deletion and sets NotBefore to allow for their shutdown. It ignores a pod that is unknown or already deleted.
func (t *Tracker) Delete(uid string, now time.Time) {
	tracked := t.pods[uid]
	if tracked == nil || tracked.deleted {
		return
	}
	tracked.deleted = true

	notBefore := now
	mayStillRun := !tracked.Stopped && !tracked.IsTerminal()
	if mayStillRun {
		notBefore = now.Add(tracked.GracePeriod + killTimeout)
	}
	for ip, state := range tracked.ips {
		tracked.releaseIP(ip, verdict.PodNotFound, now, notBefore)
		state.renewRelease() // even an IP that was released earlier needs another sweep
		if notBefore.After(now) && state.release.NotBefore.Before(notBefore) {
			// The IP was released earlier, but it may have been missing from the status only transiently. The containers may
			// therefore still be using it.
			state.release.NotBefore = notBefore
		}
	}
	t.changed = true
}

// MarkSynced records that the initial pod list is complete. Checkpointed pods that were not in it are treated as
// deleted.
func (t *Tracker) MarkSynced(now time.Time) {
	for uid, tracked := range t.pods {
		if tracked.fromCheckpoint {
			t.Delete(uid, now)
		}
	}
}

// Done stops tracking a release that needs no further sweeps. It does nothing if the release has since been canceled or replaced
// by a newer one. It also ignores SandboxLost releases, which the next update would recreate; they last until the pod's status
// changes.
func (t *Tracker) Done(r *Release) {
	if r.Reason == verdict.SandboxLost {
		return
	}
	tracked := t.pods[r.Pod.UID]
	if tracked == nil {
		return
	}
	state := tracked.ips[r.IP]
	if state == nil || state.release != r {
		return
	}
	delete(tracked.ips, r.IP)
	t.changed = true
}

// Prune bounds the Tracker's memory. If there are more than MaxReleases releases, it drops the oldest and returns them. It also
// forgets deleted pods that have no releases left.
func (t *Tracker) Prune() []*Release {
	var evicted []*Release
	if releases := t.Releases(); len(releases) > MaxReleases {
		evicted = releases[:len(releases)-MaxReleases]
	}
	for _, r := range evicted {
		delete(t.pods[r.Pod.UID].ips, r.IP)
		t.changed = true
	}

	for uid, tracked := range t.pods {
		if tracked.deleted && len(tracked.ips) == 0 {
			delete(t.pods, uid)
		}
	}
	return evicted
}

// Releases returns all tracked releases, oldest first. Ties are broken by IP and then by pod UID.
func (t *Tracker) Releases() []*Release {
	var releases []*Release
	for _, tracked := range t.pods {
		for _, state := range tracked.ips {
			if state.release != nil {
				releases = append(releases, state.release)
			}
		}
	}
	slices.SortFunc(releases, func(a, b *Release) int {
		if c := a.Since.Compare(b.Since); c != 0 {
			return c
		}
		if c := a.IP.Compare(b.IP); c != 0 {
			return c
		}
		return strings.Compare(a.Pod.UID, b.Pod.UID)
	})
	return releases
}

// Pods returns the last observed state of all existing pods, sorted by UID. A pod whose IPs are temporarily unknown is
// returned with the IPs it last held.
func (t *Tracker) Pods() []Pod {
	var pods []Pod
	for _, uid := range slices.Sorted(maps.Keys(t.pods)) {
		tracked := t.pods[uid]
		if tracked.deleted || tracked.fromCheckpoint {
			continue
		}
		p := tracked.Pod
		if p.ipsUnknown() {
			p.IPs = tracked.unreleasedIPs()
		}
		pods = append(pods, p)
	}
	return pods
}

// unreleasedIPs returns the IPs that the pod has reported and not released, in unspecified order.
func (tracked *trackedPod) unreleasedIPs() []netip.Addr {
	var ips []netip.Addr
	for ip, state := range tracked.ips {
		if state.release == nil {
			ips = append(ips, ip)
		}
	}
	return ips
}

// IsRelevantUpdate reports whether a pod update can affect which IPs the pod holds, or which NetworkPolicies select it. Most
// updates, such as probe results and restart counts, cannot. For a pending pod that has no IPs yet, only its identity and the IPs
// in its annotations are relevant.
func IsRelevantUpdate(before, after Pod) bool {
	switch {
	case before.UID != after.UID:
		return true
	case after.HostNetwork:
		return false
	case !before.Identity.Equal(after.Identity):
		return true
	case after.ipsUnknown() && len(before.IPs) == 0:
		return !slices.Equal(before.AnnotatedIPs, after.AnnotatedIPs)
	}
	return before.Phase != after.Phase ||
		before.Terminating != after.Terminating ||
		before.SandboxLost != after.SandboxLost ||
		before.Stopped != after.Stopped ||
		before.GracePeriod != after.GracePeriod ||
		!before.Started.Equal(after.Started) ||
		!slices.Equal(before.IPs, after.IPs) ||
		!slices.Equal(before.AnnotatedIPs, after.AnnotatedIPs)
}

// Overrides reports whether r takes precedence over the status of p, which still lists the released IP. That is the case if r
// records that p lost its sandbox, and p has not got a new one since.
func (r *Release) Overrides(p *Pod) bool {
	return r.Reason == verdict.SandboxLost && p.UID == r.Pod.UID && p.HasLostSandbox()
}

// Describe returns a human-readable description of the release.
func (r *Release) Describe() string {
	switch r.Reason {
	case verdict.IPReleased:
		return "pod " + r.Pod.String() + " no longer holds the IP"
	case verdict.PodFinished:
		return "pod " + r.Pod.String() + " has finished"
	case verdict.PodNotFound:
		return "pod " + r.Pod.String() + " was deleted"
	}
	return "the sandbox of pod " + r.Pod.String() + " no longer exists, but the pod status still lists the IP"
}

// MarkChanged makes Changed return true. Call it if a checkpoint could not be saved.
func (t *Tracker) MarkChanged() { t.changed = true }

// Len returns the number of tracked pods, including deleted pods that have not been pruned.
func (t *Tracker) Len() int { return len(t.pods) }
