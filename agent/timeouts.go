package agent

import (
	"time"

	"github.com/unstale/unstale/agent/selfcleanup"
	"github.com/unstale/unstale/gossip"
)

// The longest step of a shutdown is to ask other agents to clear this node's entries. All of its timeouts are
// multiples of the owner timeout, which is the time that one owner gets for one write:
//
//	SweepReport, one owner         1 × 4s =  4s
//	SweepReport, all owners        4 × 4s = 16s
//	target, one owner              8 × 4s = 32s
//	target, owner and successor   11 × 4s = 44s
//
// The requests for the SweepReport and for the targets run concurrently, so the step takes at most 44s. The other
// steps add 11s, and one second of slack makes StopTimeout 56s.
const (
	// ownerTimeout allows for the 2s between two of an owner's batches, and for one slow write.
	ownerTimeout = 4 * time.Second
	// maxReportOwners is the number of unresponsive owners of the SweepReport after which an agent gives up.
	maxReportOwners = 4
	// targetOwnerFactor is the number of owner timeouts that the owner of a clearOnStop target gets. A target takes one
	// write per resource and per maxRemovals nodes: 20 writes of up to a second each for 1,000 nodes. Giving up on a
	// busy owner would only add a competing writer. gossip.Cluster.Call has its own limit of 30s per request.
	targetOwnerFactor = 8
	// targetSuccessorFactor is the number of owner timeouts that are left for the next agent in the ranking if the
	// owner of a target uses all of its time.
	targetSuccessorFactor = 3

	// The timeouts of the shutdown steps, in the order in which they run.
	stopSweepingTimeout   = 2 * time.Second
	clearTimeout          = max(maxReportOwners, targetOwnerFactor+targetSuccessorFactor) * ownerTimeout
	serveOthersTimeout    = 3 * time.Second
	stopReportingTimeout  = time.Second
	leaveGossipTimeout    = gossip.LeaveTimeout + time.Second
	finishRemovalsTimeout = time.Second
	closeHTTPTimeout      = 2 * time.Second

	// stopSlack covers the time between the steps, such as writing the log.
	stopSlack = time.Second

	// StopTimeout is the longest time that a shutdown takes: 56 seconds. It must stay below the DaemonSet's
	// terminationGracePeriodSeconds, which is 60.
	StopTimeout = stopSweepingTimeout + clearTimeout + serveOthersTimeout + stopReportingTimeout +
		leaveGossipTimeout + finishRemovalsTimeout + closeHTTPTimeout + stopSlack
)

// cleanupTimeouts is how long a stopping agent waits for other agents to clear its node's entries, and how often it
// pings them to detect a crash.
var cleanupTimeouts = selfcleanup.Timeouts{
	ReportOwner:    ownerTimeout,
	ReportTotal:    maxReportOwners * ownerTimeout,
	TargetOwner:    targetOwnerFactor * ownerTimeout,
	FirstPingDelay: ownerTimeout / 4,
	PingInterval:   ownerTimeout,
}
