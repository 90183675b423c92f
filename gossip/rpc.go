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

	"github.com/unstale/unstale/internal/deadline"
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
	// RequestTimeout limits Call if its context has no earlier deadline.
	RequestTimeout = 30 * time.Second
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

// Handle registers the handler for a method. It must be called before Run, and panics on a duplicate method. The ping
// method is built in, and counts as registered.
func (c *Cluster) Handle(method string, handler Handler) {
	if c.handlers[method] != nil || method == pingMethod {
		panic("gossip: duplicate handler for method " + method)
	}
	c.handlers[method] = handler
}

// Call sends a request to the named member and waits for the response, until ctx is done or for at most 30
// seconds. It returns nil if the handler succeeded. The request may have been executed even if Call returns an error.
func (c *Cluster) Call(ctx context.Context, to, method, payload string) error {
	member, isMember := c.cache.getMember(to)
	if _, err := c.getMemberlist(); err != nil {
		return fmt.Errorf("request to %s: %w", to, err)
	}
	if !isMember {
		return fmt.Errorf("request to %s: %w", to, ErrNotMember)
	}

	if err := c.sendRequest(ctx, to, member.Address, method, payload); err != nil {
		return fmt.Errorf("request to %s: %w", to, err)
	}
	return nil
}

// sendRequest returns the result of the recipient's handler. A request to the local member bypasses the network.
func (c *Cluster) sendRequest(ctx context.Context, to string, address netip.AddrPort, method, payload string) error {
	ctx, cancel := context.WithTimeout(ctx, deadline.Of(RequestTimeout))
	defer cancel()

	pending := pendingRequest{to: to, result: make(chan error, 1)}
	c.mu.Lock()
	c.lastID++
	request := message{
		Version:     messageVersion,
		ID:          c.lastID,
		From:        c.config.Name,
		Incarnation: c.meta.Incarnation,
		To:          to,
		Method:      method,
		Payload:     payload,
	}
	c.pending[request.ID] = pending
	c.mu.Unlock()
	defer func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.pending, request.ID)
	}()

	if to == c.config.Name {
		c.handleRequest(request, pending.complete)
	} else {
		c.sendMessage(request, address, func(err error) {
			if err != nil { // otherwise, handleResponse completes the request
				pending.complete(err)
			}
		})
	}

	select {
	case err := <-pending.result:
		return err
	case <-ctx.Done():
		return fmt.Errorf("no response: %w", ctx.Err())
	case <-c.quit:
		return ErrNotRunning
	}
}

// sendMessage sends m over TCP in the background, and calls done exactly once with the outcome.
func (c *Cluster) sendMessage(m message, address netip.AddrPort, done func(error)) {
	list, err := c.getMemberlist()
	if err != nil {
		done(err)
		return
	}
	data, err := json.Marshal(m)
	if len(data) > maxMessageSize {
		err = fmt.Errorf("message of %d bytes exceeds the limit of %d", len(data), maxMessageSize)
	}
	if err != nil {
		done(err)
		return
	}

	recipient := &memberlist.Node{Name: m.To, Addr: address.Addr().AsSlice(), Port: address.Port()}
	if !c.startWorker(func() { done(list.SendReliable(recipient, data)) }) {
		done(ErrNotRunning)
	}
}

// handleMessage dispatches an untrusted message. It does not block.
func (c *Cluster) handleMessage(data []byte) {
	var m message
	var err error
	size := len(data)
	if size > maxMessageSize {
		err = fmt.Errorf("message exceeds the limit of %d bytes", maxMessageSize)
	} else {
		err = json.Unmarshal(data, &m)
	}
	if err != nil || m.Version != messageVersion || m.From == "" {
		c.enqueueTask(func() {
			if c.problems.allowLog("invalid message") {
				c.log.Warn("failed to decode gossip message", zap.Int("bytes", size), zap.Int("version", m.Version), zap.Error(err))
			}
		})
		return
	}

	if m.Method == "" { // only requests have a method
		c.handleResponse(m)
		return
	}

	select {
	case c.inflight <- struct{}{}: // released by sendResponse
		c.handleRequest(m, func(handlerErr error) { c.sendResponse(m, handlerErr) })
	default: // the requester times out
	}
}

// sendResponse releases the request's slot of c.inflight once the response has been sent, or cannot be sent. The
// requester then times out.
func (c *Cluster) sendResponse(request message, handlerErr error) {
	response := message{Version: messageVersion, ID: request.ID, From: c.config.Name, To: request.From}
	if handlerErr != nil {
		response.Error = truncate(handlerErr.Error(), maxErrorSize)
	}

	address, known := c.cache.lastAddress(request.From)
	if !known {
		<-c.inflight
		return
	}
	c.sendMessage(response, address, func(error) { <-c.inflight })
}

func (c *Cluster) handleRequest(m message, respond func(error)) {
	handler := c.handlers[m.Method]
	switch {
	case m.To != c.config.Name:
		respond(errors.New("address belongs to another member"))
	case m.Method == pingMethod:
		respond(nil)
	case handler == nil:
		respond(fmt.Errorf("unknown method %.50q", m.Method))
	default:
		handler(Request{From: m.From, Incarnation: m.Incarnation, Payload: m.Payload}, respond)
	}
}

func (c *Cluster) handleResponse(response message) {
	c.mu.Lock()
	defer c.mu.Unlock()
	request, ok := c.pending[response.ID]
	if !ok || response.To != c.config.Name {
		return
	}

	// Accept success only from the request's recipient. Accept an error from any member, because another member may
	// have taken over the recipient's IP.
	switch {
	case response.Error != "":
		request.complete(errors.New("remote error: " + response.Error))
	case response.From == request.to:
		request.complete(nil)
	}
}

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

	for range 2 {
		if ctx.Err() != nil {
			return false
		}
		// memberlist ignores pings for another name, so a reused IP does not respond.
		if _, err := list.Ping(name, net.UDPAddrFromAddrPort(address)); err == nil {
			return true
		}
	}

	// UDP may be blocked, so fall back to a request over TCP.
	ctx, cancel := context.WithTimeout(ctx, deadline.Of(tcpTimeout))
	defer cancel()
	return c.sendRequest(ctx, name, address, pingMethod, "") == nil
}

// pendingRequest is an outbound request that awaits its response.
type pendingRequest struct {
	to     string     // the recipient's name
	result chan error // size 1
}

// complete keeps the first result, and never blocks.
func (r pendingRequest) complete(err error) {
	select {
	case r.result <- err:
	default:
	}
}
