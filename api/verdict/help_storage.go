package verdict

// storageHelp lists the reasons that package storage reports.
var storageHelp = HelpSection{
	Title:       "Storage",
	Description: "A scan and `unstale why` report storage objects for the following reasons. No target may delete a storage object. For the manual steps and their risks, see [Storage](../troubleshooting/dead-nodes.md#storage).",
	Items: []Help{
		{
			Name: "AttachedToDeletedNode", Verdict: "Keep",
			Meaning: "A VolumeAttachment refers to a Node that does not exist. This can prevent the volume from attaching to another node.",
			Advice:  "Confirm that the deleted Node's machine is shut down, and then let the CSI driver detach the volume from that machine. The volume may already be in use on another node, and must stay attached there. Forcing a volume to detach from a running machine can corrupt data.",
		},
		{
			Name: "PinnedToDeletedNode", Verdict: "Keep",
			Meaning: "The node affinity of a PersistentVolume allows only nodes that do not exist, so pods that use the volume cannot be scheduled.",
			Advice: "Bring the node back, or check whether you can recover the data from the disks or from a replica. " +
				"Delete the claim and the volume only if the data is already lost, or the application can rebuild it. " +
				"First set the volume's reclaim policy to Retain, or the storage driver erases the data and its replicas.",
		},
		{
			Name: "NodeAffinityMismatch", Verdict: "Keep",
			Meaning: "The node affinity of a PersistentVolume refers to a Node that exists, but the labels of that Node do not match it.",
			Advice:  "Restore the labels of the Node, or start the CSI driver on it. Do not delete the volume, because its data might be intact.",
		},
		{
			Name: "SelectedNodeDeleted", Verdict: "Keep",
			Meaning: "An unbound PersistentVolumeClaim is waiting for a volume to be provisioned on a Node that does not exist.",
			Advice:  "Remove the `volume.kubernetes.io/selected-node` annotation from the claim, so that the scheduler selects another node.",
		},
	},
}
