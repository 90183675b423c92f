package neighbor

// Neighbors are the kernel's tables of which hardware address an address has, on all of the node's interfaces.
type Table struct{}

// NeighborsTarget is the name of the target.
const TargetName = "neighbors"
