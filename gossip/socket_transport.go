package gossip

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/unstale/unstale/internal/deadline"
)

// socketTransport wraps memberlist.NetTransport to set a deadline on outbound connections and close them on Shutdown.
// memberlist writes user messages without a deadline, so a stalled peer could block the sender.
type socketTransport struct {
	memberlist.NodeAwareTransport
	dialCtx     context.Context // canceled by Shutdown
	cancelDials context.CancelFunc

	mu    sync.Mutex
	conns map[*trackedConn]struct{} // guarded by mu; nil after Shutdown
}

// NewSocketTransport returns a UDP and TCP transport that listens on cfg.BindAddr and cfg.BindPort. Port 0 selects a
// free port. The bound port is written back to cfg.
func NewSocketTransport(cfg *memberlist.Config) (memberlist.NodeAwareTransport, error) {
	listen := &memberlist.NetTransportConfig{BindAddrs: []string{cfg.BindAddr}, BindPort: cfg.BindPort, Logger: cfg.Logger}
	inner, err := memberlist.NewNetTransport(listen)
	// The port that the kernel selects for TCP may be in use for UDP.
	for attempts := 1; err != nil && cfg.BindPort == 0 && attempts < 10; attempts++ {
		inner, err = memberlist.NewNetTransport(listen)
	}
	if err != nil {
		return nil, wrapListenError(net.JoinHostPort(cfg.BindAddr, strconv.Itoa(cfg.BindPort)), err)
	}
	cfg.BindPort = inner.GetAutoBindPort()
	cfg.AdvertisePort = cfg.BindPort

	dialCtx, cancelDials := context.WithCancel(context.Background())
	return &socketTransport{
		NodeAwareTransport: inner,
		dialCtx:            dialCtx,
		cancelDials:        cancelDials,
		conns:              make(map[*trackedConn]struct{}),
	}, nil
}

func (t *socketTransport) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	return t.DialAddressTimeout(memberlist.Address{Addr: addr}, timeout)
}

func (t *socketTransport) DialAddressTimeout(address memberlist.Address, timeout time.Duration) (net.Conn, error) {
	if t.dialCtx.Err() != nil {
		return nil, ErrNotRunning
	}
	dialer := net.Dialer{Timeout: timeout}
	conn, err := dialer.DialContext(t.dialCtx, "tcp", address.Addr)
	if err != nil {
		return nil, err
	}
	// A push/pull overrides this deadline with its own.
	if err := conn.SetDeadline(time.Now().Add(deadline.Of(3 * tcpTimeout))); err != nil {
		conn.Close()
		return nil, fmt.Errorf("set stream deadline: %w", err)
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	if t.conns == nil { // Shutdown was called during the dial
		conn.Close()
		return nil, ErrNotRunning
	}
	tracked := &trackedConn{Conn: conn, transport: t}
	t.conns[tracked] = struct{}{}
	return tracked, nil
}

// Shutdown aborts the dials in progress, and closes the outbound connections and the listeners.
func (t *socketTransport) Shutdown() error {
	t.cancelDials()
	t.mu.Lock()
	open := t.conns
	t.conns = nil
	t.mu.Unlock()
	for c := range open {
		c.Conn.Close()
	}
	return t.NodeAwareTransport.Shutdown()
}

type trackedConn struct {
	net.Conn
	transport *socketTransport
}

func (c *trackedConn) Close() error {
	c.transport.mu.Lock()
	delete(c.transport.conns, c)
	c.transport.mu.Unlock()
	return c.Conn.Close()
}

// wrapListenError wraps a listen error with the address and, for the common causes, the setting that fixes it.
func wrapListenError(address string, err error) error {
	// memberlist does not wrap errors, so match the text. A case with two strings lists the Linux text first and the
	// Windows text second.
	var advice string
	switch text := err.Error(); {
	case containsAny(text, "address already in use", "Only one usage of each socket address"):
		advice = "the port is in use by another process; stop it, or set gossip.port to a free port on all agents"
	case containsAny(text, "cannot assign requested address", "not valid in its context"):
		advice = "the IP is not assigned to a local interface; set gossip.bindAddress"
	case strings.Contains(text, "permission denied"):
		advice = "not permitted; set gossip.port to a port above 1023"
	default:
		return fmt.Errorf("gossip cannot listen on %s: %w", address, err)
	}
	return fmt.Errorf("gossip cannot listen on %s: %s: %w", address, advice, err)
}

func containsAny(text string, substrings ...string) bool {
	return slices.ContainsFunc(substrings, func(substring string) bool { return strings.Contains(text, substring) })
}
