package podip

import (
	"cmp"
	"net/netip"
	"slices"
	"time"
)

// PodRef identifies a pod by namespace, name and UID.
type PodRef struct {
	Namespace string `json:"namespace"` // pod namespace
	Name      string `json:"name"`      // pod name
	UID       string `json:"uid"`       // pod UID
}

func (p PodRef) String() string {
	if p == (PodRef{}) {
		return ""
	}
	return p.Namespace + "/" + p.Name
}

// Phase is a pod's status.phase.
type Phase string

// Pod phases, as in core/v1.
const (
	PodPending   Phase = "Pending"
	PodRunning   Phase = "Running"
	PodSucceeded Phase = "Succeeded"
	PodFailed    Phase = "Failed"
)

// Pod holds the fields of a core/v1 Pod that determine IP ownership.
type Pod struct {
	PodRef
	Identity     *Identity // nil if unknown; must be Bounded if the pod is passed to a Tracker
	Created      time.Time // creationTimestamp, with one-second precision
	Started      time.Time // status.startTime, with one-second precision; zero if unset, and for a mirror pod
	FirstSeen    time.Time // when a Tracker first observed the pod; zero if none has
	HostNetwork  bool      // spec.hostNetwork
	Mirror       bool      // it stands for a static pod, whose sandbox has another UID
	Phase        Phase
	Terminating  bool          // deletionTimestamp is set
	GracePeriod  time.Duration // termination grace period
	IPs          []netip.Addr  // status.podIPs
	AnnotatedIPs []netip.Addr  // IPs listed in annotations
	SandboxReady bool          // the PodReadyToStartContainers condition is True
	SandboxLost  bool          // the PodReadyToStartContainers condition is False
	Stopped      bool          // all containers are terminated
}

// IsTerminal reports whether the phase is Succeeded or Failed.
func (p *Pod) IsTerminal() bool { return p.Phase == PodSucceeded || p.Phase == PodFailed }

// HasIP reports whether the pod holds ip according to its status. Host-network and terminal pods hold no IPs.
func (p *Pod) HasIP(ip netip.Addr) bool {
	return !p.HostNetwork && !p.IsTerminal() && slices.Contains(p.IPs, ip)
}

// NeedsIP reports whether the pod has no IP in its status but may still be assigned one.
func (p *Pod) NeedsIP() bool {
	mayGetIP := !p.HostNetwork && !p.Terminating && !p.IsTerminal()
	return mayGetIP && len(p.IPs) == 0
}

// pendingAnnotationTTL limits how long the annotations of a Pending pod claim IPs, because the pod's creator can list any
// IP there. It exceeds the 4 minutes that the kubelet allows by default for creating a sandbox.
const pendingAnnotationTTL = 5 * time.Minute

// HasAnnotatedIP is like HasIP, but checks the pod's annotations. The annotations of a Pending pod expire 5 minutes
// after the pod started. Without a start time, they count from when it was first seen. Its creation would not do, because
// that is by the API server's clock, and can be long before the pod was scheduled.
func (p *Pod) HasAnnotatedIP(ip netip.Addr, now time.Time) bool {
	since := cmp.Or(p.Started, p.FirstSeen, now)
	if p.Phase == PodPending && now.Sub(since) >= pendingAnnotationTTL {
		return false
	}
	return !p.HostNetwork && !p.IsTerminal() && slices.Contains(p.AnnotatedIPs, ip)
}

// HasLostSandbox reports whether a running pod still lists IPs although its sandbox no longer exists. The kubelet on Linux
// does not clear the IPs in that case.
func (p *Pod) HasLostSandbox() bool {
	return p.Phase == PodRunning && p.SandboxLost && len(p.IPs) > 0
}

// ipsUnknown reports whether status.podIPs is empty although the pod may still have IPs, because it has a sandbox, or is in
// phase Pending or Unknown and is not terminating. For any other pod, an empty list means that the pod has released its IPs.
func (p *Pod) ipsUnknown() bool {
	mayBeStarting := !p.Terminating && p.Phase != PodRunning
	mayHaveSandbox := !p.IsTerminal() && (p.SandboxReady || mayBeStarting)
	return len(p.IPs) == 0 && mayHaveSandbox
}

// maxGracePeriod caps the user-controlled termination grace period, which delays cleanup after a force deletion.
const maxGracePeriod = 10 * time.Minute

// GracePeriod converts terminationGracePeriodSeconds to a duration between 0 and 10 minutes.
func GracePeriod(seconds int64) time.Duration {
	// Clamp before converting, because a large number of seconds would overflow a Duration.
	const maxSeconds = int64(maxGracePeriod / time.Second)
	seconds = min(max(seconds, 0), maxSeconds)
	return time.Duration(seconds) * time.Second
}
