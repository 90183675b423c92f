package podip

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/unstale/unstale/api/verdict"
)

// Release records that a pod no longer holds an IP. Releases returned by a Tracker are immutable and are compared by
// pointer.
type Release struct {
	Pod PodRef
	IP  netip.Addr
	// Identity is the pod's identity at the time of the release, or nil if unknown.
	Identity *Identity
	// Reason is IPReleased, PodFinished, PodNotFound or SandboxLost. It is NotMember in writer.Revocations.
	Reason verdict.Reason
	// Since is when the release was observed.
	Since time.Time
	// HeldUntil is the last time at which the pod is known to have held the IP: Since or, if the IP was released while the
	// agent was down, the time in the Checkpoint.
	HeldUntil time.Time
	// NotBefore is the time until which a force-deleted pod's containers may still be running.
	NotBefore time.Time
}

// ReadyAt returns the later of r.Since plus gracePeriod, and r.NotBefore.
func (r *Release) ReadyAt(gracePeriod time.Duration) time.Time {
	if at := r.Since.Add(gracePeriod); at.After(r.NotBefore) {
		return at
	}
	return r.NotBefore
}

// DueAt returns the earliest time at which the IP's entries may be removed. That is ReadyAt, unless the caller can ask the
// container runtime whether a force-deleted pod is still running.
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

type trackedPod struct {
	Pod
	deleted        bool                    // from the API server
	fromCheckpoint bool                    // loaded from a checkpoint and not yet observed
	ips            map[netip.Addr]*Release // nil while the pod holds the IP
	// heldUntil has the IPs that the pod is not currently known to hold: released ones, and those from a checkpoint.
	heldUntil map[netip.Addr]time.Time
}

func newTrackedPod() *trackedPod {
	return &trackedPod{ips: map[netip.Addr]*Release{}, heldUntil: map[netip.Addr]time.Time{}}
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
		for ip, heldUntil := range record.IPs {
			tracked.ips[ip] = nil
			tracked.heldUntil[ip] = heldUntil
		}
		t.pods[record.UID] = tracked
	}
	return t
}

// Checkpoint returns the state to persist: one record for each pod that has IPs, sorted by UID. Checkpoint resets
// Changed, so the caller must save the result or call MarkChanged.
func (t *Tracker) Checkpoint(bootID string, now time.Time) Checkpoint {
	t.changed = false
	checkpoint := Checkpoint{BootID: bootID}
	for _, uid := range slices.Sorted(maps.Keys(t.pods)) {
		tracked := t.pods[uid]
		if len(tracked.ips) == 0 {
			continue
		}
		record := PodRecord{
			PodRef:       tracked.PodRef,
			IPs:          map[netip.Addr]time.Time{},
			GraceSeconds: int64(tracked.GracePeriod / time.Second),
			Stopped:      tracked.Stopped,
			Identity:     tracked.Identity,
		}
		// Current and released IPs are listed alike, because releases are detected again after a restart.
		for ip := range tracked.ips {
			heldUntil, ok := tracked.heldUntil[ip]
			if !ok {
				heldUntil = now
			}
			record.IPs[ip] = heldUntil.UTC()
		}
		checkpoint.Pods = append(checkpoint.Pods, record)
	}
	return checkpoint
}

// Changed reports whether the state may have changed since the last Checkpoint.
func (t *Tracker) Changed() bool { return t.changed }

