package podip

import (
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/unstale/unstale/dataplane"
)

// A LostAddress is an address that a pod has lost.
type Release struct {
	Pod PodRef
	IP  netip.Addr
	// First tells that it was the first of the pod's addresses whenever it was seen, so that the API server can be
	// asked who has it now. Where it was a second one, it is a second one of other pods too.
	Primary bool
	// Reason is AddressLost, PodFinished, PodGone or SandboxLost.
	Reason dataplane.Reason
	// Since is when the loss was seen.
	Since time.Time
	// NotBefore is until when the pod's containers may still run without the API server's knowledge.
	NotBefore time.Time
}

// Ready is when the loss's grace is over and its containers do not run any more.
func (r *Release) ReadyAt(grace time.Duration) time.Time {
	if at := r.Since.Add(grace); at.After(r.NotBefore) {
		return at
	}
	return r.NotBefore
}

// Due is when the entries of the loss may go at the earliest. A container runtime knows whether containers still
// run, so there is no need to wait until they surely do not.
func (r *Release) DueAt(grace time.Duration, runtime bool) time.Time {
	if runtime {
		return r.Since.Add(grace)
	}
	return r.ReadyAt(grace)
}

const (
	// killTime is how long a kubelet may need beyond a pod's grace period to end its containers, also when the pod was
	// deleted by force.
	killTime = 30 * time.Second
	// maxLost is how many losses are remembered at most. Nodes have 110 to 500 pods, and most leave nothing.
	MaxReleases = 2000
)

// A Tracker knows which pod of the node has which address, and which addresses pods have lost. All is by UID: another
// pod of the same name, or with the same address, is another. It says nothing about entries, and has no clock. It is
// not safe for concurrent use.
type Tracker struct {
	pods    map[string]*trackedPod // by UID
	changed bool                   // since the last Journal
}

// A trackedPod is what is known of one pod, from its first to its last word.
type trackedPod struct {
	Pod
	gone      bool // from the API server
	journaled bool // only the journal has it so far
	addresses map[netip.Addr]*trackedAddress
	second    map[netip.Addr]bool // those that were not its first one, at some time
}

// A trackedAddress is an address that a pod has or had.
type trackedAddress struct {
	first bool     // it was the first of the pod's addresses at all times
	lost  *Release // nil while the pod has it
}

// NewTracker knows what the journal says, until something newer is seen.
func NewTracker(journal Checkpoint) *Tracker {
	t := &Tracker{pods: map[string]*trackedPod{}}
	for _, p := range journal.Pods {
		l := &trackedPod{
			Pod:       Pod{PodRef: p.PodRef, GracePeriod: GracePeriod(p.GraceSeconds), Stopped: p.Stopped},
			journaled: true, addresses: map[netip.Addr]*trackedAddress{}, second: map[netip.Addr]bool{},
		}
		for _, a := range p.PrimaryIPs {
			l.addresses[a] = &trackedAddress{first: true}
		}
		for _, a := range p.SecondaryIPs {
			l.addresses[a], l.second[a] = &trackedAddress{}, true
		}
		t.pods[p.UID] = l
	}
	return t
}

// Journal returns what must outlive this process: the addresses that pods have, or had and that may still be in a
// table. Changed is false afterwards, so the caller must save it.
func (t *Tracker) Checkpoint(boot string) Checkpoint {
	t.changed = false
	j := Checkpoint{BootID: boot}
	for _, uid := range slices.Sorted(maps.Keys(t.pods)) {
		l := t.pods[uid]
		p := PodRecord{PodRef: l.PodRef, GraceSeconds: int64(l.GracePeriod / time.Second), Stopped: l.Stopped}
		for _, a := range slices.SortedFunc(maps.Keys(l.addresses), netip.Addr.Compare) {
			if l.addresses[a].first {
				p.PrimaryIPs = append(p.PrimaryIPs, a)
			} else {
				p.SecondaryIPs = append(p.SecondaryIPs, a)
			}
		}
		if len(l.addresses) > 0 {
			j.Pods = append(j.Pods, p)
		}
	}
	return j
}

// Changed reports whether the last Journal is behind.
func (t *Tracker) Changed() bool { return t.changed }

