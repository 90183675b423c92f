package gossip

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net/netip"
	"time"

	"github.com/hashicorp/memberlist"
	"go.uber.org/zap"

	"github.com/unstale/unstale/gossip/transport"
	"github.com/unstale/unstale/internal/deadline"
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
	// runs with probability min(1, 3/members), so that the cluster-wide rate is constant.
	RejoinInterval time.Duration

	// Logger defaults to a no-op logger.
	Logger *zap.Logger

	// Transport creates the underlying transport, and may modify memberlist's configuration. Defaults to NewSocketTransport.
	Transport func(*memberlist.Config) (memberlist.NodeAwareTransport, error)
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
	// refuteDelay is the time allowed for one side of a partition to refute its dead state. A broadcast takes
	// about a second.
	refuteDelay = 2 * time.Second
	// peersTimeout limits Config.Peers and the DNS lookups of its result.
	peersTimeout = 10 * time.Second
	// keyPollInterval is how often the key file is read. A watch would have to follow the symlinks of a Secret
	// volume, and busy nodes run out of inotify instances.
	keyPollInterval = 5 * time.Second
	// LeaveTimeout limits the leave broadcast when Run's context is canceled.
	LeaveTimeout = time.Second
	// reannouncePeriods is how long a member re-announces itself after a name conflict, in multiples of
	// DeadNodeReclaimTime.
	reannouncePeriods = 12
	// conflictTTL is how long HasNameConflict reports a name conflict. It spans three announcements of the other claimant.
	conflictTTL = 30 * time.Second
)

// setDefaults fills in the optional fields that are unset.
func (cfg *Config) setDefaults() {
	if cfg.Logger == nil {
		cfg.Logger = zap.NewNop()
	}
	if cfg.RejoinInterval == 0 {
		cfg.RejoinInterval = defaultRejoinInterval
	}
	if cfg.StartTime.IsZero() {
		cfg.StartTime = time.Now()
	}
	if cfg.Transport == nil {
		cfg.Transport = NewSocketTransport
	}
	if cfg.AdvertiseAddress == "" {
		cfg.AdvertiseAddress = cfg.BindAddress
	}
}

// validate returns all configuration errors, joined. Defaults must have been applied.
func (cfg *Config) validate() error {
	var errs []error
	if cfg.Name == "" || len(cfg.Name) > maxNameLength {
		errs = append(errs, fmt.Errorf("gossip: member name has %d bytes, must have 1 to %d", len(cfg.Name), maxNameLength))
	}
	if cfg.Label == "" {
		errs = append(errs, errors.New("gossip: label is required"))
	}
	if cfg.Role != RoleAgent && cfg.Role != RolePruner {
		errs = append(errs, errors.New("gossip: role is required"))
	}
	if err := cfg.validateAddresses(); err != nil {
		errs = append(errs, fmt.Errorf("gossip: %w", err))
	}
	if cfg.Port < 0 || cfg.Port > math.MaxUint16 {
		errs = append(errs, fmt.Errorf("gossip: port: %d is not a valid port", cfg.Port))
	}
	if cfg.KeyFile == "" && !cfg.Insecure {
		errs = append(errs, fmt.Errorf("gossip: %w", errNoKeyFile))
	}
	return errors.Join(errs...)
}

// validateAddresses checks that BindAddress and AdvertiseAddress are IPs. AdvertiseAddress must not be a wildcard such
// as 0.0.0.0. Only the first error is returned, because AdvertiseAddress is often a copy of BindAddress.
func (cfg *Config) validateAddresses() error {
	if _, err := netip.ParseAddr(cfg.BindAddress); err != nil {
		return fmt.Errorf("bindAddress: %q is not an IP address", cfg.BindAddress)
	}
	ip, err := netip.ParseAddr(cfg.AdvertiseAddress)
	if err != nil {
		return fmt.Errorf("advertiseAddress: %q is not an IP address", cfg.AdvertiseAddress)
	}
	if ip.IsUnspecified() {
		return fmt.Errorf("advertiseAddress: peers cannot reach %s; set it to an address of this host", ip)
	}
	return nil
}

// memberlistConfig returns memberlist's LAN defaults with this package's overrides.
func (c *Cluster) memberlistConfig() *memberlist.Config {
	cfg := memberlist.DefaultLANConfig()
	cfg.Name = c.config.Name
	cfg.BindAddr = c.config.BindAddress
	cfg.BindPort = c.config.Port
	cfg.AdvertiseAddr = c.config.AdvertiseAddress
	cfg.AdvertisePort = c.config.Port
	cfg.Logger = newLogger(c.log, c.problems, c.enqueueTask)

	// Each delegate is c converted to another type. This keeps memberlist's callbacks out of Cluster's exported
	// methods.
	cfg.Delegate = (*delegate)(c)
	cfg.Events = (*eventDelegate)(c)
	cfg.Conflict = (*conflictDelegate)(c)
	cfg.Alive = (*aliveDelegate)(c)

	// Leave room for encryption, so that packets stay within memberlist's default size.
	cfg.UDPBufferSize -= transport.Overhead
	// Compression is CPU-intensive: 300 members on 2 cores converged in 13 s without it, and not in 8 minutes with it.
	cfg.EnableCompression = false
	// The default of 0 never lets a new address reclaim the name of a dead member.
	cfg.DeadNodeReclaimTime = 10 * time.Second
	// Joins and requests to a dead address block for this long. The default of 10 s is excessive on a LAN.
	cfg.TCPTimeout = deadline.Of(2 * time.Second)
	return cfg
}
