package gossip

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"github.com/hashicorp/memberlist"
	"go.uber.org/zap"

	"github.com/unstale/unstale/gossip/transport"
)

// Config configures a Cluster.
type Config struct {
	// Name is the member's node name. Required.
	Name string
	// Label separates clusters that share a network. Agents use the UID of the kube-system namespace. Required.
	Label string
	// Role and Version are advertised in Metadata. Role is required.
	Role    Role
	Version string
	// StartTime is the process start time. Defaults to the current time.
	StartTime time.Time

	// BindAddress is the IP to listen on. AdvertiseAddress is the IP that peers connect to, and defaults to
	// BindAddress.
	BindAddress      string
	AdvertiseAddress string
	// Port is the UDP and TCP port. 0 selects a free port.
	Port int

	// KeyFile is the path of the encryption keys, which are reloaded on change. It is required unless Insecure is set.
	// Without keys, any host that can reach the port can join.
	KeyFile  string
	Insecure bool

	// Peers returns host:port addresses to join; a subset of the agents is sufficient. It is called at startup and on
	// each rejoin. If nil, the member waits to be joined.
	Peers func(context.Context) ([]string, error)
	// RejoinInterval is the period of attempts to join peers that are not members. Defaults to one minute. Each attempt
	// runs with RejoinProbability, which defaults to min(1, 3/members), so that the cluster-wide rate is constant.
	RejoinInterval    time.Duration
	RejoinProbability float64

	// Logger defaults to a no-op logger.
	Logger *zap.Logger

	// Transport creates the underlying transport, and may modify memberlist's configuration. Defaults to NewSocketTransport.
	Transport func(*memberlist.Config) (memberlist.NodeAwareTransport, error)

	keyPollInterval time.Duration // overridden in tests
}

const (
	maxNameLength         = 253 // node names are DNS subdomains
	defaultRejoinInterval = time.Minute
	// rejoinsPerInterval is the expected number of rejoin attempts per RejoinInterval in the whole cluster.
	rejoinsPerInterval = 3
	// maxJoinPeers limits the peers contacted per join attempt. One success is sufficient.
	maxJoinPeers = 3
	// initialJoinBackoff is the delay after the first failed join. It doubles up to RejoinInterval.
	initialJoinBackoff = time.Second
	// refuteDelay is the time allowed for one side of a partition to refute its dead state. In the benchmark, a
	// broadcast reached 99% of 1,000 members in 0.9 s.
	refuteDelay = 2 * time.Second
	// peersTimeout limits Config.Peers and the DNS lookups of its result.
	peersTimeout = 10 * time.Second
	// defaultKeyPollInterval is how often the key file is read. A watch would have to follow the symlinks of a Secret
	// volume, and busy nodes run out of inotify instances.
	defaultKeyPollInterval = 5 * time.Second
	// LeaveTimeout limits the leave broadcast when Run's context is canceled.
	LeaveTimeout = time.Second
	// reannouncePeriods is how long a member re-announces itself after a name conflict, in multiples of
	// DeadNodeReclaimTime.
	reannouncePeriods = 12
	// conflictTTL is how long HasNameConflict reports a name conflict. It spans three announcements of the other claimant.
	conflictTTL = 30 * time.Second
)

// validate returns all configuration errors, joined.
func (cfg *Config) validate() error {
	var errs []error
	addError := func(format string, args ...any) { errs = append(errs, fmt.Errorf("gossip: "+format, args...)) }
	if cfg.Name == "" || len(cfg.Name) > maxNameLength {
		addError("member name has %d bytes, must have 1 to %d", len(cfg.Name), maxNameLength)
	}
	if cfg.Label == "" {
		addError("label is required")
	}
	if cfg.Role != RoleAgent && cfg.Role != RolePruner {
		addError("role is required")
	}
	if _, err := netip.ParseAddr(cfg.BindAddress); err != nil {
		addError("bindAddress: %q is not an IP address", cfg.BindAddress)
	} else if ip, err := netip.ParseAddr(cfg.AdvertiseAddress); err != nil {
		addError("advertiseAddress: %q is not an IP address", cfg.AdvertiseAddress)
	} else if ip.IsUnspecified() {
		addError("advertiseAddress: peers cannot reach %s; set it to an address of this host", ip)
	}
	if cfg.Port < 0 || cfg.Port > 65535 {
		addError("port: %d is not a valid port", cfg.Port)
	}
	if cfg.KeyFile == "" && !cfg.Insecure {
		addError("%w", errNoKeyFile)
	}
	return errors.Join(errs...)
}

// memberlistConfig returns memberlist's LAN defaults with this package's overrides.
func (c *Cluster) memberlistConfig() *memberlist.Config {
	m := memberlist.DefaultLANConfig()
	m.Name = c.config.Name
	m.BindAddr, m.BindPort = c.config.BindAddress, c.config.Port
	m.AdvertiseAddr, m.AdvertisePort = c.config.AdvertiseAddress, c.config.Port
	m.Logger = newLogger(c.log, c.problems, c.enqueueTask)
	m.Delegate = (*delegate)(c)
	m.Events = (*eventDelegate)(c)
	m.Conflict = (*conflictDelegate)(c)
	m.Alive = (*aliveDelegate)(c)
	m.UDPBufferSize -= transport.Overhead
	// Compression is CPU-intensive: 300 members on 2 cores converged in 13 s without it, and not in 8 minutes with it.
	m.EnableCompression = false
	// The default of 0 never lets a new address reclaim the name of a dead member.
	m.DeadNodeReclaimTime = 10 * time.Second
	// Joins and requests to a dead address block for this long. The default of 10 s is excessive on a LAN.
	m.TCPTimeout = 2 * time.Second
	return m
}
