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
// +kubebuilder:printcolumn:name="Reason",type=string,JSONPath=`.status.conditions[?(@.type=="Ready")].reason`
// +kubebuilder:printcolumn:name="Mode",type=string,JSONPath=`.status.mode`
// +kubebuilder:printcolumn:name="Paused",type=boolean,JSONPath=`.status.paused`
// +kubebuilder:printcolumn:name="Stale",type=integer,JSONPath=`.status.stale`
// +kubebuilder:printcolumn:name="Blocked",type=integer,JSONPath=`.status.blocked`
// +kubebuilder:printcolumn:name="Removed",type=integer,JSONPath=`.status.removed`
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
	// Conditions holds the Ready condition, whose reason is the most severe state of the agents and targets. It is True for OK and Partial, Unknown for Pending and NoAgents, and otherwise False. It is current only if lastHeartbeatTime is recent.
	// +listType=map
	// +listMapKey=type
	Conditions []metav1.Condition `json:"conditions,omitempty"`
	// LastHeartbeatTime is updated every minute. The status is out of date if it is more than three minutes old.
	LastHeartbeatTime metav1.Time `json:"lastHeartbeatTime,omitzero"`
	// Reporter is the name of the node whose agent wrote the last heartbeat.
	Reporter string `json:"reporter,omitempty"`
	// Mode is Enforce if any target or kernel table is in Enforce mode, and Report otherwise.
	Mode Mode `json:"mode,omitempty"`
	// Paused is true if the reporter is paused, because its configuration file says so or is invalid. Other agents may not have stopped yet; see nodes.
	// +kubebuilder:default=false
	Paused bool `json:"paused"`
	// KernelTables holds the mode of each kernel table in the reporter's configuration, for the operating systems on which agents run. For their results, see nodes.
	// +mapType=atomic
	KernelTables map[string]Mode `json:"kernelTables,omitempty"`

	// Counts adds up all targets.
	Counts `json:",inline"`

	// Removed is the total number of entries removed from all targets.
	// +kubebuilder:default=0
	Removed int64 `json:"removed"`
	// Nodes holds the status of each agent, keyed by node name. An agent's entry is removed when it shuts down.
	// +mapType=atomic
	Nodes map[string]AgentStatus `json:"nodes,omitempty"`
	// AbsentAgents maps each node whose agent is expected but absent to a reason. That is AgentsUnreachable if gossip cannot reach its ready pod, NotSwept if the Node is Ready but the pod has been unready for two minutes, and Pending until that has been checked. The last two apply only if kernel tables are configured. Static peers are listed by address.
	// +mapType=atomic
	AbsentAgents map[string]State `json:"absentAgents,omitempty"`
	// Targets holds the status of each configured target, sorted by name.
	// +listType=map
	// +listMapKey=name
	Targets []TargetStatus `json:"targets,omitempty"`
	// DeletedNodes lists the most recently deleted Nodes, newest first, so that this knowledge outlives the agents that observed the deletions. A Node that registers again leaves the list.
	// +listType=atomic
	DeletedNodes []DeletedNode `json:"deletedNodes,omitempty"`
	// NodeHistory holds the number of Nodes and its recent drops, so that any agent can notice a mass deletion, even if none has watched it.
	NodeHistory NodeHistory `json:"nodeHistory,omitzero"`
	// Recovery holds the state of node recovery, so that its limits still apply after another pruner takes over.
	Recovery *RecoveryStatus `json:"recovery,omitempty"`
}

// ConditionReady is the only condition of a SweepReport. Its reason is a State.
const ConditionReady = "Ready"

// Mode determines whether stale state is removed. Only Enforce permits writes.
type Mode string

// Valid modes.
const (
	Enforce Mode = "Enforce"
	Report  Mode = "Report"
)

// AgentStatus describes the configuration and the kernel tables of one agent.
type AgentStatus struct {
	// ConfigHash identifies the configuration file in use, apart from its comments, its layout, gossip and http. unstale validate prints it.
	ConfigHash string `json:"configHash"`
	// Generation is the number of configurations that the agent has applied since it started.
	Generation int64 `json:"generation"`
	// Applied is false if the agent rejected the latest change to its configuration file.
	Applied bool `json:"applied"`
	// Paused is true if the agent removes nothing, because its configuration file says so or is invalid.
	Paused bool `json:"paused,omitempty"`
	// KernelState is Pending until each of the node's kernel tables has a result, Unavailable if one fails, and NotInstalled if a name in enforce has none of its tables on the node. It is omitted if the tables work, or if none is configured.
	KernelState State `json:"kernelState,omitempty"`
	// Missing is true if the agent has left gossip without shutting down, as when its node fails. Its entry is removed after an hour, or when its Node is deleted.
	Missing bool `json:"missing,omitempty"`
}

// TargetStatus is the status of one target, summed over its owners.
type TargetStatus struct {
	// Name is the name of the target in the configuration.
	// +required
	Name string `json:"name"`

	Result `json:",inline"`

	// Removed is the total number of entries removed from the target.
	Removed int64 `json:"removed"`
	// LastRemovalTime is when an entry was last removed from the target.
	LastRemovalTime *metav1.Time `json:"lastRemovalTime,omitempty"`
	// IncompleteSince is set while the owners' results do not cover the target, as during a change of owner. The target keeps its last result for two minutes, plus one sweep interval if it has owners, and then becomes NotSwept.
	IncompleteSince *metav1.Time `json:"incompleteSince,omitempty"`
	// Owners lists the agents that sweep the target's resources, with the results of each.
	// +listType=atomic
	Owners []OwnerStatus `json:"owners,omitempty"`
}

