package verdict

import "net/netip"

// Kernel tables also use GracePeriodActive, Modified and Unconfirmed.

// Reasons for releasing an IP or removing a kernel table entry.
const (
	IPReleased      Reason = "IPReleased"      // the pod exists but no longer holds the IP
	PodFinished     Reason = "PodFinished"     // the pod is in a terminal phase
	PodNotFound     Reason = "PodNotFound"     // the pod that held the IP was deleted
	SandboxLost     Reason = "SandboxLost"     // the IP is in the pod's status, but the sandbox no longer exists
	SandboxNotFound Reason = "SandboxNotFound" // the runtime does not list the sandbox of an IP reservation
	NotMember       Reason = "NotMember"       // the IP was reused by a pod that the set or policy does not select

	BackendUnresponsive Reason = "BackendUnresponsive" // a Service's backend does not serve, and has stopped answering the connection
)

// Reasons for keeping a kernel table entry or delaying its removal.
const (
	IPInUse            Reason = "IPInUse"            // a pod, an endpoint or the host has the IP
	SandboxExists      Reason = "SandboxExists"      // a sandbox holds the IP, or may
	IPInAnnotation     Reason = "IPInAnnotation"     // a pod annotation lists the IP
	PeerOnly           Reason = "PeerOnly"           // the IP is only the entry's peer, and the time to remove it is over
	AgeUnknown         Reason = "AgeUnknown"         // the connection has no start time
	NewerThanRelease   Reason = "NewerThanRelease"   // the connection may date from after the release
	PodTerminating     Reason = "PodTerminating"     // a TCP connection of a terminating pod
	PolicyNotApplied   Reason = "PolicyNotApplied"   // the IP's new pod lacks the ACLs of a NetworkPolicy that selects it
	ReleaseNotObserved Reason = "ReleaseNotObserved" // the IP has no owner, but no release was observed

	NotNodeLocal Reason = "NotNodeLocal" // the IP may be reused on another node, where the agent would not observe it

	NoOtherBackend Reason = "NoOtherBackend" // the backend does not serve, but the client has nowhere else to go
	TrafficUnknown Reason = "TrafficUnknown" // the backend does not serve, but conntrack does not show whether it answers
)

// Forwarding describes the connections that DNAT sent from one destination to one backend.
type Forwarding struct {
	Protocol    string         `json:"protocol"`    // as the conntrack command names it, such as "tcp"
	Destination netip.AddrPort `json:"destination"` // what the clients connected to, such as a Service's cluster IP
	Backend     netip.AddrPort `json:"backend"`
	Connections int            `json:"connections"`
}

// MaxForwardingsPerIP bounds the memory of a plan. A pod has a few Services and ports, but a transparent proxy gets the
// connections to any number of destinations.
const MaxForwardingsPerIP = 20
