package agentfleet

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"

	"k8s.io/client-go/rest"
)

// A link is one agent's way to the API server, which can be cut. All its requests share one connection, as HTTP/2 has
// it.
type link struct {
	config *rest.Config

	mu    sync.Mutex
	conns map[net.Conn]struct{} // that were opened; guarded by mu; nil once cut
}

var errCut = errors.New("the agent is dead")

func newLink(api *rest.Config, stats *statsRecorder) (*link, error) {
	l := &link{conns: make(map[net.Conn]struct{})}
	api = rest.CopyConfig(api)
	api.Dial = l.dial
	transport, err := rest.TransportFor(api)
	if err != nil {
		return nil, fmt.Errorf("prepare an agent's connections: %w", err)
	}
	l.config = &rest.Config{Host: api.Host, Transport: &countingTransport{next: transport, recorder: stats}, QPS: -1}
	return l, nil
}

func (l *link) dial(ctx context.Context, network, address string) (net.Conn, error) {
	if l.isCut() {
		return nil, errCut
	}
	var dialer net.Dialer
	conn, err := dialer.DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.conns == nil {
		conn.Close()
		return nil, errCut
	}
	l.conns[conn] = struct{}{}
	return conn, nil
}

func (l *link) isCut() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.conns == nil
}

// cut ends all connections, with the requests that are under way, and lets no more be opened.
func (l *link) cut() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for conn := range l.conns {
		conn.Close()
	}
	l.conns = nil
}
