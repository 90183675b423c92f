package scrub

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/podip"
)

// A look is one reading of the tables for some addresses, and what was asked about these.
type look struct {
	sources
	now     time.Time
	grace   time.Duration
	lost    map[netip.Addr][]*podip.Release // all of each address
	due     map[netip.Addr]bool             // those that this look is for
	tables  []tableLook                     // in the order of the targets
	needs   needs
	askedAt time.Time // when that began
	answers
	// by index: the pod that lives behind an interface, where the tables say so
	interfaceOf map[uint32]string
}

// A tableLook is what one table has.
type tableLook struct {
	target  Target
	entries []dataplane.Entry
	err     error
}

// answers are what was asked about the addresses, just before or just after acting.
type answers struct {
	asked      bool
	why        string // why there are none
	network    dataplane.HostState
	sandboxes  []podip.Sandbox
	knowsNode  bool        // they are this node's: one is of a pod that the API server has here
	pods       []podip.Pod // of this node: by the API server's word, and by what was seen last
	elsewhere  map[netip.Addr]*Claim
	whyAddress map[netip.Addr]string // why there is none for an address
	// By pod UID, for those that may have been given an entry by a network policy: the policies that select it, as
	// policyID has them.
	policies    map[string][]string
	whyPolicies map[netip.Addr]string // why these could not all be asked for, where a pod has the address
}

// needs are the addresses to ask about.
type needs map[netip.Addr]need

// A need is what is to be asked about an address.
type need struct {
	everywhere bool              // the whole cluster is to be asked who has it
	given      []dataplane.Entry // by network policies: one for each of these and table
}

func (n needs) add(t *Target, e dataplane.Entry) {
	all := n[e.IP]
	all.everywhere = all.everywhere || t.Scope == ScopeCluster
	if e.Policy != "" && !slices.ContainsFunc(all.given, func(other dataplane.Entry) bool {
		return other.Policy == e.Policy && other.Table == e.Table
	}) {
		all.given = append(all.given, e)
	}
	n[e.IP] = all
}

func byAddress(losses []*podip.Release) map[netip.Addr][]*podip.Release {
	by := map[netip.Addr][]*podip.Release{}
	for _, r := range losses {
		by[r.IP] = append(by[r.IP], r)
	}
	return by
}

// read reads all tables for the addresses; nil: all.
func (l *look) read(ctx context.Context, targets []Target, wanted *dataplane.IPFilter) {
	for _, t := range targets {
		table := tableLook{target: t}
		table.err = t.Table.Read(ctx, wanted, func(e dataplane.Entry) { table.entries = append(table.entries, e) })
		l.tables = append(l.tables, table)
	}
}

// state is the table's state, and why.
func (t *tableLook) state() (dataplane.TableState, string) {
	var known *dataplane.TableError
	switch {
	case t.err == nil:
		return dataplane.StateOK, ""
	case errors.As(t.err, &known):
		return known.State, known.Message
	}
	return dataplane.StateUnavailable, t.err.Error()
}

// report has the table's state, and no findings.
func (t *tableLook) report() TargetReport {
	r := TargetReport{Target: t.target.Name}
	r.State, r.Message = t.state()
	return r
}

// complete reports whether the table holds what was found and nothing more.
func (t *tableLook) complete() bool {
	state, _ := t.state()
	return state == dataplane.StateOK || state == dataplane.StateNotInstalled
}

// reports decides on each entry.
func (l *look) reports() []TargetReport {
	reports := make([]TargetReport, len(l.tables))
	for i := range l.tables {
		t := &l.tables[i]
		reports[i] = t.report()
		reports[i].SweptIPs = l.due
		for _, e := range t.entries {
			reports[i].Findings = append(reports[i].Findings, l.finding(&t.target, e))
		}
	}
	return reports
}

func (l *look) finding(t *Target, e dataplane.Entry) Finding {
	decision, r := l.decide(t, e)
	f := Finding{Entry: e, Decision: decision}
	if r != nil {
		f.Since, f.Pod, f.ReleaseReason = r.Since, r.Pod, r.Reason
	}
	return f
}

