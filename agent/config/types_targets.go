package config

import "github.com/unstale/unstale/status"

// EntryTarget is a kind of resource that has entries of nodes.
type EntryTarget struct {
	// Name is what the target is called in logs, metrics and reports. A DNS label, unique among all targets.
	Name string `json:"name"`
	// Resource to look at.
	Resource Resource `json:"resource"`
	// Namespace limits the target. Empty: all namespaces; also right for a cluster-scoped resource.
	Namespace string `json:"namespace"`
	// Names limits the target to resources of these names. Empty: all.
	Names []string `json:"names,omitempty"`
	// Paths are the places with entries of nodes. All are cleaned together.
	Paths []EntryPath `json:"paths,omitempty"`
	// LivenessSource says whose life an entry shares. Default: the Node's.
	LivenessSource LivenessSource `json:"livenessSource"`
	// Trusted says that every name at these places is a node's. Default false: only names are removed that the agent
	// once saw as a Node.
	Trusted bool `json:"trusted"`
	// ClearOnStop: an agent that stops clears its own node's entry. For programs that live and die with the agent.
	ClearOnStop bool `json:"clearOnStop"`
	// GracePeriod of this target. 1s to 1h, default the grace of the whole file.
	GracePeriod *Duration `json:"gracePeriod,omitempty"`
	// Mode Report decides and does not write. Default Enforce, which counts only where the mode of the whole file is
	// Enforce.
	Mode status.Mode `json:"mode"`
}

func (c *EntryTarget) setDefaults() {
	c.Mode = status.Enforce
}

func (c *EntryTarget) complete() { c.LivenessSource.complete() }

// EntryPath is one place with entries of nodes: a map or a list.
type EntryPath struct {
	// Path leads to it. It lies below status, or is metadata.annotations or metadata.labels.
	Path string `json:"path"`
	// NodeField is the field of each entry that has its node's name, such as nodeRef.name; "." is the entry itself.
	// Default: the key of a map, the string in a list.
	NodeField string `json:"nodeField"`
	// Pattern is a regular expression with one group, which finds the node's name in that text. Entries that it does
	// not match stay. Default: all of the text.
	Pattern string `json:"pattern"`
}

// LivenessSource says whose life an entry or an object shares: exactly one of the fields.
type LivenessSource struct {
	// Node: it is stale when the Node is gone.
	Node *struct{} `json:"node,omitempty"`
	// Pods: it is stale when none of these pods is bound to the node.
	Pods *PodSelector `json:"pods,omitempty"`
}

func (c *LivenessSource) complete() {
	if c.Node == nil && c.Pods == nil {
		c.Node = &struct{}{}
	}
}

// ObjectTarget is a kind of resource with an object per node.
type ObjectTarget struct {
	// Name is what the target is called in logs, metrics and reports. A DNS label, unique among all targets.
	Name string `json:"name"`
	// Resource to look at.
	Resource Resource `json:"resource"`
	// Namespace limits the target. Empty: all namespaces; also right for a cluster-scoped resource.
	Namespace string `json:"namespace"`
	// NodeName says where an object has the name of its node.
	NodeName NodeName `json:"nodeName"`
	// LabelSelector limits the target, in the form that kubectl takes with -l. Empty: all objects.
	LabelSelector string `json:"labelSelector"`
	// LivenessSource says whose life an object shares. Default: the Node's.
	LivenessSource LivenessSource `json:"livenessSource"`
	// Trusted says that what stands there is always a node's name. Default false: only objects are deleted whose node
	// the agent once saw as a Node.
	Trusted bool `json:"trusted"`
	// KeepIf protects objects.
	KeepIf KeepAnnotation `json:"keepIf"`
	// DeleteManaged allows the deletion of objects that Argo CD, Flux or Helm manages. Default false: they are reported
	// and kept.
	DeleteManaged bool `json:"deleteManaged,omitempty"`
	// DeletesPerSecond is how many of the target's objects are deleted in a second at most. 1 to 1000, default 20.
	DeletesPerSecond int `json:"deletesPerSecond"`
	// GracePeriod of this target. 1s to 1h, default the grace of the whole file.
	GracePeriod *Duration `json:"gracePeriod,omitempty"`
	// Mode Report decides and does not delete. Default Enforce, which counts only where the mode of the whole file is
	// Enforce.
	Mode status.Mode `json:"mode"`
}

func (c *ObjectTarget) setDefaults() {
	c.DeletesPerSecond = status.DefaultDeletesPerSecond
	c.Mode = status.Enforce
}

// NodeName says where an object has the name of its node: exactly one of label, name and field.
type NodeName struct {
	// Label is the key of a label whose value is the node's name.
	Label string `json:"label"`
	// Name: the object is named after its node.
	Name *struct{} `json:"name,omitempty"`
	// Field is the path of a field with the node's name.
	Field string `json:"field"`
	// Pattern is a regular expression with one group, which finds the node's name in that text. Default: all of the
	// text.
	Pattern string `json:"pattern"`
}

// KeepAnnotation protects objects that carry an annotation.
type KeepAnnotation struct {
	// Annotation is its key. Empty: none protects.
	Annotation string `json:"annotation"`
	// Value that it must have. Empty: any.
	Value string `json:"value"`
}
