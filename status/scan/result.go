package scan

import (
	"cmp"

	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/status/storage"
	"github.com/unstale/unstale/status/verdict"
)

// Result summarizes the stale state in a cluster. Its JSON format is stable.
type Result struct {
	// Nodes is the number of existing Nodes.
	Nodes int `json:"nodes"`
	// DeletedNodes lists the names that have entries or storage objects but no Node, except unverified ones.
	DeletedNodes []string `json:"deletedNodes"`
	// Counts adds up all targets and findings.
	v1alpha1.Counts
	// FailedTargets lists the targets that could not be checked completely. NotChecked has the reasons.
	FailedTargets []string `json:"failedTargets,omitempty"`
	// Findings lists targets, then discovered locations. Each group is sorted by descending number of
	// stale and blocked entries.
	Findings []Finding `json:"findings"`
	// Storage lists the storage objects that depend on deleted nodes. They are not part of Findings, and are never removed.
	Storage []storage.Finding `json:"storage"`
	Coverage
}

// Finding counts the entries of deleted nodes in one target, or at one discovered location.
type Finding struct {
	// Target is empty for a discovered location.
	Target string `json:"target,omitempty"`
	// Resource is the plural name and the API group.
	Resource string `json:"resource"`
	// Location describes the objects and the path for display.
	Location string `json:"location"`
	// Counts covers the entries or objects at Location, which omits the resources that have only live entries.
	v1alpha1.Counts
	// Blockers groups the blocked ones by reason.
	Blockers []Blocker `json:"blockers,omitempty"`
	// ReportOnly is true if the target's mode is Report.
	ReportOnly bool `json:"reportOnly,omitempty"`
	// Names and ExistingNames count the distinct names at a discovered location.
	Names         int `json:"names,omitempty"`
	ExistingNames int `json:"existingNames,omitempty"`
	// HasStatus is true if the resource has a status subresource, without which status entries cannot be removed.
	HasStatus bool `json:"hasStatus"`
}

// compareFindings defines the order of Result.Findings.
func compareFindings(a, b Finding) int {
	group := func(f Finding) int {
		if f.Target != "" {
			return 0
		}
		return 1
	}
	return cmp.Or(
		cmp.Compare(group(a), group(b)),
		cmp.Compare(b.Stale+b.Blocked, a.Stale+a.Blocked),
		cmp.Compare(a.Location, b.Location),
	)
}

// Blocker describes the entries of a target that are blocked for the same reason.
type Blocker struct {
	Reason verdict.Reason `json:"reason"`
	Count  int            `json:"count"`
	// Example identifies the first blocked object or entry. Message names what blocks it, such as an owner or a finalizer.
	Example string `json:"example"`
	Message string `json:"message"`
	// Advice is the next step for the user.
	Advice string `json:"advice,omitempty"`
}

// Coverage states the scope of a result.
type Coverage struct {
	// ResourceTypes is the number of distinct resources in Checked. If it is zero, an empty result proves nothing.
	ResourceTypes int          `json:"resourceTypes"`
	Checked       []Checked    `json:"checked"`
	NotChecked    []NotChecked `json:"notChecked"`
	// NeverSearched describes, for display, the state that is always out of scope.
	NeverSearched []string `json:"neverSearched"`
}

// Method is a way of checking a resource.
type Method string

// Valid methods.
const (
	MethodTarget    Method = "Target"    // a preset or a configured target was evaluated
	MethodDiscovery Method = "Discovery" // names, finalizers and status were searched heuristically
	MethodStorage   Method = "Storage"   // the nodes that storage objects depend on were looked up
	MethodSearch    Method = "Search"    // all fields were searched for one name
)

// Checked identifies a resource that was read without errors. A resource can be checked by several methods.
type Checked struct {
	// Resource is the plural name and the API group.
	Resource string `json:"resource"`
	Method   Method `json:"method"`
	// Partial is true if a target selected only some of the objects in scope, by namespace, label or name.
	Partial bool `json:"partial,omitempty"`
	// Namespace is the namespace of that target, if it has one.
	Namespace string `json:"namespace,omitempty"`
}

// NotChecked identifies a kind, an API group or a class of resources that was skipped or could not be read completely.
type NotChecked struct {
	Name   string `json:"name"`
	Reason string `json:"reason"`
}

// ReasonForbidden is the NotChecked reason for a lack of RBAC permissions.
const ReasonForbidden = "forbidden"
