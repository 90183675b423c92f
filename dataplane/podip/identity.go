package podip

import "encoding/json"

// Identity holds the pod fields that a NetworkPolicy can select. It must not be modified once it is shared.
type Identity struct {
	Namespace  string            `json:"namespace"`
	Labels     map[string]string `json:"labels,omitempty"`
	NamedPorts []NamedPort       `json:"namedPorts,omitempty"` // of spec.containers
	Truncated  bool              `json:"truncated,omitempty"`  // Labels and NamedPorts were dropped; see Bounded
}

// NamedPort is a container port that has a name.
type NamedPort struct {
	Name     string `json:"name"`
	Protocol string `json:"protocol"` // TCP, UDP or SCTP
	Port     int32  `json:"port"`
}

// maxIdentityBytes limits the JSON size of a tracked identity. Labels are user input, and MaxReleases identities plus
// those of a node's pods must fit in the 16 MiB journal.
const maxIdentityBytes = 4 << 10

// Bounded returns i if it takes at most 4 KiB as JSON. Otherwise, it returns a truncated identity that has only the namespace.
func (i *Identity) Bounded() *Identity {
	data, err := json.Marshal(i)
	if err != nil || len(data) > maxIdentityBytes {
		return &Identity{Namespace: i.Namespace, Truncated: true}
	}
	return i
}

// IsComplete reports whether i is neither nil nor truncated.
func (i *Identity) IsComplete() bool { return i != nil && !i.Truncated }