// Saw takes in what the API server has of a pod now. A pod that is gone stays gone: what tells of it is late.
func (t *Tracker) Update(p Pod, now time.Time) {
	l := t.pods[p.UID]
	if l != nil && l.gone {
		return
	}
	for uid, other := range t.pods {
		if uid == p.UID || other.gone || other.Namespace != p.Namespace || other.Name != p.Name {
			continue
		}
		switch {
		case other.journaled || other.Created.Before(p.Created):
			t.Delete(uid, now) // its name was given away
		case p.Created.Before(other.Created): // a late word of the one before
			t.Delete(p.UID, now)
			return
		}
	}
	if l == nil {
		l = &trackedPod{addresses: map[netip.Addr]*trackedAddress{}, second: map[netip.Addr]bool{}}
		t.pods[p.UID] = l
	}
	l.see(p, now)
	for _, a := range p.IPs {
		if l.addresses[a] != nil && l.addresses[a].lost == nil {
			t.endWaits(a, p.Created, now)
		}
	}
	t.changed = true
}

// endWaits takes in that a pod of that age has the address. Older pods that are gone have no containers with it any
// more, so their losses need not wait for these.
func (t *Tracker) endWaits(a netip.Addr, created, now time.Time) {
	for _, l := range t.pods {
		if h := l.addresses[a]; l.gone && h != nil && h.lost.NotBefore.After(now) && l.Created.Before(created) {
			h.anew()
			h.lost.NotBefore = now
		}
	}
}

// see compares what the pod has with what it had, and notes what it has lost.
func (l *trackedPod) see(p Pod, now time.Time) {
	lived := l.UID != "" && !l.IsTerminal()
	l.Pod, l.journaled = p, false
	switch {
	case p.HostNetwork:
		clear(l.addresses)
	case p.IsTerminal():
		for i, a := range p.IPs {
			if lived && l.addresses[a] == nil {
				// a short life may show its address for the first time when it has ended
				l.have(a, i == 0, now)
			}
		}
		for a, h := range l.addresses {
			l.lose(a, dataplane.PodFinished, now, now)
			if lived {
				h.anew()
			}
		}
	case p.silent():
	default:
		for a := range l.addresses {
			if !slices.Contains(p.IPs, a) {
				l.lose(a, dataplane.AddressLost, now, now)
			}
		}
		for i, a := range p.IPs {
			l.have(a, i == 0, now)
		}
	}
}

// have takes in that the address stands in the pod's status.
func (l *trackedPod) have(a netip.Addr, first bool, now time.Time) {
	h := l.addresses[a]
	if h == nil {
		h = &trackedAddress{}
		l.addresses[a] = h
	}
	l.second[a] = l.second[a] || !first
	h.first = !l.second[a]
	switch {
	case !l.HasLostSandbox():
		h.lost = nil
	case h.lost == nil || h.lost.Reason != dataplane.SandboxLost || h.lost.Primary != h.first:
		h.lost = &Release{Pod: l.PodRef, IP: a, Primary: h.first, Reason: dataplane.SandboxLost, Since: now,
			NotBefore: now}
	}
}

// lose takes in that an address is lost, unless that it is lost for good was known before.
func (l *trackedPod) lose(a netip.Addr, why dataplane.Reason, now, notBefore time.Time) {
	h := l.addresses[a]
	if h.lost == nil || h.lost.Reason == dataplane.SandboxLost {
		h.lost = &Release{Pod: l.PodRef, IP: a, Primary: h.first, Reason: why, Since: now, NotBefore: notBefore}
	}
}

// anew makes the loss one to be looked at anew: what the pod kept while it lived it keeps no longer.
func (h *trackedAddress) anew() {
	r := *h.lost // another one: who has this one goes on with it
	h.lost = &r
}

// Gone takes in that the API server no longer has the pod of that UID. Unless its containers were seen ended they may
// run on for a while: a pod can be deleted by force.
func (t *Tracker) Delete(uid string, now time.Time) {
	l := t.pods[uid]
	if l == nil || l.gone {
		return
	}
	l.gone = true
	notBefore := now
	if !l.Stopped && !l.IsTerminal() {
		notBefore = now.Add(l.GracePeriod + killTime)
	}
	for a, h := range l.addresses {
		l.lose(a, dataplane.PodGone, now, notBefore)
		h.anew()
		if notBefore.After(now) && h.lost.NotBefore.Before(notBefore) {
			// that its status did not show the address may have been for a moment only
			h.lost.NotBefore = notBefore
		}
	}
	t.changed = true
}

