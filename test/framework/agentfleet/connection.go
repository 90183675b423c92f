package agentfleet

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"

	"k8s.io/client-go/rest"
)

var errDisconnected = errors.New("the agent was disconnected")

// apiConnection gives one agent its own HTTP transport to the API server, so that it can be disconnected on its own.
type apiConnection struct {
	config *rest.Config // for the agent's clients

	mu    sync.Mutex
	conns []net.Conn // every connection that was dialed
	done  bool       // set by close
}

func newAPIConnection(config *rest.Config, stats *statsRecorder) (*apiConnection, error) {
	c := &apiConnection{}
	config = rest.CopyConfig(config)
	config.Dial = c.dial
	transport, err := rest.TransportFor(config)
	if err != nil {
		return nil, fmt.Errorf("create an HTTP transport: %w", err)
	}
	c.config = &rest.Config{Host: config.Host, Transport: &countingTransport{next: transport, recorder: stats}, QPS: -1}
	return c, nil
}

func (c *apiConnection) dial(ctx context.Context, network, address string) (net.Conn, error) {
	if c.isClosed() {
		return nil, errDisconnected
	}
	var dialer net.Dialer
	conn, err := dialer.DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.done {
		conn.Close()
		return nil, errDisconnected
	}
	c.conns = append(c.conns, conn)
	return conn, nil
}

func (c *apiConnection) isClosed() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.done
}

// close aborts the requests in flight, and makes all later requests fail.
func (c *apiConnection) close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, conn := range c.conns {
		conn.Close()
	}
	c.conns = nil
	c.done = true
}