// Update records the current state of a pod, and releases the IPs that the pod no longer holds. If an older pod has the
// same name, Update treats the older pod as deleted. Update ignores late updates for a deleted or replaced pod.
func (t *Tracker) Update(p Pod, now time.Time) {
	tracked := t.pods[p.UID]
	if tracked != nil && tracked.deleted {
		return
	}

	// Two pods with the same name cannot exist at once. If they were created in the same second, their order is unknown.
	for uid, other := range t.pods {
		sameName := other.Namespace == p.Namespace && other.Name == p.Name
		if !sameName || uid == p.UID || other.deleted {
			continue
		}
		// A checkpointed pod has no creation time. It counts as older, because it was observed before the restart.
		if other.fromCheckpoint || other.Created.Before(p.Created) {
			t.Delete(uid, now)
		} else if p.Created.Before(other.Created) {
			t.Delete(p.UID, now)
			return
		}
	}

	if tracked == nil {
		tracked = newTrackedPod()
		t.pods[p.UID] = tracked
	}
	tracked.observeStatus(p, now)

	// An older, force-deleted pod cannot be using an IP that p holds, so stop waiting for its containers. If the deleted pod
	// is not older, the status of p may be outdated.
	for _, ip := range p.IPs {
		if release, ok := tracked.ips[ip]; !ok || release != nil {
			continue
		}
		for _, other := range t.pods {
			release := other.ips[ip]
			mayStillRun := other.deleted && release != nil && release.NotBefore.After(now)
			if mayStillRun && other.Created.Before(p.Created) {
				other.renewRelease(ip).NotBefore = now
			}
		}
	}
	t.changed = true
}

func (tracked *trackedPod) observeStatus(p Pod, now time.Time) {
	wasActive := tracked.UID != "" && !tracked.IsTerminal()
	p.FirstSeen = cmp.Or(tracked.FirstSeen, now)
	tracked.Pod = p
	tracked.fromCheckpoint = false

	switch {
	case p.HostNetwork: // the status lists the node's IPs
		clear(tracked.ips)
	case p.IsTerminal() && wasActive:
		// A short-lived pod may first report its IP in a terminal phase.
		for _, ip := range p.IPs {
			if _, known := tracked.ips[ip]; !known {
				tracked.observeIP(ip, now)
			}
		}
		for ip := range tracked.ips {
			tracked.releaseIP(ip, verdict.PodFinished, now, now)
			tracked.renewRelease(ip)
		}
	case p.IsTerminal():
		// The pod finished before this update. Its status still lists IPs that other pods may have reused, so release
		// only the IPs that are already tracked.
		for ip := range tracked.ips {
			tracked.releaseIP(ip, verdict.PodFinished, now, now)
		}
	case p.ipsUnknown() && p.SandboxReady: // the sandbox may have any of the previous IPs
		for ip := range tracked.ips {
			tracked.ips[ip] = nil
		}
	case p.ipsUnknown(): // keep the previous IPs
	default:
		for ip := range tracked.ips {
			if !slices.Contains(p.IPs, ip) {
				tracked.releaseIP(ip, verdict.IPReleased, now, now)
			}
		}
		for _, ip := range p.IPs {
			tracked.observeIP(ip, now)
		}
	}
}

// observeIP records that status.podIPs lists ip. That cancels a release, unless the pod has lost its sandbox, in which case
// the list is outdated.
func (tracked *trackedPod) observeIP(ip netip.Addr, now time.Time) {
	// Keep a release that already records the loss, so that its grace period does not restart.
	existing := tracked.ips[ip]
	switch {
	case !tracked.HasLostSandbox():
		tracked.ips[ip] = nil
		delete(tracked.heldUntil, ip)
	case existing == nil || existing.Reason != verdict.SandboxLost:
		tracked.ips[ip] = nil
		tracked.releaseIP(ip, verdict.SandboxLost, now, now)
	}
}

// releaseIP keeps an existing release, unless its reason is SandboxLost, which applies only while a running pod's status
// still lists the IP.
func (tracked *trackedPod) releaseIP(ip netip.Addr, reason verdict.Reason, now, notBefore time.Time) {
	if existing := tracked.ips[ip]; existing != nil && existing.Reason != verdict.SandboxLost {
		return
	}
	if _, ok := tracked.heldUntil[ip]; !ok {
		tracked.heldUntil[ip] = now
	}
	tracked.ips[ip] = &Release{
		Pod:       tracked.PodRef,
		IP:        ip,
		Identity:  tracked.Identity,
		Reason:    reason,
		Since:     now,
		HeldUntil: tracked.heldUntil[ip],
		NotBefore: notBefore,
	}
}

