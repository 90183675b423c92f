package verdict

// Reason is the machine-readable cause of a verdict. Each value must have an item in HelpSections.
type Reason string

// Reasons for keeping an entry or object.
const (
	NoNodeName         Reason = "NoNodeName"         // the entry has no node name
	NodeExists         Reason = "NodeExists"         // the name identifies an existing Node
	AgentRunning       Reason = "AgentRunning"       // the node's agent is running
	AgentWithoutNode   Reason = "AgentWithoutNode"   // the agent has outlived its Node by a grace period
	KeptByAnnotation   Reason = "KeptByAnnotation"   // the resource has an annotation that protects it
	Unconfirmed        Reason = "Unconfirmed"        // a check or the removal failed
	UnknownName        Reason = "UnknownName"        // the name was never observed as a Node
	DeletionInProgress Reason = "DeletionInProgress" // the object is terminating
	HasFinalizers      Reason = "HasFinalizers"      // the object has finalizers
	OwnerExists        Reason = "OwnerExists"        // the object has an owner
	OwnsStorage        Reason = "OwnsStorage"        // deleting the object would delete a claim or a volume
	ExternallyManaged  Reason = "ExternallyManaged"  // Argo CD, Flux or Helm manages the object
	NotNodeLease       Reason = "NotNodeLease"       // the Lease is not held by its own name
	LeaseNotExpired    Reason = "LeaseNotExpired"    // the node's Lease has not expired
	ControlPlaneLock   Reason = "ControlPlaneLock"   // the lock of a control plane Node is left to a person
	TooLargeForHistory Reason = "TooLargeForHistory" // agents cannot save the content of the object
	ReportOnly         Reason = "ReportOnly"         // the target is never enforced
	NotApproved        Reason = "NotApproved"        // the entry was not in the approved plan, or has changed since
)

// Reasons for delaying a removal.
const (
	Modified          Reason = "Modified"          // the entry was modified, which restarted the grace period
	GracePeriodActive Reason = "GracePeriodActive" // the grace period or a maxStale hold has not expired
	Deferred          Reason = "Deferred"          // the removal is left to a later batch
)

// Reasons for removing an entry or object.
const (
	NodeNotFound Reason = "NodeNotFound" // the Node was deleted
	AgentStopped Reason = "AgentStopped" // the agent is shutting down and the target sets clearOnStop
)
