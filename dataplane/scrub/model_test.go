package scrub

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/podip"
)

// model is a reference implementation of the removal rules. It stores every pod event that the agent observed and
// replays them for each query, without scheduling or sweeps.
type model struct {
	pods map[string]*modelPod // by UID
}

// modelPod holds the observed history of one pod.
type modelPod struct {
	uid    string
	saved  savedPod   // state loaded from the journal
	events []podEvent // subsequent events, in order
}

// podEvent is an observed pod update or deletion.
type podEvent struct {
	at      time.Time
	deleted bool
	pod     podip.Pod
}

// savedPod is the pod state that survives an agent restart.
type savedPod struct {
	gracePeriod time.Duration
	stopped     bool
	ips         map[netip.Addr]savedIP
}

// savedIP is an IP in the journal.
type savedIP struct {
	primary      bool // see ownership
	maybePrimary bool // see ownership
	certain      bool // false if the journal may have dropped the IP
}

// ownership is the relationship between a pod and an IP.
type ownership struct {
	kind         string    // "held", "sandboxLost", "released", or empty if never held
	since        time.Time // when the release or sandbox loss was observed
	until        time.Time // containers may hold the IP until this time
	deletedAt    time.Time // when the pod's deletion was observed
	primary      bool      // the IP was always the pod's primary IP
	maybePrimary bool      // an agent with incomplete history may consider the IP primary
	certain      bool      // the agent is known to track the IP; false if its journal may have dropped it
	unconfirmed  bool      // released before the last restart, and not confirmed since
}

// readyAt returns the earliest removal time. With a container runtime, only the grace period applies.
func (state *ownership) readyAt(gracePeriod time.Duration, hasRuntime bool) time.Time {
	at := state.since.Add(gracePeriod)
	if state.until.After(at) && !hasRuntime {
		return state.until
	}
	return at
}

func newModel() *model { return &model{map[string]*modelPod{}} }

func (m *model) ensurePod(uid string) *modelPod {
	if m.pods[uid] == nil {
		m.pods[uid] = &modelPod{uid: uid}
	}
	return m.pods[uid]
}

func (m *model) observeUpdate(p podip.Pod, at time.Time) { m.addEvent(p.UID, podEvent{at: at, pod: p}) }
func (m *model) observeDelete(uid string, at time.Time) {
	m.addEvent(uid, podEvent{at: at, deleted: true})
}

// addEvent appends an event to the history of a pod, unless the pod was already deleted.
func (m *model) addEvent(uid string, event podEvent) {
	p := m.ensurePod(uid)
	if n := len(p.events); n > 0 && p.events[n-1].deleted {
		return // UIDs are never reused
	}
	p.events = append(p.events, event)
}

// markSynced treats journaled pods that were missing from the initial list as deleted.
func (m *model) markSynced(at time.Time) {
	for uid, p := range m.pods {
		if len(p.events) == 0 {
			m.observeDelete(uid, at)
		}
	}
}

// ownershipOf replays the pod's events to determine whether it holds or has released ip, and since when.
func (p *modelPod) ownershipOf(ip netip.Addr, gracePeriod time.Duration) ownership {
	var state ownership
	if r, ok := p.saved.ips[ip]; ok {
		state = ownership{kind: "held", primary: r.primary, maybePrimary: r.maybePrimary, certain: true}
		if !r.certain { // already released, whether or not the journal still lists it
			state = ownership{kind: "released", primary: r.primary, maybePrimary: true, unconfirmed: true}
		}
	}
	release := func(at time.Time) {
		if state.kind == "held" || state.kind == "sandboxLost" {
			state.kind, state.since = "released", at
		}
	}
	terminationGrace := p.saved.gracePeriod
	stopped := p.saved.stopped
	maybeSeenActive := len(p.saved.ips) > 0 // the agent may have seen the pod before it terminated
	seenActive := false                     // the agent has definitely seen it
	for _, r := range p.saved.ips {
		seenActive = seenActive || r.certain
	}
	for _, event := range p.events {
		terminal := event.pod.Phase == podip.PodSucceeded || event.pod.Phase == podip.PodFailed
		// A status without IPs proves a release only if the pod is running, terminal or terminating.
		inconclusive := len(event.pod.IPs) == 0 && event.pod.Phase != podip.PodRunning && !terminal && !event.pod.Terminating
		state.unconfirmed = state.unconfirmed && !event.deleted && inconclusive
		position := slices.Index(event.pod.IPs, ip)
		switch {
		case event.deleted:
			state.deletedAt = event.at
			// An IP missing for less than the grace period may be a transient status error.
			transient := state.kind == "released" && event.at.Before(state.since.Add(gracePeriod))
			if (state.kind == "held" || state.kind == "sandboxLost" || transient) && !stopped {
				state.until = event.at.Add(terminationGrace + 30*time.Second)
			}
			release(event.at)
		case event.pod.HostNetwork:
		case terminal:
			if state.kind == "" && maybeSeenActive && position >= 0 { // the IP was first reported in a terminal phase
				state = ownership{kind: "held", primary: position == 0, maybePrimary: position == 0, certain: seenActive}
			}
			release(event.at)
		case position >= 0:
			previous := state
			state = ownership{kind: "held", certain: true}
			state.primary = position == 0 && (previous.kind == "" || previous.primary)
			state.maybePrimary = position == 0 && (previous.kind == "" || previous.maybePrimary)
			if event.pod.Phase == podip.PodRunning && event.pod.SandboxLost {
				state.kind, state.since = "sandboxLost", event.at
				if previous.kind == "sandboxLost" {
					state.since = previous.since
				}
			}
		case inconclusive:
		default:
			release(event.at)
		}
		if !event.deleted {
			terminationGrace = event.pod.GracePeriod
			stopped = event.pod.Stopped || terminal
			maybeSeenActive = !terminal
			seenActive = maybeSeenActive
		}
	}
	return state
}

