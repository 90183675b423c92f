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

// ReadyAt returns the end of the grace period or NotBefore, whichever is later.
func (r *Release) ReadyAt(gracePeriod time.Duration) time.Time {
	if at := r.Since.Add(gracePeriod); at.After(r.NotBefore) {
		return at
	}
	return r.NotBefore
}

// DueAt returns the earliest time at which the IP's entries may be removed. If hasRuntime is true, NotBefore is ignored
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

// NewTracker returns a Tracker initialized from checkpoint, which may be empty.
func NewTracker(checkpoint Checkpoint) *Tracker {
	t := &Tracker{pods: map[string]*trackedPod{}}
	for _, p := range checkpoint.Pods {
		tracked := &trackedPod{
			Pod:            Pod{PodRef: p.PodRef, Identity: p.Identity, GracePeriod: GracePeriod(p.GraceSeconds), Stopped: p.Stopped},
			fromCheckpoint: true,
			ips:            map[netip.Addr]*trackedIP{},
			secondary:      map[netip.Addr]bool{},
		}
		for _, ip := range p.PrimaryIPs {
			tracked.ips[ip] = &trackedIP{primary: true}
		}
		for _, ip := range p.SecondaryIPs {
			tracked.ips[ip] = &trackedIP{}
			tracked.secondary[ip] = true
		}
		t.pods[p.UID] = tracked
	}
	return t
}

// Checkpoint returns the state to persist and resets Changed. The caller must save the result or call MarkChanged.
func (t *Tracker) Checkpoint(bootID string) Checkpoint {
	t.changed = false
	checkpoint := Checkpoint{BootID: bootID}
	for _, uid := range slices.Sorted(maps.Keys(t.pods)) {
		tracked := t.pods[uid]
		p := PodRecord{PodRef: tracked.PodRef, GraceSeconds: int64(tracked.GracePeriod / time.Second),
			Stopped: tracked.Stopped, Identity: tracked.Identity}
		for _, ip := range slices.SortedFunc(maps.Keys(tracked.ips), netip.Addr.Compare) {
			if tracked.ips[ip].primary {
				p.PrimaryIPs = append(p.PrimaryIPs, ip)
			} else {
				p.SecondaryIPs = append(p.SecondaryIPs, ip)
			}
		}
		if len(tracked.ips) > 0 {
			checkpoint.Pods = append(checkpoint.Pods, p)
		}
	}
	return checkpoint
}

// Changed reports whether the state may have changed since the last Checkpoint.
func (t *Tracker) Changed() bool { return t.changed }

// Update records the current state of a pod. Late updates for a deleted pod are ignored.
func (t *Tracker) Update(p Pod, now time.Time) {
	tracked := t.pods[p.UID]
	if tracked != nil && tracked.deleted {
		return
	}
	for uid, other := range t.pods {
		if uid == p.UID || other.deleted || other.Namespace != p.Namespace || other.Name != p.Name {
			continue
		}
		switch {
		case other.fromCheckpoint || other.Created.Before(p.Created):
			t.Delete(uid, now) // replaced by a pod with the same name
		case p.Created.Before(other.Created): // late update for the replaced pod
			t.Delete(p.UID, now)
			return
		}
	}
	if tracked == nil {
		tracked = &trackedPod{ips: map[netip.Addr]*trackedIP{}, secondary: map[netip.Addr]bool{}}
		t.pods[p.UID] = tracked
	}
	tracked.observeStatus(p, now)
	for _, ip := range p.IPs {
		if tracked.ips[ip] != nil && tracked.ips[ip].release == nil {
			t.expediteReleases(ip, p.Created, now)
		}
	}
	t.changed = true
}

// expediteReleases stops waiting for the containers of force-deleted pods that held ip, because a newer pod now holds it.
// created is the creation time of that newer pod.
func (t *Tracker) expediteReleases(ip netip.Addr, created, now time.Time) {
	for _, tracked := range t.pods {
		state := tracked.ips[ip]
		waitingForContainers := tracked.deleted && state != nil && state.release.NotBefore.After(now)
		if waitingForContainers && tracked.Created.Before(created) {
			state.renewRelease()
			state.release.NotBefore = now
		}
	}
}

