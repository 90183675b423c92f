package neighbor

// Table exposes the dynamically learned neighbors on all interfaces. It is safe for concurrent use.
type Table struct{}

// TargetName is the target name for Table.
const TargetName = "neighbors"