// allIPs returns every IP observed for the pod, sorted.
func (p *modelPod) allIPs() []netip.Addr {
	all := map[netip.Addr]bool{}
	for ip := range p.saved.ips {
		all[ip] = true
	}
	for _, event := range p.events {
		for _, ip := range event.pod.IPs {
			all[ip] = true
		}
	}
	return slices.SortedFunc(maps.Keys(all), netip.Addr.Compare)
}

// ownerships returns the state of each pod that ever held the IP, by UID.
func (m *model) ownerships(ip netip.Addr, gracePeriod time.Duration) map[string]ownership {
	all := map[string]ownership{}
	for uid, p := range m.pods {
		if state := p.ownershipOf(ip, gracePeriod); state.kind != "" {
			// Once a newer pod has the IP, the containers of the deleted pod can no longer be using it.
			reused := m.reusedAt(ip, p.creationTime(), state.deletedAt)
			if !reused.IsZero() && reused.Before(state.until) {
				state.until = reused
			}
			all[uid] = state
		}
	}
	return all
}

// reusedAt returns the first time, no earlier than after, at which a pod newer than created was observed holding ip. It
// returns the zero time if there is none.
func (m *model) reusedAt(ip netip.Addr, created, after time.Time) (first time.Time) {
	for _, p := range m.pods {
		for _, event := range p.events {
			if event.deleted || event.at.Before(after) || !created.Before(event.pod.Created) {
				continue
			}
			terminal := event.pod.Phase == podip.PodSucceeded || event.pod.Phase == podip.PodFailed
			sandboxLost := event.pod.Phase == podip.PodRunning && event.pod.SandboxLost
			holdsIP := slices.Contains(event.pod.IPs, ip) && !event.pod.HostNetwork && !terminal && !sandboxLost
			if holdsIP && (first.IsZero() || event.at.Before(first)) {
				first = event.at
			}
		}
	}
	return first
}

// creationTime returns the pod's creation time, or zero if the pod is known only from the journal.
func (p *modelPod) creationTime() (at time.Time) {
	for _, event := range p.events {
		if !event.deleted {
			at = event.pod.Created
		}
	}
	return at
}

// checkpoint returns the state that survives a restart. A release past its grace period may already have been dropped
// from the journal.
func (m *model) checkpoint(now time.Time, gracePeriod time.Duration, hasRuntime bool) map[string]savedPod {
	all := map[string]savedPod{}
	for uid, p := range m.pods {
		r := savedPod{gracePeriod: p.saved.gracePeriod, stopped: p.saved.stopped, ips: map[netip.Addr]savedIP{}}
		for _, event := range p.events {
			if !event.deleted {
				r.gracePeriod, r.stopped = event.pod.GracePeriod, event.pod.Stopped
			}
		}
		for _, ip := range p.allIPs() {
			if state := m.ownerships(ip, gracePeriod)[uid]; state.kind != "" {
				mayBeDropped := state.kind == "released" && !now.Before(state.readyAt(gracePeriod, hasRuntime))
				r.ips[ip] = savedIP{primary: state.primary, maybePrimary: state.maybePrimary, certain: state.certain && !mayBeDropped}
			}
		}
		if len(r.ips) > 0 {
			all[uid] = r
		}
	}
	return all
}

