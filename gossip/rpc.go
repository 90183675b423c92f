package gossip

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"time"

	"github.com/hashicorp/memberlist"
	"go.uber.org/zap"
)

// message is an RPC request or response. The sender's name is not authenticated, because all members share the keys.
type message struct {
	Version     int    `json:"version"`
	ID          uint64 `json:"id"` // a response echoes the request's ID
	From        string `json:"from"`
	Incarnation uint64 `json:"incarnation,omitempty"` // the sender's Metadata.Incarnation; set only in requests
	// To is the recipient's name. It detects an IP that was reassigned to another node.
	To      string `json:"to"`
	Method  string `json:"method,omitempty"` // empty in a response
	Payload string `json:"payload,omitempty"`
	Error   string `json:"error,omitempty"` // the handler's error; set only in responses
}

const (
	messageVersion = 1
	// maxMessageSize limits an encoded message, in bytes. It fits two node names and a short payload.
	maxMessageSize = 4 << 10
	// maxErrorSize truncates a handler's error, in bytes, to leave room for the rest of the response.
	maxErrorSize = maxMessageSize / 4
	// maxInflightRequests limits inbound requests whose response has not been sent. Each response needs a connection.
	// Excess requests are dropped, and their senders time out.
	maxInflightRequests = 8192
	// requestTimeout limits Call if its context has no earlier deadline.
	requestTimeout = 30 * time.Second
	// pingMethod is a built-in method that always succeeds.
	pingMethod = "ping"
)

// Errors returned by Call, in addition to network, context and handler errors.
var (
	ErrNotMember  = errors.New("not a live member")
	ErrNotRunning = errors.New("gossip is not running")
)

// Request is an inbound request.
type Request struct {
	From        string // sender's name, not authenticated
	Incarnation uint64 // sender's Metadata.Incarnation
	Payload     string
}

// Handler serves a request. It must not block, and must call respond exactly once, from any goroutine.
type Handler func(req Request, respond func(error))

// Handle registers the handler for a method. It must be called before Run, and panics on a duplicate method.
func (c *Cluster) Handle(method string, handler Handler) {
	if c.handlers[method] != nil || method == pingMethod {
		panic("gossip: duplicate handler for method " + method)
	}
	c.handlers[method] = handler
}

// Call sends a request to the named member and waits for the response, until ctx is done or for at most 30
// seconds. It returns nil if the handler succeeded. The request may have been executed even if Call returns an error.
func (c *Cluster) Call(ctx context.Context, to, method, payload string) error {
	member, ok := c.cache.getMember(to)
	if _, err := c.getMemberlist(); err != nil {
		return fmt.Errorf("request to %s: %w", to, err)
	}
	if !ok {
		return fmt.Errorf("request to %s: %w", to, ErrNotMember)
	}
	err := c.sendRequest(ctx, to, member.Address, method, payload)
	if err != nil {
		c.stats.failed.Add(1)
		return fmt.Errorf("request to %s: %w", to, err)
	}
	c.stats.sent.Add(1)
	return nil
}

// sendRequest sends a request to a member at the given address and waits for the response. A request to the local
// member is handled without using the network.
func (c *Cluster) sendRequest(ctx context.Context, to string, address netip.AddrPort, method, payload string) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	result := make(chan error, 1)
	c.mu.Lock()
	c.lastID++
	m := message{
		Version: messageVersion, ID: c.lastID, From: c.config.Name, Incarnation: c.meta.Incarnation, To: to,
		Method: method, Payload: payload,
	}
	c.pending[m.ID] = pendingRequest{to, result}
	c.mu.Unlock()
	defer func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.pending, m.ID)
	}()
	onSent := func(err error) {
		if err != nil {
			select {
			case result <- err:
			default: // a response has already arrived
			}
		}
	}
	if to == c.config.Name {
		c.handleRequest(m, func(err error) { result <- err })
	} else if !c.sendMessage(m, address, onSent) {
		return ErrNotRunning
	}
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return fmt.Errorf("no response: %w", ctx.Err())
	case <-c.quit:
		return ErrNotRunning
	}
}

