package config

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/api/v1alpha1"
)

// What a configuration file says it is.
const (
	APIVersion = "unstale.dev/v1alpha1"
	Kind       = "AgentConfiguration"
)

// A Config is the whole of a configuration file. Load and Parse make valid ones.
type Config struct {
	APIVersion string `json:"apiVersion"` // unstale.dev/v1alpha1
	Kind       string `json:"kind"`       // AgentConfiguration
	// Mode Report turns all removals off, whatever else the configuration says: it is the emergency stop. Empty:
	// agents report on targets and Nodes and remove nothing, kernel tables follow their own mode, and `unstale sweep`
	// removes.
	Mode status.Mode `json:"mode"`
	// SweepInterval is how often an owner looks at a target, ±10 %. 1s to 24h, default 5m.
	SweepInterval Duration `json:"sweepInterval"`
	// GracePeriod is how long an entry must have been stale before it is removed. 1s to 1h, default 60s.
	GracePeriod Duration `json:"gracePeriod"`
	// MaxStale is the share of a resource's entries, or of a target's objects, that may be stale at once. Where there
	// are more, and at least five, agents wait for an hour instead of the grace. 1% to 100%, default 50%.
	MaxStale Percent `json:"maxStale"`
	// MaxRemovals is how many removals a batch has at most. 1 to 4500, default 50.
	MaxRemovals int `json:"maxRemovals"`
	// ActiveAgents is the size of the active set: the agents that watch Nodes and sweep targets. 1 to 10, default 5.
	ActiveAgents int `json:"activeAgents"`
	// Presets are names of built-in sets of targets; a target of the same name in the file replaces the built-in one.
	Presets []string `json:"presets,omitempty"`
	// Report is where the agents say what they do and find.
	Report Report `json:"report"`
	// Gossip is how the agents find one another.
	Gossip Gossip `json:"gossip"`
	// HTTP is where the agent answers questions about itself.
	HTTP HTTP `json:"http"`
	// Entries are resources that have entries of nodes.
	Entries []EntryTarget `json:"entries,omitempty"`
	// Objects are resources that have an object per node.
	Objects []ObjectTarget `json:"objects,omitempty"`
	// Kernel is about kernel tables that hold pod addresses. Absent: they are left alone.
	Kernel *Kernel `json:"kernel,omitempty"`
	// NodeRecovery is about Nodes that stay Unknown. Absent: they are left alone.
	NodeRecovery *NodeRecovery `json:"nodeRecovery,omitempty"`
}

func (c *Config) setDefaults() {
	c.SweepInterval = Duration(5 * time.Minute)
	c.GracePeriod = Duration(60 * time.Second)
	c.MaxStale = 50
	c.MaxRemovals = 50
	c.ActiveAgents = 5
}

// complete fills in the defaults that depend on other fields. It is run once, on what the file said.
func (c *Config) complete() {
	for i := range c.Entries {
		c.Entries[i].complete()
	}
	for i := range c.Objects {
		c.Objects[i].LivenessSource.complete()
	}
	if c.NodeRecovery != nil {
		c.NodeRecovery.complete()
	}
}

// A Hash identifies what the agent does: it is the beginning of the SHA-256 of the configuration with its defaults and
// presets. Two files that mean the same have the same hash, however they are written.
type Hash [6]byte

// String returns 12 hex digits.
func (h Hash) String() string { return hex.EncodeToString(h[:]) }

// Hash returns the configuration's hash.
func (c *Config) Hash() Hash {
	text, err := json.Marshal(c)
	if err != nil {
		// Only a type that JSON has no form for could do this, and the format has none.
		panic(fmt.Sprintf("config: a configuration has no JSON form: %v", err))
	}
	sum := sha256.Sum256(text)
	return Hash(sum[:6])
}

// Report says where the agents say what they do and find.
type Report struct {
	// Name of the SweepReport, a cluster-scoped object. Empty: none. Default "unstale".
	Name string `json:"name"`
}

func (c *Report) setDefaults() { c.Name = v1alpha1.DefaultReportName }

// PodSelector selects pods.
type PodSelector struct {
	// Namespace of the pods. Empty: all namespaces.
	Namespace string `json:"namespace"`
	// LabelSelector in the form that kubectl takes with -l. Required: no selector would be every pod.
	LabelSelector string `json:"labelSelector"`
}