// decide gives the verdict on an entry: the most cautious one of those on all who have lost its address.
// The entry may be any of theirs.
func (l *look) decide(t *Target, e dataplane.Entry) (Decision, *podip.Release) {
	losses := l.lostWith(&e)
	if len(losses) == 0 {
		claim := l.claim(&e, nil)
		if claim == nil {
			claim = l.elsewhere[e.IP]
		}
		return Decide(Evidence{Entry: e, Claim: claim}), nil
	}
	var worst Decision
	var of *podip.Release
	asks := l.asks(t, e)
	for _, r := range losses {
		evidence := l.evidence(t, e, r)
		d, settled := DecideUnasked(evidence)
		if !settled && !asks {
			continue // another one settles it, so nobody was asked
		}
		if !settled {
			d = Decide(evidence)
		}
		if of == nil || caution[d.Verdict] > caution[worst.Verdict] {
			worst, of = d, r
		}
	}
	return worst, of
}

// lostWith are the losses of the entry's address by pods whose it may have been.
func (l *look) lostWith(e *dataplane.Entry) []*podip.Release {
	if e.Policy == "" {
		return l.lost[e.IP]
	}
	return slices.DeleteFunc(slices.Clone(l.lost[e.IP]), func(r *podip.Release) bool { return !mayBeOf(e, r.Pod) })
}

// caution orders the verdicts.
var caution = map[dataplane.Verdict]int{dataplane.Remove: 0, dataplane.Wait: 1, dataplane.Keep: 2}

// asks reports whether a decision on the entry needs somebody to be asked.
func (l *look) asks(t *Target, e dataplane.Entry) bool {
	losses := l.lostWith(&e)
	for _, r := range losses {
		if _, settled := DecideUnasked(l.evidence(t, e, r)); settled {
			return false
		}
	}
	return len(losses) > 0
}

func (l *look) evidence(t *Target, e dataplane.Entry, r *podip.Release) Evidence {
	evidence := Evidence{
		Entry: e, Scope: t.Scope, ScrubOnSandboxLoss: t.ScrubOnSandboxLoss, Grace: l.grace, Now: l.now, Lost: r,
		Full:    !l.due[e.IP],
		Runtime: l.runtime != nil, Asked: l.asked, AskedWhy: l.why, Interfaces: l.network.Interfaces,
	}
	if !l.asked || l.why != "" {
		return evidence
	}
	evidence.Claim, evidence.Ending, evidence.Sandbox = l.claim(&e, l.lost[e.IP]), l.ending(r),
		l.runtime != nil && l.hasSandbox(r)
	evidence.InterfaceOf = l.interfaceOf[e.Interface]
	if e.Policy != "" && evidence.Claim != nil {
		evidence.AskedWhy = l.whyPolicies[e.IP]
	}
	if e.Irreversible && evidence.Claim == nil {
		evidence.AskedWhy = l.newcomer()
	}
	if t.Scope == ScopeCluster && r.Primary && evidence.Claim == nil {
		evidence.Elsewhere, evidence.AskedWhy = l.elsewhere[e.IP], l.whyAddress[e.IP]
	}
	return evidence
}

// claim says who has the entry's address on this node, and may have the entry. The word of a pod whose sandbox is lost
// counts for nothing: what that means for an entry is decided by its own loss, which is one of those.
func (a *answers) claim(e *dataplane.Entry, losses []*podip.Release) *Claim {
	by := ""
	if e.AnyIP(func(address netip.Addr) (is bool) { by, is = a.network.IPs[address]; return is }) {
		return &Claim{Reason: dataplane.HostAddress, By: by}
	}
	var has, annotated *Claim
	for i := range a.pods {
		p := &a.pods[i]
		if inDoubtOf(losses, p) || !a.mayHave(p.PodRef, e) {
			continue
		}
		if e.AnyIP(p.HasIP) {
			has = has.orOlder(&Claim{Reason: dataplane.PodHasAddress, By: p.PodRef.String(), Started: p.Started})
		}
		if annotated == nil && e.AnyIP(p.HasAnnotatedIP) {
			annotated = &Claim{Reason: dataplane.Annotated, By: p.PodRef.String()}
		}
	}
	if has != nil {
		return has
	}
	for i := range a.sandboxes {
		if s := &a.sandboxes[i]; e.AnyIP(s.HasIP) && a.mayHave(s.Pod, e) {
			by := "a sandbox of pod " + s.Pod.String()
			if !s.Ready {
				by += ", which has ended, but its network was not taken down,"
			}
			return &Claim{Reason: dataplane.SandboxExists, By: by}
		}
	}
	return annotated
}

