package scrub

import (
	"fmt"
	"time"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/podip"
)

// A Scope says whose addresses a table holds.
type Scope string

// Whose addresses a table holds.
const (
	ScopeNode    Scope = "node"    // this node's pods'
	ScopeCluster Scope = "cluster" // any node's pods'
)

// A Claim says who has an address.
type Claim struct {
	Reason  dataplane.Reason // PodHasAddress, SandboxExists, Annotated, HostAddress, UsedElsewhere
	By      string           // pod, interface or sandbox, for people
	Started time.Time        // of the pod; zero where that is not known
}

// Evidence is all that a decision on an entry depends on.
type Evidence struct {
	Entry              dataplane.Entry
	Scope              Scope
	ScrubOnSandboxLoss bool // the target's onSandboxLoss is Scrub
	Grace              time.Duration
	Now                time.Time

	Lost    *podip.Release // of the entry's address; nil: nobody is known to have lost it
	Full    bool           // this pass has enough addresses without it
	Runtime bool           // a container runtime can be asked

	// What was asked just now.
	Asked      bool   // whether anybody was
	AskedWhy   string // why the answer cannot be had, empty if it is had
	Claim      *Claim // on this node; of the loss's own pod only if its sandbox is not what was lost
	Elsewhere  *Claim // in the rest of the cluster; asked for only where Scope is ScopeCluster
	Interfaces map[uint32]bool
	// InterfaceOf is the pod that has the entry's interface, and another address; empty: it is not known.
	InterfaceOf string
	Ending      bool // the loss's pod is there, and terminating
	Sandbox     bool // the container runtime has one of the loss's pod, or is not shown to be this node's
}

// A Decision is a verdict with its reason and a sentence for people.
type Decision struct {
	Verdict dataplane.Verdict
	Reason  dataplane.Reason
	Message string
}

// Decide is the table: the first row that matches gives the verdict. It says Remove only of what was asked for.
func Decide(e Evidence) Decision {
	if d, settled := DecideUnasked(e); settled {
		return d
	}
	interfaceGone := e.Entry.Interface != 0 && e.Interfaces != nil && !e.Interfaces[e.Entry.Interface]
	switch {
	case !e.Asked:
		return Decision{dataplane.Keep, dataplane.Unconfirmed, "not asked yet who has the address"}
	case e.AskedWhy != "":
		return Decision{dataplane.Keep, dataplane.Unconfirmed, "cannot confirm that nobody has the address: " + e.AskedWhy}
	case e.Sandbox && e.Now.Before(e.Lost.NotBefore):
		return Decision{dataplane.Wait, dataplane.SandboxRunning, e.Lost.Describe() +
			", and by the container runtime its sandbox may still be there"}
	case e.Claim != nil && e.Claim.Reason == dataplane.HostAddress:
		return Decision{dataplane.Keep, dataplane.HostAddress, "the address is the node's own: " + e.Claim.By}
	case (e.Claim != nil || e.Elsewhere != nil) && interfaceGone:
		return Decision{dataplane.Remove, dataplane.InterfaceGone,
			fmt.Sprintf("another has the address now, but the entry is for interface %d, which is gone",
				e.Entry.Interface)}
	case e.Ending && e.Entry.Connection != nil && e.Entry.Connection.TCP:
		return Decision{dataplane.Keep, dataplane.Terminating, e.Lost.Describe() +
			", but is still ending, and TCP connections may be closing"}
	case e.Entry.Connection != nil && e.taken() != nil:
		return decideByAge(*e.Entry.Connection, *e.taken())
	case e.Claim != nil && e.Claim.Reason == dataplane.SandboxExists:
		return Decision{dataplane.Keep, dataplane.SandboxExists, "by the container runtime " + e.Claim.By + " has the address"}
	case e.Claim != nil && e.Claim.Reason == dataplane.Annotated:
		return Decision{dataplane.Keep, dataplane.Annotated, "an annotation of pod " + e.Claim.By + " has the address"}
	case e.Claim != nil:
		return Decision{dataplane.Keep, dataplane.PodHasAddress, "pod " + e.Claim.By + " has the address now, and the entry may be its own"}
	case e.Entry.Interface != 0 && !interfaceGone && e.InterfaceOf == "":
		return Decision{dataplane.Keep, dataplane.InterfaceExists, fmt.Sprintf("interface %d of the entry still exists", e.Entry.Interface)}
	case e.Scope == ScopeCluster && !e.Lost.Primary:
		return Decision{dataplane.Keep, dataplane.SecondaryIP,
			"the table holds addresses of the whole cluster, and the API server finds pods by their first address only"}
	case e.Elsewhere != nil:
		return Decision{dataplane.Keep, dataplane.UsedElsewhere, "pod " + e.Elsewhere.By + " has the address now"}
	}
	return Decision{dataplane.Remove, e.Lost.Reason, e.Lost.Describe()}
}

