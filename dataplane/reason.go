package dataplane

// A Verdict says what is to be done with an entry.
type Verdict string

// The verdicts.
const (
	Keep   Verdict = "Keep"
	Wait   Verdict = "Wait"
	Remove Verdict = "Remove"
)

// A Reason says why. The words are stable.
type Reason string

// Why an address counts as released, and why its entry goes.
const (
	AddressLost   Reason = "AddressLost"   // the pod lives, and no longer has it
	PodFinished   Reason = "PodFinished"   // the pod has ended
	PodGone       Reason = "PodGone"       // the API server no longer has the pod
	SandboxLost   Reason = "SandboxLost"   // the pod's status has the address, but its sandbox is gone
	InterfaceGone Reason = "InterfaceGone" // another has the address, but this entry names an interface that is gone
	OlderThanPod  Reason = "OlderThanPod"  // another has the address, but this connection is older than that pod
)

// Why an entry stays.
const (
	Waiting     Reason = "Waiting"     // the grace is not over
	MayStillRun Reason = "MayStillRun" // the pod was deleted, and nobody saw its containers end
	// the pod was deleted, and the container runtime has its sandbox, or has no pod of this node
	SandboxRunning  Reason = "SandboxRunning"
	BatchFull       Reason = "BatchFull"       // the next pass takes it
	Changed         Reason = "Changed"         // it is not the entry that was read
	PodHasAddress   Reason = "PodHasAddress"   // a pod of this node has it
	UsedElsewhere   Reason = "UsedElsewhere"   // a pod of another node has it
	SandboxExists   Reason = "SandboxExists"   // the container runtime has a sandbox with it
	Annotated       Reason = "Annotated"       // a pod's annotation has it
	HostAddress     Reason = "HostAddress"     // the node itself has it
	InterfaceExists Reason = "InterfaceExists" // the entry names an interface that exists: a sandbox has it
	PeerOnly        Reason = "PeerOnly"        // the entry is another's, who talked to the address
	// another has the address, and the kernel does not keep how old the connection is
	AgeUnknown  Reason = "AgeUnknown"
	Terminating Reason = "Terminating" // a TCP connection of a pod that is still ending
	Protected   Reason = "Protected"   // the configuration's keepIf, or the entry's own nature
	SecondaryIP Reason = "SecondaryIP" // the API server cannot tell who has it
	Unconfirmed Reason = "Unconfirmed" // who has it could not be asked
	LossNotSeen Reason = "LossNotSeen" // nobody has it, and nobody saw who lost it
)
