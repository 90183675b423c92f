package verdict

// storageHelp lists the reasons that package storage reports.
var storageHelp = HelpSection{
	Title:       "Storage",
	Description: "The scan and `unstale why` report these storage objects, but unstale never deletes them. See [Storage depends on a deleted node](../troubleshooting/storage.md) for the manual steps and their risks.",
	Items: []Help{
		{
			Name: "AttachedToDeletedNode", Verdict: "Keep",
			Meaning: "A VolumeAttachment refers to a Node that does not exist, which can prevent the volume from attaching elsewhere.",
			Advice:  "Confirm that the machine is off, and then let the CSI driver detach the volume. Forcing a detach from a running machine can corrupt data.",
		},
		{
			Name: "PinnedToDeletedNode", Verdict: "Keep",
			Meaning: "The node affinity of a PersistentVolume names only nodes that do not exist.",
			Advice:  "Bring the node back to keep the data. Delete the claim and the volume only if the data is lost or replicated elsewhere.",
		},
		{
			Name: "NodeAffinityMismatch", Verdict: "Keep",
			Meaning: "The node affinity of a PersistentVolume names an existing Node, but does not match its labels.",
			Advice:  "Restore the Node's labels, or start its CSI driver. Do not delete the volume, because its data may be intact.",
		},
		{
			Name: "SelectedNodeDeleted", Verdict: "Keep",
			Meaning: "An unbound PersistentVolumeClaim waits for a volume on a Node that does not exist.",
			Advice:  "Remove the claim's `volume.kubernetes.io/selected-node` annotation, so that the scheduler selects another node.",
		},
	},
}
