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

	// Logger defaults to a no-op logger.
	Logger *zap.Logger

	// Transport creates the underlying transport, and may modify memberlist's configuration. Defaults to NewSocketTransport.
	Transport func(*memberlist.Config) (memberlist.NodeAwareTransport, error)
}

const (
	maxNameLength = 253 // node names are DNS subdomains

	// broadcastTime is about how long a broadcast takes to reach all members.
	broadcastTime = time.Second
	// LeaveTimeout limits the leave broadcast when Run's context is canceled.
	LeaveTimeout = broadcastTime
	// tcpTimeout is how long joins, requests and pings to a dead address block. memberlist's 10 s are excessive on a LAN.
	tcpTimeout = 2 * time.Second
	// reclaimTime is how long a member must be dead before a new address can take its name. memberlist's default is never.
	reclaimTime = 10 * time.Second
)

func (cfg *Config) validate() error {
	var errs []error
	if cfg.Label == "" {
		errs = append(errs, errors.New("gossip: label is required"))
	}
	// Report one address at most, because AdvertiseAddress is often a copy of BindAddress.
	if _, err := netip.ParseAddr(cfg.BindAddress); err != nil {
		errs = append(errs, fmt.Errorf("gossip: bindAddress: %q is not an IP address", cfg.BindAddress))
	} else if ip, err := netip.ParseAddr(cfg.AdvertiseAddress); err != nil {
		errs = append(errs, fmt.Errorf("gossip: advertiseAddress: %q is not an IP address", cfg.AdvertiseAddress))
	} else if ip.IsUnspecified() {
		errs = append(errs, fmt.Errorf("gossip: advertiseAddress: peers cannot reach %s; set it to an address of this host", ip))
	}
	if cfg.KeyFile == "" && !cfg.Insecure {
		errs = append(errs, fmt.Errorf("gossip: %w", errNoKeyFile))
	}
	return errors.Join(errs...)
}

// createMemberlist starts memberlist on an encrypted transport. It also returns the address that peers connect to, whose
// port the transport may have selected.
func (c *Cluster) createMemberlist() (*memberlist.Memberlist, netip.AddrPort, error) {
	cfg := memberlist.DefaultLANConfig()
	cfg.Name = c.config.Name
	cfg.BindAddr = c.config.BindAddress
	cfg.BindPort = c.config.Port
	cfg.AdvertiseAddr = c.config.AdvertiseAddress
	cfg.AdvertisePort = c.config.Port
	cfg.Logger = newLogger(c.log, c.problems, c.reportProblem, c.enqueueTask)
	d := delegate{c}
	cfg.Delegate, cfg.Events, cfg.Conflict, cfg.Alive = d, d, d, d
	cfg.DeadNodeReclaimTime = reclaimTime
	cfg.TCPTimeout = deadline.Of(tcpTimeout)
	// Leave room for encryption, so that packets stay within memberlist's default size.
	cfg.UDPBufferSize -= transport.Overhead
	// Compression is CPU-intensive: 300 members on 2 cores converged in 13 s without it, and not in 8 minutes with it.
	cfg.EnableCompression = false

	inner, err := c.config.Transport(cfg)
	if err != nil {
		return nil, netip.AddrPort{}, err
	}
	encrypted := transport.New(inner, c.cipher, c.recordRejected, c.logFallback)
	cfg.Transport = encrypted

	list, err := memberlist.Create(cfg)
	if err != nil {
		_ = encrypted.Shutdown()
		return nil, netip.AddrPort{}, fmt.Errorf("start gossip: %w", err)
	}
	ip := netip.MustParseAddr(cfg.AdvertiseAddr) // checked by validate
	return list, netip.AddrPortFrom(ip.Unmap(), uint16(cfg.AdvertisePort)), nil
}
