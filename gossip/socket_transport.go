package gossip

import (
	"context"
	"fmt"
	"net"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
)

// socketTransport wraps memberlist.NetTransport to set a deadline on outbound connections and close them on Shutdown.
// memberlist writes user messages without a deadline, so a stalled peer could block the sender.
type socketTransport struct {
	memberlist.NodeAwareTransport
	ctx  context.Context
	stop context.CancelFunc

	mu    sync.Mutex
	conns map[*trackedConn]struct{} // guarded by mu; nil after Shutdown
}

// streamTimeout limits an outbound stream once it is connected. Push/pull overrides it with its own deadline.
const streamTimeout = 5 * time.Second

// maxListenAttempts limits the attempts to find a port that is free for both TCP and UDP.
const maxListenAttempts = 10

// NewSocketTransport returns a UDP and TCP transport that listens on cfg.BindAddr and cfg.BindPort. Port 0 selects a
// free port. The bound port is written back to cfg.
func NewSocketTransport(cfg *memberlist.Config) (memberlist.NodeAwareTransport, error) {
	var inner *memberlist.NetTransport
	var err error
	for range maxListenAttempts {
		inner, err = memberlist.NewNetTransport(&memberlist.NetTransportConfig{
			BindAddrs: []string{cfg.BindAddr}, BindPort: cfg.BindPort, Logger: cfg.Logger,
		})
		// Retry an automatic port, which may be free for TCP but in use for UDP.
		if err == nil || cfg.BindPort != 0 {
			break
		}
	}
	if err != nil {
		return nil, wrapListenError(net.JoinHostPort(cfg.BindAddr, strconv.Itoa(cfg.BindPort)), err)
	}
	cfg.BindPort = inner.GetAutoBindPort()
	cfg.AdvertisePort = cfg.BindPort
	ctx, stop := context.WithCancel(context.Background())
	return &socketTransport{NodeAwareTransport: inner, ctx: ctx, stop: stop, conns: make(map[*trackedConn]struct{})}, nil
}

func (t *socketTransport) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	return t.DialAddressTimeout(memberlist.Address{Addr: addr}, timeout)
}

func (t *socketTransport) DialAddressTimeout(a memberlist.Address, timeout time.Duration) (net.Conn, error) {
	if t.ctx.Err() != nil {
		return nil, ErrNotRunning
	}
	dialer := net.Dialer{Timeout: timeout}
	conn, err := dialer.DialContext(t.ctx, "tcp", a.Addr)
	if err != nil {
		return nil, err
	}
	if err := conn.SetDeadline(time.Now().Add(streamTimeout)); err != nil {
		conn.Close()
		return nil, fmt.Errorf("set stream deadline: %w", err)
	}
	c := &trackedConn{Conn: conn, t: t}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.conns == nil {
		conn.Close()
		return nil, ErrNotRunning
	}
	t.conns[c] = struct{}{}
	return c, nil
}

func (t *socketTransport) Shutdown() error {
	t.stop()
	t.mu.Lock()
	open := t.conns
	t.conns = nil
	t.mu.Unlock()
	for c := range open {
		c.Conn.Close()
	}
	return t.NodeAwareTransport.Shutdown()
}

// trackedConn is an outbound connection that unregisters itself from its transport on Close.
type trackedConn struct {
	net.Conn
	t *socketTransport
}

func (c *trackedConn) Close() error {
	c.t.mu.Lock()
	delete(c.t.conns, c)
	c.t.mu.Unlock()
	return c.Conn.Close()
}

// wrapListenError adds advice to a listen error.
func wrapListenError(address string, err error) error {
	text := err.Error()
	switch {
	// memberlist does not wrap errors, so match their text for Linux and Windows.
	case strings.Contains(text, "address already in use"),
		strings.Contains(text, "Only one usage of each socket address"):
		return fmt.Errorf("gossip cannot listen on %s: the port is in use by another process; stop it, or set gossip.port to a free port on all agents: %w", address, err)
	case strings.Contains(text, "cannot assign requested address"), strings.Contains(text, "not valid in its context"):
		return fmt.Errorf("gossip cannot listen on %s: the IP is not assigned to a local interface; set gossip.bindAddress: %w", address, err)
	case strings.Contains(text, "permission denied"):
		return fmt.Errorf("gossip cannot listen on %s: not permitted; set gossip.port to a port above 1023: %w", address,
			err)
	}
	return fmt.Errorf("gossip cannot listen on %s: %w", address, err)
}