// newcomer says which pod of the node shows no address, if one does that is not about to end: any may become its.
func (a *answers) newcomer() string {
	for i := range a.pods {
		if p := &a.pods[i]; !p.HostNetwork && !p.Terminating && !p.IsTerminal() && len(p.IPs) == 0 {
			return "pod " + p.PodRef.String() + " shows no address, and may get this one"
		}
	}
	return ""
}

// mayHave reports whether a pod that has the entry's address may have the entry too: what a network policy gave is no
// pod's that the policy does not select.
func (a *answers) mayHave(pod podip.PodRef, e *dataplane.Entry) bool {
	if e.Policy == "" {
		return true
	}
	policies, known := a.policies[pod.UID]
	return mayBeOf(e, pod) && (!known || slices.Contains(policies, e.Policy))
}

// orOlder is the one of two claims whose pod started first, so far as that is known: what is older than that is
// neither's.
func (c *Claim) orOlder(other *Claim) *Claim {
	if c == nil || other.Started.Before(c.Started) { // zero is before all
		return other
	}
	return c
}

// ending reports whether the pod that lost the address is still there, and terminating.
func (a *answers) ending(r *podip.Release) bool {
	return slices.ContainsFunc(a.pods, func(p podip.Pod) bool { return p.UID == r.Pod.UID && p.Terminating && !p.IsTerminal() })
}

// knowsNode reports whether a container runtime that has these sandboxes is shown to be this node's, by one of a pod
// that runs here. One that has none of those that run here is another's, and what it does not have means nothing.
func knowsNode(sandboxes []podip.Sandbox, pods []podip.Pod) (bool, error) {
	running := 0
	for i := range pods {
		p := &pods[i]
		if p.Phase != podip.PodRunning || p.Terminating || p.SandboxLost {
			continue
		}
		running++
		// A static pod has another UID in the API server.
		if slices.ContainsFunc(sandboxes, func(s podip.Sandbox) bool {
			return s.Pod.Namespace == p.Namespace && s.Pod.Name == p.Name
		}) {
			return true, nil
		}
	}
	if running > 0 {
		return false, fmt.Errorf(
			"the container runtime has none of the %d pods that run on this node; is kernel.runtimeEndpoint that of "+
				"the kubelet?", running)
	}
	return false, nil
}

// hasSandbox reports whether the container runtime may have a sandbox of the pod that lost the address.
func (a *answers) hasSandbox(r *podip.Release) bool {
	return !a.knowsNode || slices.ContainsFunc(a.sandboxes, func(s podip.Sandbox) bool { return s.Pod.UID == r.Pod.UID })
}

// maxEverywhere is how many addresses a look asks the whole cluster about: for the API server each question is a search
// through all pods.
const maxEverywhere = 8

// ask asks about all addresses of entries that may go: the node's own network, its container runtime, the node's pods,
// and where a table has addresses of the whole cluster, all pods. Addresses that are too many for that are no longer
// due. present are the node's pods as they were seen last.
func (l *look) ask(ctx context.Context, present []podip.Pod, now time.Time) {
	l.needs = needs{}
	everywhere := 0
	for i := range l.tables {
		t := &l.tables[i]
		for _, e := range t.entries {
			if !l.asks(&t.target, e) {
				continue
			}
			if t.target.Scope == ScopeCluster && !l.needs[e.IP].everywhere {
				if everywhere == maxEverywhere {
					delete(l.due, e.IP)
					delete(l.needs, e.IP)
					continue
				}
				everywhere++
			}
			l.needs.add(&t.target, e)
		}
	}
	if len(l.needs) > 0 {
		l.askAgain(ctx, present, now)
	}
}

// askAgain asks about the same addresses as ask did.
func (l *look) askAgain(ctx context.Context, present []podip.Pod, now time.Time) {
	l.askedAt = now // before the first question: the oldest answer counts
	l.answers = l.askAbout(ctx, l.needs, l.lost, present)
	l.findInterfaces(ctx)
}

