package gossip

import (
	"context"
	"fmt"
	"net"
	"strconv"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"
)

// transport is memberlist's own over UDP and TCP, but what it dials ends with it, and has a deadline: memberlist writes
// a message to a member without one, so a member that stops reading would hold the sender for as long as TCP tries.
type socketTransport struct {
	memberlist.NodeAwareTransport
	ctx  context.Context
	stop context.CancelFunc

	mu    sync.Mutex
	conns map[*trackedConn]struct{} // guarded by mu; what is open. nil once stopped
}

// streamTime is how long a stream may take in all from its dialling, beside the timeout for the dialling itself. A full
// exchange of state sets deadlines of its own, after this one.
const streamTime = 5 * time.Second

// Sockets listens on UDP and TCP at memberlist's BindAddr and BindPort, and sets the port that it got: port 0 is any
// free one, the same for both.
func Sockets(config *memberlist.Config) (memberlist.NodeAwareTransport, error) {
	var inner *memberlist.NetTransport
	var err error
	for range 10 {
		inner, err = memberlist.NewNetTransport(&memberlist.NetTransportConfig{
			BindAddrs: []string{config.BindAddr}, BindPort: config.BindPort, Logger: config.Logger,
		})
		// The port that was free for TCP may be taken for UDP: another may be free for both.
		if err == nil || config.BindPort != 0 {
			break
		}
	}
	if err != nil {
		return nil, whyNotStarted(net.JoinHostPort(config.BindAddr, strconv.Itoa(config.BindPort)), err)
	}
	config.BindPort = inner.GetAutoBindPort()
	config.AdvertisePort = config.BindPort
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
	dialled, err := dialer.DialContext(t.ctx, "tcp", a.Addr)
	if err != nil {
		return nil, err
	}
	if err := dialled.SetDeadline(time.Now().Add(streamTime)); err != nil {
		dialled.Close()
		return nil, fmt.Errorf("set the deadline of a stream: %w", err)
	}
	c := &trackedConn{Conn: dialled, t: t}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.conns == nil {
		dialled.Close()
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
