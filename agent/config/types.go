package config

import (
	"errors"
	"strconv"
	"strings"

	"github.com/unstale/unstale/internal/duration"
	"github.com/unstale/unstale/status"
)

// The apiVersion and kind of a configuration file.
const (
	APIVersion = "unstale.dev/v1alpha1"
	Kind       = "AgentConfiguration"
)

// Config is the top level of a configuration file.
type Config struct {
	// APIVersion must be unstale.dev/v1alpha1.
	APIVersion string `json:"apiVersion"`
	// Kind must be AgentConfiguration.
	Kind string `json:"kind"`
	// Presets names the presets to enable. A target in this file replaces a preset's target of the same name.
	Presets []string `json:"presets,omitempty"`
	// Enforce names all that agents and `unstale sweep --yes --config` may remove. Everything else only reports. It takes
	// enabled presets, which stand for their targets, the names of targets, and `conntrack`, `service-backends`,
	// `host-local`, `hns`, `hns-sets` and `nodeRecovery`. `"*"` covers all but the last two, even what is added later.
	Enforce []string `json:"enforce,omitempty"`
	// Paused is the emergency stop. Once it has reached an agent, that agent enforces nothing. Running agents also pause
	// while the file is invalid.
	Paused bool `json:"paused,omitempty"`
	// SweepInterval is the period between sweeps of a target, from 1s to 24h. Defaults to 5m.
	SweepInterval duration.Duration `json:"sweepInterval"`
	// GracePeriod is how long an entry or object must be stale before it is removed, from 1s to 1h. Defaults to 1m. A preset
	// can set a longer one for a target.
	GracePeriod duration.Duration `json:"gracePeriod"`
	// MaxStale is the share of a resource's nodes, or of a target's objects, that can be stale before agents wait for an hour.
	// At least five must be stale. Agents also wait if they see the number of Nodes drop by as much within an hour. It ranges
	// from 1% to 100%, and defaults to 50%.
	MaxStale Percent `json:"maxStale"`
	// MaxRemovals limits the nodes whose entries a resource loses in 10 seconds, or the objects that a target loses, from
	// 1 to 4500. Defaults to 50. One batch has at most 100 objects, or the entries of 1,000 nodes.
	MaxRemovals int `json:"maxRemovals"`
	// Report identifies the SweepReport in which agents publish their status.
	Report SweepReportReference `json:"report"`
	// Gossip configures discovery and communication between agents.
	Gossip Gossip `json:"gossip"`
	// HTTP configures the debug and metrics endpoints.
	HTTP HTTP `json:"http"`
	// Entries holds the targets that remove per-node entries from shared resources.
	Entries []status.Target `json:"entries,omitempty"`
	// Objects holds the targets that delete per-node objects.
	Objects []status.Target `json:"objects,omitempty"`
	// Kernel configures kernel scrubbing. If unset, scrubbing is off unless a preset has kernel tables.
	Kernel *Kernel `json:"kernel,omitempty"`
	// NodeRecovery configures tainting and deleting failed Nodes. If unset, Nodes are never modified.
	NodeRecovery *NodeRecovery `json:"nodeRecovery,omitempty"`

	presetTargets map[string][]string // the names of each enabled preset's targets, including replaced and shared ones
	hash          Hash
}

// SweepReportReference identifies a SweepReport, which is cluster-scoped.
type SweepReportReference struct {
	// Name defaults to "unstale", and has at most 63 characters. It also labels the history, so each release needs its own.
	// An empty string disables the report and the history, and is invalid with nodeRecovery.
	Name string `json:"name"`
}

// Gossip configures discovery and communication between agents. Changes take effect when the agent restarts.
type Gossip struct {
	// BindAddress is the IP to listen on. Defaults to $HOST_IP.
	BindAddress string `json:"bindAddress"`
	// AdvertiseAddress is the IP at which other agents reach this one. Defaults to BindAddress or, if that is a
	// wildcard, to its default.
	AdvertiseAddress string `json:"advertiseAddress"`
	// Port is the UDP and TCP port. Defaults to 7947.
	Port int `json:"port"`
	// KeyFile is a file with one key from `unstale keygen` per line, of which the first encrypts and all decrypt.
	// Agents require it unless insecure is true.
	KeyFile string `json:"keyFile"`
	// Insecure disables encryption, so anyone who can reach the port can join. It excludes KeyFile.
	Insecure bool `json:"insecure"`
	// Peers lists the agents to join, as host:port. An agent cleans up only while it sees at least half of them.
	Peers []string `json:"peers,omitempty"`
	// Service is a headless Service whose endpoints are the agents to join, each with its nodeName. It excludes peers.
	Service *ServiceReference `json:"service,omitempty"`
}

// ServiceReference identifies a Service.
type ServiceReference struct {
	// Namespace is required.
	Namespace string `json:"namespace"`
	// Name is required.
	Name string `json:"name"`
}

// HTTP configures the debug and metrics endpoints. Addresses are host:port, or empty to disable an endpoint, and
// changes take effect when the agent restarts.
type HTTP struct {
	// DebugAddress serves /debug and the health checks, and defaults to 127.0.0.1:7950. Any address but loopback
	// requires HTTPS and a bearer token.
	DebugAddress string `json:"debugAddress"`
	// MetricsAddress serves /metrics. Defaults to 127.0.0.1:7951.
	MetricsAddress string `json:"metricsAddress"`
	// SecureMetrics requires HTTPS and a bearer token on MetricsAddress.
	SecureMetrics bool `json:"secureMetrics,omitempty"`
	// CertFile is a PEM file with the certificate chain, which is reloaded when it changes. Defaults to a self-signed
	// certificate.
	CertFile string `json:"certFile,omitempty"`
	// KeyFile is a PEM file with the private key. Required with CertFile.
	KeyFile string `json:"keyFile,omitempty"`
}

// Resource identifies an API resource.
type Resource struct {
	// Group is the API group. Defaults to the core group.
	Group string `json:"group"`
	// Version is the API version, such as v1. Required.
	Version string `json:"version"`
	// Resource is the lowercase plural name, such as widgets. Required.
	Resource string `json:"resource"`
}

// Percent is an integer percentage. Its text form includes the percent sign, as in "40%".
type Percent int

// UnmarshalText implements encoding.TextUnmarshaler. It does not check the range.
func (p *Percent) UnmarshalText(text []byte) error {
	number, hasSuffix := strings.CutSuffix(string(text), "%")
	parsed, err := strconv.Atoi(number)
	if err != nil || !hasSuffix {
		return errors.New("must be a whole percentage such as 40%")
	}
	*p = Percent(parsed)
	return nil
}

// MarshalText implements encoding.TextMarshaler.
func (p Percent) MarshalText() ([]byte, error) { return []byte(p.String()), nil }

// String returns the percentage with its percent sign.
func (p Percent) String() string { return strconv.Itoa(int(p)) + "%" }