// findInterfaces finds the pods behind interfaces that entries of lost addresses name. The entry of such a pod's
// present address names its interface too, so it protects the old address no more (cilium#29571). That is read only
// where an interface would keep an entry, and believed only while no pod may be about to get the address.
func (l *look) findInterfaces(ctx context.Context) {
	l.interfaceOf = map[uint32]string{}
	living, wanted := map[netip.Addr]string{}, dataplane.NewIPFilter()
	for i := range l.pods {
		if p := &l.pods[i]; !p.HostNetwork && !p.IsTerminal() && !p.HasLostSandbox() {
			for _, a := range p.IPs {
				living[a] = p.PodRef.String()
				wanted.Add(a)
			}
		}
	}
	keeps := func(e dataplane.Entry) bool { return l.network.Interfaces[e.Interface] && living[e.IP] == "" }
	if l.newcomer() != "" || !slices.ContainsFunc(l.tables, func(t tableLook) bool {
		return slices.ContainsFunc(t.entries, keeps)
	}) {
		return
	}
	for i := range l.tables {
		// What cannot be read protects as before.
		_ = l.tables[i].target.Table.Read(ctx, wanted, func(e dataplane.Entry) {
			if pod := living[e.IP]; e.Interface != 0 && pod != "" {
				l.interfaceOf[e.Interface] = pod
			}
		})
	}
}

func (s *sources) askAbout(ctx context.Context, about needs, losses map[netip.Addr][]*podip.Release,
	present []podip.Pod) answers {
	a := answers{
		asked: true, elsewhere: map[netip.Addr]*Claim{}, whyAddress: map[netip.Addr]string{},
		policies: map[string][]string{}, whyPolicies: map[netip.Addr]string{},
	}
	var err error
	if a.network, err = s.host(); err != nil {
		a.why = "the node's own addresses and interfaces cannot be read: " + err.Error()
		return a
	}
	if s.runtime != nil {
		if a.sandboxes, err = s.runtime.Sandboxes(ctx); err != nil {
			a.why = err.Error()
			return a
		}
	}
	pods, err := s.cluster.ListNodePods(ctx)
	if err != nil {
		a.why = err.Error()
		return a
	}
	if s.runtime != nil {
		if a.knowsNode, err = knowsNode(a.sandboxes, pods); err != nil {
			a.why = err.Error()
			return a
		}
	}
	a.pods = slices.Concat(pods, present) // what only one of the two knows holds as well
	for address, need := range about {
		if len(need.given) > 0 && len(losses[address]) > 0 {
			s.askPolicies(ctx, &a, address, need.given)
		}
		if !need.everywhere || !askable(losses[address]) ||
			a.claim(&dataplane.Entry{IP: address}, losses[address]) != nil {
			continue
		}
		pods, err := s.cluster.ListPodsByIP(ctx, address)
		if err != nil {
			a.whyAddress[address] = err.Error()
			continue
		}
		for i := range pods {
			// One that has the node's network has this address as a node's.
			if p := &pods[i]; !p.IsTerminal() && !inDoubtOf(losses[address], p) {
				a.elsewhere[address] = a.elsewhere[address].orOlder(&Claim{Reason: dataplane.UsedElsewhere, By: p.PodRef.String(),
					Started: p.Started})
			}
		}
	}
	return a
}

// askPolicies asks which network policies select the pods that have the address, where these may have given them one of
// the entries. The namespace alone tells most apart.
func (s *sources) askPolicies(ctx context.Context, a *answers, address netip.Addr, given []dataplane.Entry) {
	for i := range a.pods {
		p := &a.pods[i]
		_, known := a.policies[p.UID]
		if known || !slices.ContainsFunc(given, func(e dataplane.Entry) bool {
			return mayBeOf(&e, p.PodRef) && (e.AnyIP(p.HasIP) || e.AnyIP(p.HasAnnotatedIP))
		}) {
			continue
		}
		names, err := s.cluster.ListPoliciesForPod(ctx, p.PodRef)
		if err != nil {
			a.whyPolicies[address] = err.Error()
			continue
		}
		ids := make([]string, len(names))
		for i, name := range names {
			ids[i] = policyID(p.Namespace, name)
		}
		a.policies[p.UID] = ids
	}
}

// askable reports whether the API server can be asked who has the address.
func askable(losses []*podip.Release) bool {
	return !slices.ContainsFunc(losses, func(r *podip.Release) bool { return !r.Primary })
}

func inDoubtOf(losses []*podip.Release, p *podip.Pod) bool {
	return slices.ContainsFunc(losses, func(r *podip.Release) bool { return r.Overrides(p) })
}

// mayBeOf reports whether, by the entry's own word, the pod may have been given it: network policies are for pods of
// their namespace only.
func mayBeOf(e *dataplane.Entry, pod podip.PodRef) bool {
	return e.Policy == "" || strings.HasPrefix(e.Policy, policyID(pod.Namespace, ""))
}

// policyID is how entries name a network policy.
func policyID(namespace, name string) string { return namespace + "-" + name }