// Synced takes in that all pods of the node have been seen: those of which only the journal tells are gone.
func (t *Tracker) MarkSynced(now time.Time) {
	for uid, l := range t.pods {
		if l.journaled {
			t.Delete(uid, now)
		}
	}
}

// Done ends a loss: no table has the address any more, or it is another's. One whose pod may have the address back
// stays, so that it is not taken for a new one: it ends when the pod says more.
func (t *Tracker) Done(r *Release) {
	l := t.pods[r.Pod.UID]
	if r.Reason == dataplane.SandboxLost || l == nil || l.addresses[r.IP] == nil || l.addresses[r.IP].lost != r {
		return
	}
	delete(l.addresses, r.IP)
	t.changed = true
}

// Forget drops what is not needed: pods that are gone and have left nothing, and the oldest losses where there are
// too many. It returns these.
func (t *Tracker) Prune() []*Release {
	var given []*Release
	if losses := t.Releases(); len(losses) > MaxReleases {
		given = losses[:len(losses)-MaxReleases]
	}
	for _, r := range given {
		delete(t.pods[r.Pod.UID].addresses, r.IP)
		t.changed = true
	}
	maps.DeleteFunc(t.pods, func(_ string, l *trackedPod) bool { return l.gone && len(l.addresses) == 0 })
	return given
}

// Lost are all addresses that pods have lost, in the order in which that was seen.
func (t *Tracker) Releases() []*Release {
	var losses []*Release
	for _, l := range t.pods {
		for _, h := range l.addresses {
			if h.lost != nil {
				losses = append(losses, h.lost)
			}
		}
	}
	slices.SortFunc(losses, func(a, b *Release) int {
		if c := a.Since.Compare(b.Since); c != 0 {
			return c
		}
		if c := a.IP.Compare(b.IP); c != 0 {
			return c
		}
		return strings.Compare(a.Pod.UID, b.Pod.UID)
	})
	return losses
}

// Present are the pods that there are, by what was seen last. One that shows no address for a moment has those that it
// had.
func (t *Tracker) Pods() []Pod {
	var pods []Pod
	for _, uid := range slices.Sorted(maps.Keys(t.pods)) {
		l := t.pods[uid]
		if l.gone || l.journaled {
			continue
		}
		p := l.Pod
		if p.silent() {
			p.IPs = nil
			for a, h := range l.addresses {
				if h.lost == nil {
					p.IPs = append(p.IPs, a)
				}
			}
		}
		pods = append(pods, p)
	}
	return pods
}

// Relevant reports whether an update of a pod can change who has which address. Most cannot: they are about probes,
// counts and times. One that shows no address counts only for a pod that runs, ends or has ended: before that it has
// none to lose.
func IsRelevantUpdate(before, after Pod) bool {
	switch {
	case before.UID != after.UID:
		return true
	case after.HostNetwork:
		return false
	case after.silent() && len(before.IPs) == 0:
		return !slices.Equal(before.AnnotatedIPs, after.AnnotatedIPs)
	}
	return before.Phase != after.Phase || before.Terminating != after.Terminating ||
		before.SandboxLost != after.SandboxLost ||
		before.Stopped != after.Stopped || before.GracePeriod != after.GracePeriod ||
		!before.Started.Equal(after.Started) || !slices.Equal(before.IPs, after.IPs) ||
		!slices.Equal(before.AnnotatedIPs, after.AnnotatedIPs)
}

// inDoubt reports whether the pod is the one of the loss and its sandbox is what was lost, so that its word on the
// address counts for nothing.
func (r *Release) Overrides(p *Pod) bool {
	return r.Reason == dataplane.SandboxLost && p.UID == r.Pod.UID && p.HasLostSandbox()
}

// says is the loss in words.
func (r *Release) Describe() string {
	switch r.Reason {
	case dataplane.AddressLost:
		return "pod " + r.Pod.String() + " no longer has the address"
	case dataplane.PodFinished:
		return "pod " + r.Pod.String() + " has ended"
	case dataplane.PodGone:
		return "pod " + r.Pod.String() + " is gone"
	}
	return "the sandbox of pod " + r.Pod.String() + " is gone, though its status still has the address"
}

// MarkChanged makes Changed return true. Call it if a checkpoint could not be saved.
func (t *Tracker) MarkChanged() { t.changed = true }

// Len returns the number of tracked pods, including deleted pods that have not been pruned.
func (t *Tracker) Len() int { return len(t.pods) }