// sendMessage sends m asynchronously and calls done with the result. If the cluster is not running, it returns false
// and does not call done.
func (c *Cluster) sendMessage(m message, address netip.AddrPort, done func(error)) bool {
	list, err := c.getMemberlist()
	if err != nil {
		return false
	}
	data, err := json.Marshal(m)
	if err == nil && len(data) > maxMessageSize {
		err = fmt.Errorf("message of %d bytes exceeds the limit of %d", len(data), maxMessageSize)
	}
	if err != nil {
		done(err)
		return true
	}
	return c.startWorker(func() {
		done(list.SendReliable(&memberlist.Node{Name: m.To, Addr: net.IP(address.Addr().AsSlice()),
			Port: address.Port()}, data))
	})
}

// handleMessage decodes and dispatches an inbound message. It does not block.
func (c *Cluster) handleMessage(data []byte) {
	var m message
	size := len(data)
	err := fmt.Errorf("message exceeds the limit of %d bytes", maxMessageSize)
	if size <= maxMessageSize {
		err = json.Unmarshal(data, &m)
	}
	version := m.Version
	if err != nil || version != messageVersion || m.From == "" {
		c.stats.invalid.Add(1)
		c.enqueueTask(func() {
			if c.problems.allowLog("invalid message", logInterval) {
				c.log.Warn("failed to decode gossip message", zap.Int("bytes", size), zap.Int("version", version),
					zap.Error(err))
			}
		})
		return
	}
	if m.Method == "" {
		c.handleResponse(m)
		return
	}
	select {
	case c.inflight <- struct{}{}:
	default: // maxInflightRequests reached
		c.stats.rejected.Add(1)
		return
	}
	c.handleRequest(m, func(err error) {
		response := message{Version: messageVersion, ID: m.ID, From: c.config.Name, To: m.From}
		if err != nil {
			text := err.Error()
			response.Error = text[:min(len(text), maxErrorSize)]
		}
		address, ok := c.cache.lastAddress(m.From) // an unknown sender gets no response
		if !ok || !c.sendMessage(response, address, func(error) { <-c.inflight }) {
			<-c.inflight
		}
	})
}

// handleRequest passes a request to its handler. It answers pings itself, and rejects requests for another member or an
// unknown method.
func (c *Cluster) handleRequest(m message, respond func(error)) {
	handler := c.handlers[m.Method]
	switch {
	case m.To != c.config.Name:
		c.stats.rejected.Add(1)
		respond(errors.New("address belongs to another member"))
	case m.Method == pingMethod:
		respond(nil)
	case handler == nil:
		c.stats.rejected.Add(1)
		respond(fmt.Errorf("unknown method %.50q", m.Method))
	default:
		c.stats.received.Add(1)
		handler(Request{m.From, m.Incarnation, m.Payload}, respond)
	}
}

// handleResponse completes the pending request that m belongs to, if any.
func (c *Cluster) handleResponse(m message) {
	c.mu.Lock()
	defer c.mu.Unlock()
	request, ok := c.pending[m.ID]
	if !ok || m.To != c.config.Name {
		return
	}
	// Only the recipient can report success. An error may also come from a member that now has the recipient's IP.
	if m.Error == "" && m.From != request.to {
		return
	}
	var err error
	if m.Error != "" {
		err = errors.New("remote error: " + m.Error)
	}
	select {
	case request.result <- err:
	default:
	}
}

const (
	// udpPingAttempts is the number of UDP probes that Ping sends before it falls back to TCP.
	udpPingAttempts = 2
	// pingTimeout limits the TCP fallback of Ping.
	pingTimeout = 2 * time.Second
)

// Ping reports whether the named agent responds. It tries UDP twice and then TCP, which takes up to 3 seconds. An agent
// that departed in the last 24 hours is probed at its last known address.
func (c *Cluster) Ping(ctx context.Context, name string) bool {
	list, err := c.getMemberlist()
	if err != nil {
		return false
	}
	if name == c.config.Name {
		return true
	}
	address, ok := c.cache.lastAddress(name)
	if !ok {
		return false
	}
	for range udpPingAttempts {
		if ctx.Err() != nil {
			return false
		}
		// memberlist ignores pings for another name, so a reused IP does not respond.
		if _, err := list.Ping(name, net.UDPAddrFromAddrPort(address)); err == nil {
			return true
		}
	}
	ctx, cancel := context.WithTimeout(ctx, pingTimeout)
	defer cancel()
	return c.sendRequest(ctx, name, address, pingMethod, "") == nil
}

// pendingRequest is an outbound request that awaits its response.
type pendingRequest struct {
	to     string
	result chan error // size 1
}
