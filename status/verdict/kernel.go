package verdict

// Kernel tables also use GracePeriodActive, BatchFull, Modified and Unconfirmed.

// Reasons for releasing an IP or removing a kernel table entry.
const (
	IPReleased       Reason = "IPReleased"       // the pod exists but no longer holds the IP
	PodFinished      Reason = "PodFinished"      // the pod is in a terminal phase
	PodNotFound      Reason = "PodNotFound"      // the pod that held the IP was deleted
	SandboxLost      Reason = "SandboxLost"      // the IP is in the pod's status, but the sandbox no longer exists
	SandboxNotFound  Reason = "SandboxNotFound"  // the runtime does not list the sandbox of an IP reservation
	InterfaceDeleted Reason = "InterfaceDeleted" // the IP was reused, but the entry's interface was deleted
	OlderThanPod     Reason = "OlderThanPod"     // the IP was reused, but the connection predates the new pod
	NotMember        Reason = "NotMember"        // the IP was reused by a pod that the set or policy does not select
)

// Reasons for keeping a kernel table entry or delaying its removal.
const (
	// SandboxRunning means that the deleted pod still has a sandbox, or that the container runtime is unverified.
	SandboxRunning     Reason = "SandboxRunning"
	IPInUse            Reason = "IPInUse"            // a pod on this node holds the IP
	IPInUseOnOtherNode Reason = "IPInUseOnOtherNode" // a pod on another node holds the IP
	SandboxExists      Reason = "SandboxExists"      // a sandbox holds the IP
	IPInAnnotation     Reason = "IPInAnnotation"     // a pod annotation lists the IP
	HostIP             Reason = "HostIP"             // the IP is assigned to a host interface
	InterfaceExists    Reason = "InterfaceExists"    // the entry's interface exists, so a sandbox may be using it
	PeerOnly           Reason = "PeerOnly"           // the IP is only the entry's remote peer
	// AgeUnknown means that the IP was reused and the connection has no start timestamp.
	AgeUnknown         Reason = "AgeUnknown"
	PodTerminating     Reason = "PodTerminating"     // a TCP connection of a terminating pod
	Protected          Reason = "Protected"          // the entry is not a pod's
	SecondaryIP        Reason = "SecondaryIP"        // the API server cannot look up pods by secondary IP
	ReleaseNotObserved Reason = "ReleaseNotObserved" // the IP has no owner, but no release was observed

	NotNodeLocal Reason = "NotNodeLocal" // the IP may be reused on another node, where the agent would not observe it
)