// Gossip says how the agents find one another and talk.
type Gossip struct {
	// BindAddress is the IP address to listen on, and AdvertiseAddress the one that others use. Default for both: the
	// environment variable HOST_IP, else the address of the route to the API server.
	BindAddress      string `json:"bindAddress"`
	AdvertiseAddress string `json:"advertiseAddress"`
	// Port for UDP and TCP. Default 7947: memberlist's own default, 7946, is taken by Docker Swarm.
	Port int `json:"port"`
	// KeyFile holds the encryption keys, one a line: the first encrypts, all decrypt. `unstale keygen` makes one.
	KeyFile string `json:"keyFile"`
	// Insecure allows gossip without encryption. Without it a missing KeyFile keeps the agent from starting.
	Insecure bool `json:"insecure"`
	// Peers are agents to join, as host:port.
	Peers []string `json:"peers,omitempty"`
	// Service is a headless Service in whose EndpointSlice the agents find one another. Instead of Peers.
	Service *ServiceReference `json:"service,omitempty"`
}

func (c *Gossip) setDefaults() { c.Port = 7947 }

// ServiceReference names a Service.
type ServiceReference struct {
	Namespace string `json:"namespace"` // that it is in
	Name      string `json:"name"`      // of the Service
}

// HTTP says where the agent answers. Addresses are host:port; empty: not at all; port 0: any free one.
type HTTP struct {
	// DebugAddress serves /debug, health and readiness. Default 127.0.0.1:9810. Elsewhere than on loopback it takes
	// HTTPS only, and bearer tokens that the API server knows.
	DebugAddress string `json:"debugAddress"`
	// MetricsAddress serves /metrics. Default 127.0.0.1:9811.
	MetricsAddress string `json:"metricsAddress"`
	// Profiling adds Go's pprof handlers to the debug address. Default false.
	Profiling bool `json:"profiling"`
	// SecureMetrics asks for HTTPS and a bearer token on the metrics address too. Default false: they hold sums only.
	SecureMetrics bool `json:"secureMetrics,omitempty"`
	// CertFile and KeyFile are the certificate for HTTPS with those that signed it, and its key, both as PEM; read
	// again when renewed. Without them the agent makes a certificate itself.
	CertFile string `json:"certFile,omitempty"`
	KeyFile  string `json:"keyFile,omitempty"`
}

func (c *HTTP) setDefaults() {
	c.DebugAddress = "127.0.0.1:9810"
	c.MetricsAddress = "127.0.0.1:9811"
}

// Resource names a kind of resource as the API server does: by the plural, lower-case name.
type Resource struct {
	// Group is empty for the core group.
	Group    string `json:"group"`
	Version  string `json:"version"`  // such as v1
	Resource string `json:"resource"` // the plural name, such as widgets
}

// GroupVersionResource is the resource in the form that clients take.
func (c Resource) GroupVersionResource() schema.GroupVersionResource {
	return schema.GroupVersionResource{Group: c.Group, Version: c.Version, Resource: c.Resource}
}

// A Duration is a time.Duration that is written as Go writes it: 90s, 5m, 1h30m.
type Duration time.Duration

// UnmarshalText reads the written form.
func (d *Duration) UnmarshalText(text []byte) error {
	parsed, err := time.ParseDuration(string(text))
	if err != nil {
		// The reason that the time package gives adds nothing that the example does not show.
		return errors.New("must be a duration such as 90s or 5m")
	}
	*d = Duration(parsed)
	return nil
}

// MarshalText is the written form.
func (d Duration) MarshalText() ([]byte, error) { return []byte(d.String()), nil }

// String is the written form without trailing zeros: 5m, where the time package writes 5m0s.
func (d Duration) String() string {
	text := time.Duration(d).String()
	if strings.HasSuffix(text, "m0s") {
		text = strings.TrimSuffix(text, "0s")
	}
	if strings.HasSuffix(text, "h0m") {
		text = strings.TrimSuffix(text, "0m")
	}
	return text
}

// A Percent is a whole number of hundredths, written with its sign: 40%.
type Percent int

// UnmarshalText reads the written form.
func (p *Percent) UnmarshalText(text []byte) error {
	number, hasSign := strings.CutSuffix(string(text), "%")
	parsed, err := strconv.Atoi(number)
	if err != nil || !hasSign {
		return errors.New("must be a whole percentage such as 40%")
	}
	*p = Percent(parsed)
	return nil
}

// MarshalText is the written form.
func (p Percent) MarshalText() ([]byte, error) { return []byte(p.String()), nil }

// String is the written form.
func (p Percent) String() string { return strconv.Itoa(int(p)) + "%" }
