package podip

import (
	"net/netip"
	"slices"
	"time"
)

// A PodRef names one life of a pod.
type PodRef struct {
	Namespace string `json:"namespace"` // of the pod
	Name      string `json:"name"`      // of the pod
	UID       string `json:"uid"`       // of the pod
}

func (p PodRef) String() string { return p.Namespace + "/" + p.Name }

// A Phase is a pod's status.phase.
type Phase string

// The phases of pods.
const (
	PodPending   Phase = "Pending"
	PodRunning   Phase = "Running"
	PodSucceeded Phase = "Succeeded"
	PodFailed    Phase = "Failed"
)

// A Pod is what counts of a pod here, as the API server had it.
type Pod struct {
	PodRef
	Created      time.Time // to the second
	Started      time.Time // when its node took it on, to the second; zero before
	HostNetwork  bool      // it has the node's addresses, none of its own
	Phase        Phase
	Terminating  bool          // it has a deletionTimestamp
	GracePeriod  time.Duration // that its containers have to end when it is deleted
	IPs          []netip.Addr  // status.podIPs; the API server can be asked for the first only
	AnnotatedIPs []netip.Addr  // what its annotations say it has
	SandboxLost  bool          // its condition PodReadyToStartContainers is False
	Stopped      bool          // each of its containers was seen terminated
}

func (p *Pod) IsTerminal() bool { return p.Phase == PodSucceeded || p.Phase == PodFailed }

// has reports whether by its own status the pod has the address.
func (p *Pod) HasIP(a netip.Addr) bool {
	return !p.HostNetwork && !p.IsTerminal() && slices.Contains(p.IPs, a)
}

// claims reports whether the pod may have the address by its annotations, whatever its status says.
func (p *Pod) HasAnnotatedIP(a netip.Addr) bool {
	return !p.HostNetwork && !p.IsTerminal() && slices.Contains(p.AnnotatedIPs, a)
}

// lostSandbox reports whether the pod's addresses are in doubt: they stand in its status, but its sandbox is gone. A
// real kubelet on Linux leaves them there. No change has to be seen for that, so an agent that has just started knows
// it too.
func (p *Pod) HasLostSandbox() bool {
	return p.Phase == PodRunning && p.SandboxLost && len(p.IPs) > 0
}

// silent reports whether that the pod shows no address means nothing: one that has not started yet, or of which the
// node does not know.
func (p *Pod) silent() bool {
	return len(p.IPs) == 0 && !p.Terminating && p.Phase != PodRunning && !p.IsTerminal()
}

// maxGracePeriod is what counts of a pod's grace period at most: whoever makes a pod chooses it, and the entries of one
// that was deleted by force wait for it.
const maxGracePeriod = 10 * time.Minute

// GracePeriod is a pod's terminationGracePeriodSeconds, so far as it counts.
func GracePeriod(seconds int64) time.Duration {
	return time.Duration(min(max(seconds, 0), int64(maxGracePeriod/time.Second))) * time.Second
}
