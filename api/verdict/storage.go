package verdict

// Reasons for reporting a storage object. No target may delete one.
const (
	AttachedToDeletedNode Reason = "AttachedToDeletedNode" // the Node of a VolumeAttachment does not exist
	PinnedToDeletedNode   Reason = "PinnedToDeletedNode"   // a PersistentVolume's affinity names only deleted nodes
	NodeAffinityMismatch  Reason = "NodeAffinityMismatch"  // a PersistentVolume's node exists, but its labels do not match
	SelectedNodeDeleted   Reason = "SelectedNodeDeleted"   // the selected node of an unbound claim does not exist
)
