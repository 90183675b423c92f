package v1alpha1

import (
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

const (
	// ReportLabel names the SweepReport of the agents that created a Removal. It keeps the histories of two releases apart.
	ReportLabel = "unstale.dev/report"
	// ReasonLabel repeats the reason of a Removal, so that a list can select by it.
	ReasonLabel = "unstale.dev/reason"
	// SizeAnnotation is the length of a Removal's records in base64, so that the history can be pruned from metadata alone.
	SizeAnnotation = "unstale.dev/size"

	// ReasonBackup is the reason of a Removal that records no removal, but holds the content of objects that are about to be deleted.
	ReasonBackup = "Backup"
)

// Removal records what one agent removed from one target, for one reason, within a few seconds. It is never updated. Together, the Removals are the history, which "unstale undo --since" restores from. One with the reason Backup instead holds objects that the agent was about to delete. Agents delete the oldest once the backups exceed 64 MiB, or the others 32 MiB.
//
// +kubebuilder:object:root=true
// +kubebuilder:resource:scope=Cluster
// +kubebuilder:printcolumn:name="Time",type=string,JSONPath=`.time`
// +kubebuilder:printcolumn:name="Target",type=string,JSONPath=`.target`
// +kubebuilder:printcolumn:name="Reason",type=string,JSONPath=`.reason`
// +kubebuilder:printcolumn:name="Count",type=integer,JSONPath=`.count`
// +kubebuilder:printcolumn:name="Objects",type=string,JSONPath=`.objects`
// +kubebuilder:printcolumn:name="Nodes",type=string,JSONPath=`.nodes`
// +kubebuilder:printcolumn:name="Agent",type=string,priority=1,JSONPath=`.agent`
// +kubebuilder:printcolumn:name="Report",type=string,priority=1,JSONPath=`.metadata.labels.unstale\.dev/report`
type Removal struct {
	metav1.TypeMeta   `json:",inline"`
	metav1.ObjectMeta `json:"metadata,omitempty"`

	// Time is the time of the first record.
	Time metav1.Time `json:"time,omitzero"`
	// Target is the name of the target in the configuration.
	// +kubebuilder:validation:MaxLength=253
	Target string `json:"target"`
	// Reason is NodeNotFound or AgentStopped. For node recovery, it is NodeTainted, NodeUntainted or NodeDeleted. It is Unconfirmed if the agent could not find out whether its write was applied, and Backup if the records hold the content of objects.
	// +kubebuilder:validation:MaxLength=63
	Reason string `json:"reason"`
	// Agent is the name of the node whose agent made the removals.
	// +kubebuilder:validation:MaxLength=253
	Agent string `json:"agent"`
	// Count is the number of removals, of which there is one for each node and object. It is 0 for a backup.
	Count int64 `json:"count"`
	// Objects names the first objects that lost entries or were deleted, and counts the others.
	// +kubebuilder:validation:MaxLength=1024
	Objects string `json:"objects"`
	// Nodes names the first nodes whose state was removed, and counts the others.
	// +kubebuilder:validation:MaxLength=1024
	Nodes string `json:"nodes"`
	// Records is an undo file of at most 4 MiB, compressed with gzip. It has the removed entries. Only a backup has the content of objects.
	// +kubebuilder:validation:MaxLength=1400000
	Records []byte `json:"records"`
}

// RemovalList is a list of Removals.
//
// +kubebuilder:object:root=true
type RemovalList struct {
	metav1.TypeMeta `json:",inline"`
	metav1.ListMeta `json:"metadata,omitempty"`
	Items           []Removal `json:"items"`
}
