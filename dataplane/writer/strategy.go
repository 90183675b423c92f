// Package writer defines what package scrub needs to know about the writer of a table, which is the component that fills it.
//
// Most writers create their entries anew for every sandbox, and need nothing from this package. A [Strategy] describes a writer
// whose entries are meant only for some of the pods that get an IP. A [Restorer] makes up for one that does not add a removed
// entry again.
package writer

import (
	"context"
	"net/netip"
	"time"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/podip"
)

// Strategy tells which pods the entries of a table are meant for. It must be comparable, because targets with the same Strategy
// share one call of Query.
type Strategy interface {
	// MayOwn returns false if the entry alone shows that it cannot be the pod's.
	MayOwn(podip.PodRef, dataplane.Entry) bool
	// Query makes the live queries that the decisions on these entries need. It records failures in the Answers.
	Query(context.Context, Node, map[netip.Addr][]dataplane.Entry) Answers
	// NeedsRestorer reports whether the entries must be removed through the Restorer.
	NeedsRestorer() bool
}

// Answers holds the results of Strategy.Query. Its methods do no I/O.
type Answers interface {
	// Excludes reports whether the results show that the entry cannot be the pod's. That pod then has no claim to it.
	Excludes(podip.PodRef, dataplane.Entry) bool
	// Amend judges an entry for one release of its IP. claimed says whether the entry has a possible owner on this node. The node
	// may have gained pods since the queries.
	Amend(node Node, e dataplane.Entry, release *podip.Release, claimed bool) Amendment
}

// Amendment is what a Strategy adds to the evidence on an entry. scrub.Decide determines which parts take precedence.
type Amendment struct {
	// QueryError says why the Strategy cannot judge the entry, which is then kept.
	QueryError string
	// NonMember names the pod that now holds the IP, if the entry is known not to be meant for it.
	NonMember string
	// Veto is a reason to keep the entry even if it is stale, or nil.
	Veto *verdict.Decision
}

// Node is what a sweep knows about its node. A Strategy must not modify it.
type Node struct {
	At          time.Time   // the time against which pod annotations expire
	Pods        []podip.Pod // a pod can appear several times, as listed and as cached
	Sandboxes   []podip.Sandbox
	Releases    map[netip.Addr][]*podip.Release
	Revocations Revocations
}