// observeStatus stores p and releases the IPs that it no longer holds.
func (tracked *trackedPod) observeStatus(p Pod, now time.Time) {
	wasActive := tracked.UID != "" && !tracked.IsTerminal()
	tracked.Pod = p
	tracked.fromCheckpoint = false
	switch {
	case p.HostNetwork:
		clear(tracked.ips)
	case p.IsTerminal():
		for i, ip := range p.IPs {
			if wasActive && tracked.ips[ip] == nil {
				// A short-lived pod may first report its IP in a terminal phase.
				tracked.observeIP(ip, i == 0, now)
			}
		}
		for ip, state := range tracked.ips {
			tracked.releaseIP(ip, verdict.PodFinished, now, now)
			if wasActive {
				state.renewRelease()
			}
		}
	case p.ipsUnknown(): // keep the previous IPs
	default:
		for ip := range tracked.ips {
			if !slices.Contains(p.IPs, ip) {
				tracked.releaseIP(ip, verdict.IPReleased, now, now)
			}
		}
		for i, ip := range p.IPs {
			tracked.observeIP(ip, i == 0, now)
		}
	}
}

// observeIP records an IP from status.podIPs.
func (tracked *trackedPod) observeIP(ip netip.Addr, primary bool, now time.Time) {
	state := tracked.ips[ip]
	if state == nil {
		state = &trackedIP{}
		tracked.ips[ip] = state
	}
	tracked.secondary[ip] = tracked.secondary[ip] || !primary
	state.primary = !tracked.secondary[ip]
	switch {
	case !tracked.HasLostSandbox():
		state.release = nil
	case state.release == nil || state.release.Reason != verdict.SandboxLost || state.release.Primary != state.primary:
		state.release = &Release{Pod: tracked.PodRef, IP: ip, Primary: state.primary, Reason: verdict.SandboxLost,
			Since: now, NotBefore: now, Identity: tracked.Identity}
	}
}

// releaseIP records the release of ip. An existing release is kept, unless its reason is SandboxLost, which applies only
// while the status still lists the IP.
func (tracked *trackedPod) releaseIP(ip netip.Addr, reason verdict.Reason, now, notBefore time.Time) {
	state := tracked.ips[ip]
	if state.release == nil || state.release.Reason == verdict.SandboxLost {
		state.release = &Release{Pod: tracked.PodRef, IP: ip, Primary: state.primary, Reason: reason, Since: now,
			NotBefore: notBefore, Identity: tracked.Identity}
	}
}

// renewRelease replaces the release with a copy. Releases are compared by pointer, so the copy is swept again, which
// re-evaluates the entries that were kept while the pod was active.
func (state *trackedIP) renewRelease() {
	r := *state.release // a sweep in progress may still be reading the original
	state.release = &r
}

// Delete records the deletion of a pod. Unless its containers were observed terminated, it assumes a force deletion and
// sets NotBefore to allow for their shutdown.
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
	for ip, state := range tracked.ips {
		tracked.releaseIP(ip, verdict.PodNotFound, now, notBefore)
		state.renewRelease()
		if notBefore.After(now) && state.release.NotBefore.Before(notBefore) {
			// The IP may have been missing from the status only transiently.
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

// Done stops tracking a release that needs no further sweeps. It ignores superseded releases. It also ignores
// SandboxLost releases, which the next update would recreate; they last until the pod's status changes.
func (t *Tracker) Done(r *Release) {
	tracked := t.pods[r.Pod.UID]
	if r.Reason == verdict.SandboxLost || tracked == nil || tracked.ips[r.IP] == nil || tracked.ips[r.IP].release != r {
		return
	}
	delete(tracked.ips, r.IP)
	t.changed = true
}

// Prune evicts and returns the oldest releases in excess of MaxReleases. It also drops deleted pods with no releases.
func (t *Tracker) Prune() []*Release {
	var evicted []*Release
	if releases := t.Releases(); len(releases) > MaxReleases {
		evicted = releases[:len(releases)-MaxReleases]
	}
	for _, r := range evicted {
		delete(t.pods[r.Pod.UID].ips, r.IP)
		t.changed = true
	}
	maps.DeleteFunc(t.pods, func(_ string, tracked *trackedPod) bool { return tracked.deleted && len(tracked.ips) == 0 })
	return evicted
}

// Releases returns all tracked releases, oldest first.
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
			p.IPs = nil
			for ip, state := range tracked.ips {
				if state.release == nil {
					p.IPs = append(p.IPs, ip)
				}
			}
		}
		pods = append(pods, p)
	}
	return pods
}

// IsRelevantUpdate reports whether a pod update can affect IP ownership. Most updates, such as probe results and
// restart counts, cannot. For a pending pod without IPs, only annotations are relevant.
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

// Overrides reports whether r is the sandbox loss of p, in which case the IP in p's status does not count as held.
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