// taken is the claim of another pod on the address, if one is known by the pod itself. Since when an annotation or a
// sandbox counts is not known.
func (e *Evidence) taken() *Claim {
	switch {
	case e.Claim == nil:
		return e.Elsewhere
	case e.Claim.Reason == dataplane.PodHasAddress:
		return e.Claim
	}
	return nil
}

// startMargin is how much older than a pod's start a connection must be to be none of its own: starts are kept to the
// second.
const startMargin = time.Second

// decideByAge decides on a connection with an address that another pod has by now.
func decideByAge(c dataplane.Connection, by Claim) Decision {
	switch {
	case c.Started.IsZero():
		return Decision{dataplane.Keep, dataplane.AgeUnknown, "pod " + by.By +
			" has the address now, and how old the connection is the kernel did not keep: " +
			"net.netfilter.nf_conntrack_timestamp was not 1"}
	case by.Started.IsZero() || !c.Started.Before(by.Started.Add(-startMargin)):
		return Decision{dataplane.Keep, by.Reason, "pod " + by.By + " has the address now, and the connection may be its own"}
	}
	return Decision{dataplane.Remove, dataplane.OlderThanPod,
		fmt.Sprintf("pod %s has the address now, but the connection is older: it began at %s", by.By,
			c.Started.UTC().Format(time.RFC3339))}
}

// DecideUnasked is the part of the table that needs nobody to be asked. Its second result is false where somebody must
// be.
func DecideUnasked(e Evidence) (Decision, bool) {
	r := e.Lost
	switch {
	case r == nil && e.Claim != nil:
		return Decision{dataplane.Keep, e.Claim.Reason, e.Claim.By + " has the address"}, true
	case r == nil:
		return Decision{dataplane.Keep, dataplane.LossNotSeen,
			"nobody is known to have lost the address; what is older than the journal is only reported"}, true
	case e.Entry.Peer:
		return Decision{dataplane.Keep, dataplane.PeerOnly, "the entry is another's, who talked to the address"}, true
	case e.Entry.Protected != "":
		return Decision{dataplane.Keep, dataplane.Protected, e.Entry.Protected}, true
	case r.Reason == dataplane.SandboxLost && !e.ScrubOnSandboxLoss:
		return Decision{dataplane.Keep, dataplane.SandboxLost, r.Describe() + "; with onSandboxLoss: Scrub the entry would go"}, true
	case r.Reason == dataplane.SandboxLost && e.Now.Before(r.DueAt(e.Grace, e.Runtime)):
		return Decision{dataplane.Wait, dataplane.SandboxLost,
			fmt.Sprintf("%s, for %s of %s", r.Describe(), e.Now.Sub(r.Since).Round(time.Second), e.Grace)}, true
	case e.Now.Before(r.NotBefore) && !e.Runtime:
		return Decision{dataplane.Wait, dataplane.MayStillRun,
			fmt.Sprintf("%s, and its containers were not seen to end; they may run until %s", r.Describe(),
				r.NotBefore.UTC().Format(time.RFC3339))}, true
	case e.Now.Before(r.DueAt(e.Grace, e.Runtime)):
		return Decision{dataplane.Wait, dataplane.Waiting, fmt.Sprintf("%s, for %s of %s", r.Describe(), e.Now.Sub(r.Since).Round(time.Second),
			e.Grace)}, true
	case e.Full:
		return Decision{dataplane.Wait, dataplane.BatchFull, "the next pass takes the address"}, true
	}
	return Decision{}, false
}
