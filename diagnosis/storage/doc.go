// Package storage finds the storage objects that depend on deleted nodes: VolumeAttachments, PersistentVolumes that are
// pinned to a node, and unbound claims for which the scheduler selected a node.
//
// It never writes, and its findings are not items that a sweep could remove. A deleted Node does not prove that its
// machine is off or that its disks are lost, so a removal could give a volume two writers or destroy data.
//
// Call Read, pass every Node to Inventory.AddNode, and then call Inventory.Evaluate. Listing the Nodes last ensures that
// a node that joins in the meantime is not reported as deleted.
package storage
