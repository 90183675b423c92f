package agentfleet

import (
	"context"
	"fmt"
	"net"
	"sync"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/client-go/rest"
)

// errDisconnected is a denial, because a stopping agent would wait for the end of an outage.
var errDisconnected = apierrors.NewUnauthorized("the agent was disconnected")

// apiConnection gives one agent its own HTTP transport to the API server, so that it can be disconnected on its own.
type apiConnection struct {
	config *rest.Config // for the agent's clients

	mu     sync.Mutex
	conns  []net.Conn // every connection that was dialed
	closed bool       // set by close
}

// newAPIConnection returns a connection to the API server in baseConfig. Build clients from the connection's config
// field. These clients have no client-side rate limit, and report their requests to the stats recorder.
func newAPIConnection(baseConfig *rest.Config, stats *statsRecorder) (*apiConnection, error) {
	c := &apiConnection{}
	transportConfig := rest.CopyConfig(baseConfig)
	transportConfig.Dial = c.dial
	transport, err := rest.TransportFor(transportConfig)
	if err != nil {
		return nil, fmt.Errorf("create an HTTP transport: %w", err)
	}

	// The transport already has the TLS settings and credentials.
	c.config = &rest.Config{
		Host:      baseConfig.Host,
		Transport: &countingTransport{next: transport, recorder: stats},
		QPS:       -1,
	}
	return c, nil
}

// dial opens a network connection and tracks it, so that close can abort it. After close, it returns errDisconnected.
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
	if c.closed { // closed during the dial
		conn.Close()
		return nil, errDisconnected
	}
	c.conns = append(c.conns, conn)
	return conn, nil
}

func (c *apiConnection) isClosed() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.closed
}

// close aborts the requests in flight, and makes all later requests fail.
func (c *apiConnection) close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, conn := range c.conns {
		conn.Close()
	}
	c.conns = nil
	c.closed = true
}