// OwnerStatus is the status of the resources of a target that one agent owns.
type OwnerStatus struct {
	// Name is the name of the owner's node.
	// +required
	Name string `json:"name"`
	// LastProgressTime is when the owner last finished any resource, to within a minute. The row no longer counts once this time is older than 1.1 sweep intervals plus two minutes.
	LastProgressTime metav1.Time `json:"lastProgressTime,omitzero"`

	Result `json:",inline"`
}

// Result is the outcome of sweeping some or all resources of a target.
type Result struct {
	// Mode is Enforce if stale entries are removed, and Report if they are only reported.
	Mode Mode `json:"mode,omitempty"`
	// State is the outcome of the last sweep: OK, NotInstalled, Pending, NotSwept, TooManyStale, Invalid, Unavailable or Forbidden.
	State State `json:"state,omitempty"`
	// Message is a human-readable explanation of the state.
	Message string `json:"message,omitempty"`

	// Counts covers what the sweep left in place.
	Counts `json:",inline"`

	// StaleNames lists the nodes that have stale entries or objects, sorted. It holds at most 50 names.
	// +listType=atomic
	StaleNames []string `json:"staleNames,omitempty"`
	// Upcoming lists the taints and deletions that node recovery is waiting to apply, soonest first. It holds at most 50, and none in Report mode.
	// +listType=atomic
	Upcoming []UpcomingAction `json:"upcoming,omitempty"`
	// LastSweepTime is the time of the oldest sweep that the result covers.
	LastSweepTime metav1.Time `json:"lastSweepTime,omitzero"`
	// SweptResources is the number of resources that the result covers. An objects target counts as one resource.
	SweptResources int64 `json:"sweptResources,omitempty"`
	// TotalResources is the number of resources in the target when they were last listed. It is 0 if their type is not served.
	TotalResources int64 `json:"totalResources,omitempty"`
}

// UpcomingAction is a coming action of node recovery on a Node. It does not happen if the Node returns, or if a safety check then refuses it.
type UpcomingAction struct {
	// Node is the name of the Node.
	// +required
	Node string `json:"node"`
	// Action is Taint, or Prune for the deletion of the Node.
	// +required
	Action string `json:"action"`
	// DueTime is the earliest time of the action. If it is missing, the action can happen at any moment.
	DueTime metav1.Time `json:"dueTime,omitzero"`
}

// Counts holds the number of entries and objects in each class.
type Counts struct {
	// Live is the number of entries and objects whose Node exists, or that belong to no node.
	// +kubebuilder:default=0
	Live int64 `json:"live"`
	// Stale is the number whose Node is deleted, and that unstale removes in Enforce mode, now or after a wait.
	// +kubebuilder:default=0
	Stale int64 `json:"stale"`
	// Blocked is the number whose Node is deleted, but that unstale keeps, for example because of a finalizer.
	// +kubebuilder:default=0
	Blocked int64 `json:"blocked"`
	// Unverified is the number whose name belongs to no Node, but is not known to have been the name of one.
	// +kubebuilder:default=0
	Unverified int64 `json:"unverified"`
}

// DeletedNode records the deletion of a Node.
type DeletedNode struct {
	// Name is the name of the Node.
	// +required
	Name string `json:"name"`
	// Hostname is the Node's kubernetes.io/hostname label, if it differed from the name.
	Hostname string `json:"hostname,omitempty"`
	// DeletionTime is when an agent observed the deletion. A maxStale hold ends one hour later.
	DeletionTime metav1.Time `json:"deletionTime,omitzero"`
	// NodeCount is the number of Nodes just before the deletion, and counts as a drop by one. Agents keep a stored value, but record new deletions in nodeHistory.
	NodeCount int64 `json:"nodeCount,omitempty"`
	// Held is true if a maxStale hold has started for the node, so that the next owner of a resource continues it.
	Held bool `json:"held,omitempty"`
	// ControlPlane is true if the Node had a control plane or etcd role label. Only a sweep that names such a node releases its locks.
	ControlPlane bool `json:"controlPlane,omitempty"`
}

// NodeHistory describes how the number of Nodes has changed.
type NodeHistory struct {
	// Count is the number of Nodes that an agent has last seen.
	Count int64 `json:"count,omitempty"`
	// NewestTime is the latest creationTimestamp of a Node at the time of the count. Newer Nodes cannot make up for missing ones.
	NewestTime metav1.Time `json:"newestTime,omitzero"`
	// Drops lists the decreases of the number, oldest first. It holds up to three for each minute, and covers the 130 minutes before the newest.
	// +listType=atomic
	Drops []NodeDrop `json:"drops,omitempty"`
}

// NodeDrop is a decrease in the number of Nodes. maxStale limits how far To may be below the largest From in the hour up to it.
type NodeDrop struct {
	// DeletionTime is when an agent observed the decrease.
	DeletionTime metav1.Time `json:"deletionTime,omitzero"`
	// From is the number of Nodes before the decrease.
	From int64 `json:"from"`
	// To is the number of Nodes after it.
	To int64 `json:"to"`
}

// RecoveryStatus is the persistent state of node recovery.
type RecoveryStatus struct {
	// HighWaterMark is the largest number of Nodes observed, of which maxUnhealthy is a percentage. It is lowered to the current number after an hour without a Node to recover.
	HighWaterMark int64 `json:"highWaterMark"`
	// LastDeletionTime is when a pruner last deleted a Node, according to the API server's clock. It has microsecond precision so that two pruners never write the same value.
	LastDeletionTime metav1.MicroTime `json:"lastDeletionTime,omitzero"`
}