// renewRelease triggers another sweep of a released IP, because an earlier one may have kept entries while the pod was
// active. Releases are compared by pointer, so it makes a copy, which the caller may modify. A sweep may still be reading
// the original.
func (tracked *trackedPod) renewRelease(ip netip.Addr) *Release {
	renewed := *tracked.ips[ip]
	tracked.ips[ip] = &renewed
	return &renewed
}

// Delete records the deletion of a pod and releases all of the pod's IPs. If the pod's containers may still be running,
// Delete assumes a force deletion, and sets NotBefore to give the containers time to stop. Delete ignores a pod that is
// unknown or already deleted.
func (t *Tracker) Delete(uid string, now time.Time) {
	tracked := t.pods[uid]
	if tracked == nil || tracked.deleted {
		return
	}
	tracked.deleted = true

	notBefore := now
	if !tracked.Stopped && !tracked.IsTerminal() {
		notBefore = now.Add(tracked.GracePeriod + killTimeout)
	}
	for ip := range tracked.ips {
		tracked.releaseIP(ip, verdict.PodNotFound, now, notBefore)
		release := tracked.renewRelease(ip) // even an IP that was released earlier needs another sweep
		if notBefore.After(now) && release.NotBefore.Before(notBefore) {
			// The IP was released earlier, but it may have been missing from the status only transiently. The containers may
			// therefore still be using it.
			release.NotBefore = notBefore
		}
	}
	t.changed = true
}

// MarkSynced records that the initial pod list is complete. It treats each checkpointed pod that the list omitted as
// deleted.
func (t *Tracker) MarkSynced(now time.Time) {
	for uid, tracked := range t.pods {
		if tracked.fromCheckpoint {
			t.Delete(uid, now)
		}
	}
}

// Done stops tracking a release that needs no further sweeps. It does nothing in two cases:
//   - The release has since been canceled or replaced.
//   - The reason is SandboxLost. The next update would recreate such a release until the pod's status changes.
func (t *Tracker) Done(r *Release) {
	tracked := t.pods[r.Pod.UID]
	if r.Reason == verdict.SandboxLost || tracked == nil || tracked.ips[r.IP] != r {
		return
	}
	delete(tracked.ips, r.IP)
	delete(tracked.heldUntil, r.IP)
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

	maps.DeleteFunc(t.pods, func(_ string, p *trackedPod) bool { return p.deleted && len(p.ips) == 0 })
	return evicted
}

// Releases returns all tracked releases, oldest first. Ties are broken by IP and then by pod UID.
func (t *Tracker) Releases() []*Release {
	var releases []*Release
	for _, tracked := range t.pods {
		for _, release := range tracked.ips {
			if release != nil {
				releases = append(releases, release)
			}
		}
	}
	slices.SortFunc(releases, func(a, b *Release) int {
		return cmp.Or(a.Since.Compare(b.Since), a.IP.Compare(b.IP), strings.Compare(a.Pod.UID, b.Pod.UID))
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
			p.IPs = nil
			for ip, release := range tracked.ips {
				if release == nil {
					p.IPs = append(p.IPs, ip)
				}
			}
		}
		pods = append(pods, p)
	}
	return pods
}

// Overrides reports whether r takes precedence over the status of p, which still lists the released IP. r takes
// precedence if it records that p lost its sandbox, and p still has no new sandbox.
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
	case verdict.NotMember:
		return "no pod needs the set member that was restored after pod " + r.Pod.String() + " released the IP"
	}
	return "pod " + r.Pod.String() + " has lost its sandbox"
}

// MarkChanged makes Changed return true. Call it if a checkpoint could not be saved.
func (t *Tracker) MarkChanged() { t.changed = true }

// Len returns the number of tracked pods, including deleted pods that have not been pruned.
func (t *Tracker) Len() int { return len(t.pods) }
