package v1alpha1

import (
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// SweepReport summarizes the configuration and findings of the unstale agents. It has no spec.
//
// +kubebuilder:object:root=true
// +kubebuilder:resource:scope=Cluster
// +kubebuilder:subresource:status
// +kubebuilder:printcolumn:name="Ready",type=string,JSONPath=`.status.conditions[?(@.type=="Ready")].status`
// +kubebuilder:printcolumn:name="Mode",type=string,JSONPath=`.status.mode`
// +kubebuilder:printcolumn:name="Stale",type=integer,JSONPath=`.status.stale`
// +kubebuilder:printcolumn:name="Removed",type=integer,JSONPath=`.status.removed`
// +kubebuilder:printcolumn:name="Problems",type=integer,JSONPath=`.status.problems`
// +kubebuilder:printcolumn:name="Heartbeat",type=date,JSONPath=`.status.lastHeartbeatTime`
// +kubebuilder:printcolumn:name="Age",type=date,JSONPath=`.metadata.creationTimestamp`
type SweepReport struct {
	metav1.TypeMeta   `json:",inline"`
	metav1.ObjectMeta `json:"metadata,omitempty"`

	// Status is written by the agents.
	Status SweepReportStatus `json:"status,omitzero"`
}

// SweepReportList is a list of SweepReports.
//
// +kubebuilder:object:root=true
type SweepReportList struct {
	metav1.TypeMeta `json:",inline"`
	metav1.ListMeta `json:"metadata,omitempty"`
	Items           []SweepReport `json:"items"`
}

// SweepReportStatus is the observed state of all agents and targets.
type SweepReportStatus struct {
	// Conditions holds the Ready and Degraded conditions. They are current only if lastHeartbeatTime is recent.
	// +listType=map
	// +listMapKey=type
	Conditions []metav1.Condition `json:"conditions,omitempty"`
	// LastHeartbeatTime is updated every minute. The status is out of date if it is more than three minutes old.
	LastHeartbeatTime metav1.Time `json:"lastHeartbeatTime,omitzero"`
	// Reporter is the name of the node whose agent wrote the last heartbeat.
	Reporter string `json:"reporter,omitempty"`
	// Mode is Enforce if any target or kernel table is in Enforce mode, and Report otherwise.
	Mode Mode `json:"mode,omitempty"`
	// KernelMode is Enforce if any kernel table is in Enforce mode, and Report otherwise. It is empty if no kernel table is configured.
	KernelMode Mode `json:"kernelMode,omitempty"`
	// Stale is the number of stale entries in all targets.
	// +kubebuilder:default=0
	Stale int64 `json:"stale"`
	// Removed is the total number of entries removed from all targets.
	// +kubebuilder:default=0
	Removed int64 `json:"removed"`
	// Problems is the number of targets that failed or exceed maxStale, plus the number of agents that rejected a configuration change.
	// +kubebuilder:default=0
	Problems int64 `json:"problems"`
	// Nodes holds the status of each agent, keyed by node name. An agent's entry is removed when it shuts down.
	// +mapType=atomic
	Nodes map[string]AgentStatus `json:"nodes,omitempty"`
	// Targets holds the status of each configured target, sorted by name.
	// +listType=map
	// +listMapKey=name
	Targets []TargetStatus `json:"targets,omitempty"`
	// PendingNodes records what the agents have observed about nodes with stale entries, so that another agent can take over the cleanup.
	// +listType=atomic
	PendingNodes []PendingNode `json:"pendingNodes,omitempty"`
	// Recovery holds the state of node recovery, so that its limits still apply after another pruner takes over.
	Recovery *RecoveryStatus `json:"recovery,omitempty"`
}

// Condition types of a SweepReport.
const (
	// ConditionReady is True if every target has been swept and the report is not Degraded.
	ConditionReady = "Ready"
	// ConditionDegraded is True if cleanup is impaired and needs an operator's attention.
	ConditionDegraded = "Degraded"
)

// Reasons of the Ready and Degraded conditions.
const (
	ReasonAsExpected            = "AsExpected"            // every target is swept
	ReasonSweepPending          = "SweepPending"          // owners have not reported on every target yet
	ReasonNoAgents              = "NoAgents"              // the last agent has shut down
	ReasonNoEligibleAgents      = "NoEligibleAgents"      // no agent passes the eligibility checks
	ReasonAgentsUnreachable     = "AgentsUnreachable"     // expected agents are not gossip members
	ReasonTargetNotSwept        = "TargetNotSwept"        // no owner sweeps some or all of a target
	ReasonTargetFailed          = "TargetFailed"          // a target cannot be read or written, or exceeds maxStale
	ReasonConfigurationRejected = "ConfigurationRejected" // an agent rejected a configuration change
)

// Mode determines whether stale state is removed. Only Enforce permits writes.
type Mode string

// Valid modes.
const (
	Enforce Mode = "Enforce"
	Report  Mode = "Report"
)

// State is the outcome of the last sweep of a target.
type State string

// Valid states.
const (
	OK           State = "OK"
	NotInstalled State = "NotInstalled" // the API server does not serve the resource
	Pending      State = "Pending"      // the current owners have not swept all of the target
	TooManyStale State = "TooManyStale" // removals are on hold because the target exceeds maxStale
	Invalid      State = "Invalid"      // the resource does not match the configuration
	Unavailable  State = "Unavailable"  // a request failed or timed out
	Forbidden    State = "Forbidden"    // authorization or admission rejected a request
)

// AgentStatus describes the configuration of one agent.
type AgentStatus struct {
	// ConfigHash is the first 12 hex digits of the SHA-256 hash of the configuration in use.
	ConfigHash string `json:"configHash"`
	// Generation is the number of configurations that the agent has applied since it started.
	Generation int64 `json:"generation"`
	// Applied is false if the agent rejected the latest change to its configuration file.
	Applied bool `json:"applied"`
}

// TargetStatus is the status of one target, summed over its owners.
type TargetStatus struct {
	// Name is the name of the target in the configuration.
	// +required
	Name string `json:"name"`

	SweepSummary `json:",inline"`

	// Removed is the total number of entries removed from the target.
	Removed int64 `json:"removed"`
	// LastRemovalTime is when an entry was last removed from the target.
	LastRemovalTime *metav1.Time `json:"lastRemovalTime,omitempty"`
	// Owners lists the agents that sweep the target's resources, with the results of each.
	// +listType=atomic
	Owners []OwnerStatus `json:"owners,omitempty"`
}

// OwnerStatus is the status of the resources of a target that one agent owns.
type OwnerStatus struct {
	// Name is the name of the owner's node.
	// +required
	Name string `json:"name"`

	SweepSummary `json:",inline"`

	// Resources is the number of resources that this owner has swept. An objects target counts as one resource.
	Resources int64 `json:"resources"`
	// TotalResources is the number of resources in the target when this owner last listed them.
	TotalResources int64 `json:"totalResources"`
	// StaleNames lists up to 100 names of nodes that have stale entries. For an objects target, it lists the stale objects.
	// +listType=atomic
	StaleNames []string `json:"staleNames,omitempty"`
}

// SweepSummary is the outcome of a sweep.
type SweepSummary struct {
	// Mode is Enforce if stale entries are removed, and Report if they are only reported.
	Mode Mode `json:"mode,omitempty"`
	// State is the outcome of the last sweep: OK, NotInstalled, Pending, TooManyStale, Invalid, Unavailable or Forbidden.
	State State `json:"state,omitempty"`
	// Message is a human-readable explanation of the state.
	Message string `json:"message,omitempty"`
	// Entries is the number of entries or objects.
	Entries int64 `json:"entries"`
	// Stale is the number of entries that await removal, or would be removed in Enforce mode.
	Stale int64 `json:"stale"`
	// LastSweepTime is the time of the last sweep. While the outcome does not change, it is updated only every 15 minutes.
	LastSweepTime metav1.Time `json:"lastSweepTime,omitzero"`
}

// PendingNode records what owners have observed about a node with stale entries. It expires three hours after its
// last update.
type PendingNode struct {
	// Name is the node name as it appears in entries.
	// +required
	Name string `json:"name"`
	// Known is true if a Node with this name has been observed.
	Known bool `json:"known,omitempty"`
	// HoldStartTime is when the removal of the node's entries was put on hold because maxStale was exceeded.
	HoldStartTime metav1.Time `json:"holdStartTime,omitzero"`
	// LastSeenTime is when the node was last known to exist. A hold that started earlier no longer applies.
	LastSeenTime metav1.Time `json:"lastSeenTime,omitzero"`
	// LastUpdateTime is when an owner last updated or renewed the record.
	LastUpdateTime metav1.Time `json:"lastUpdateTime,omitzero"`
}

// RecoveryStatus is the persistent state of node recovery.
type RecoveryStatus struct {
	// HighWaterMark is the largest number of Nodes observed, of which maxUnhealthy is a percentage. It is lowered to the current number after an hour without a Node to recover.
	HighWaterMark int64 `json:"highWaterMark"`
	// LastDeletionTime is when a pruner last deleted a Node, according to the API server's clock. It has microsecond precision so that two pruners never write the same value.
	LastDeletionTime metav1.MicroTime `json:"lastDeletionTime,omitzero"`
}