// restoreModel returns the model of an agent that starts from a checkpoint.
func restoreModel(all map[string]savedPod) *model {
	m := newModel()
	for uid, r := range all {
		m.ensurePod(uid).saved = r
	}
	return m
}

// actualState is the state of the cluster and the node, which the agent's view may lag.
type actualState struct {
	now        time.Time
	localPods  map[string]podip.Pod // by UID
	remotePods map[string]podip.Pod
	host       dataplane.HostState
	// interfaceIPs holds the IPs ever written for each interface. More than one means that its pod had another IP.
	interfaceIPs map[uint32]map[netip.Addr]bool
	hasRuntime   bool // the agent has a container runtime
	runtimeDown  bool
	sandboxes    map[string]podip.Sandbox // by the pod's UID
}

// keepReason returns why the entry must be kept now, or "" if it may be removed.
func (m *model) keepReason(t *Target, e dataplane.Entry, actual actualState, gracePeriod time.Duration) string {
	_, isHost := actual.host.IPs[e.IP]
	interfaceDeleted := e.Interface != 0 && !actual.host.Interfaces[e.Interface]
	switch {
	case !t.Enforce:
		return "the target is in Report mode"
	case e.Protected != "" || e.Peer:
		return "the entry is protected"
	case isHost:
		return "the host holds the IP"
	case e.Interface != 0 && !interfaceDeleted && len(actual.interfaceIPs[e.Interface]) < 2:
		return "the entry's interface exists"
	case actual.hasRuntime && actual.runtimeDown:
		return "the container runtime is unavailable"
	}

	// Check the pod events that the agent observed.
	claim := "" // describes a current user of the IP, if any
	releases := 0
	queryable := false // the IP may have been a primary IP, which the API server can look up
	ownerships := m.ownerships(e.IP, gracePeriod)
	for _, uid := range slices.Sorted(maps.Keys(ownerships)) {
		state := ownerships[uid]
		switch {
		case state.kind == "held":
			claim = "pod " + uid + " was observed with the IP"
			continue
		case state.kind == "sandboxLost" && !t.ScrubOnSandboxLoss:
			return "the sandbox of pod " + uid + " is lost, but ScrubOnSandboxLoss is false"
		case actual.now.Before(state.since.Add(gracePeriod)):
			return "the grace period of pod " + uid + " has not expired"
		case actual.now.Before(state.until) && !actual.hasRuntime:
			return "containers of pod " + uid + " may still run"
		case actual.now.Before(state.until) && actual.sandboxes[uid].Pod.UID != "":
			return "pod " + uid + " still has a sandbox"
		}
		releases++
		queryable = queryable || state.maybePrimary
	}

	// Check the actual pods and sandboxes, which the agent may not have observed yet.
	for where, pods := range map[string]map[string]podip.Pod{"local": actual.localPods, "remote": actual.remotePods} {
		for uid, p := range pods {
			sandboxLost := ownerships[uid].kind == "sandboxLost" && p.Phase == podip.PodRunning && p.SandboxLost
			if p.Phase == podip.PodSucceeded || p.Phase == podip.PodFailed || sandboxLost {
				continue
			}
			inStatus := slices.Contains(p.IPs, e.IP)
			inAnnotation := slices.Contains(p.AnnotatedIPs, e.IP) &&
				(p.Phase != podip.PodPending || actual.now.Sub(p.Created) < 5*time.Minute)
			if where == "local" && !p.HostNetwork && (inStatus || inAnnotation) {
				claim = "pod " + uid + " holds the IP"
			}
			if t.Scope == ScopeCluster && inStatus && p.IPs[0] == e.IP {
				// This includes node IPs reported by hostNetwork pods.
				claim = "pod " + uid + " of the cluster holds the IP"
			}
		}
	}
	for uid, s := range actual.sandboxes {
		if actual.hasRuntime && slices.Contains(s.IPs, e.IP) {
			claim = "the sandbox of pod " + uid + " holds the IP"
		}
	}
	switch {
	case releases == 0:
		return "no release was observed"
	case claim != "" && !interfaceDeleted:
		return claim
	case claim == "" && t.Scope == ScopeCluster && !queryable:
		return "a secondary IP cannot be looked up"
	}
	return ""
}
