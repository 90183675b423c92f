package hns

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"runtime"
	"time"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/dataplane"
)

// Service abstracts the HNS API. Calls may block indefinitely and cannot be canceled.
type Service interface {
	// Endpoints lists the local attached endpoints. If id is set, it returns only that endpoint, if it exists.
	Endpoints(id string) ([]Endpoint, error)
	// Replace overwrites all policies of an endpoint. It is used for removals because HNS reportedly fails to remove
	// individual policies.
	Replace(id string, policies []Policy) error
	// Add appends policies to an endpoint.
	Add(id string, policies []Policy) error
	// Network returns the network with the given name, or a zero Network if there is none.
	Network(name string) (Network, error)
	// UpdateNetwork overwrites the network's policy that has the same Id, and leaves its other policies unchanged.
	UpdateNetwork(id string, policy Policy) error
}

// Network is an HNS network.
type Network struct {
	ID       string
	Policies []Policy
}

// Endpoint is the network interface of a container.
type Endpoint struct {
	ID       string
	IPs      []netip.Addr
	Policies []Policy
}

// Policy is a policy of an endpoint or a network. Settings holds raw JSON.
type Policy struct{ Type, Settings string }

// Values of Policy.Type.
const (
	PolicyTypeACL = "ACL"
	PolicyTypeSet = "SetPolicy"
)

const (
	// CallTimeout bounds the wait for an HNS call. It is shorter than the shutdown timeout, because shutdown does not
	// cancel a removal.
	CallTimeout = 20 * time.Second
	// ListTimeout bounds listing all attached endpoints, which takes one call per endpoint. It is generous because a list
	// cannot be resumed: with a short timeout, it might never complete on a large node.
	ListTimeout = 2 * time.Minute
)

// Client limits its users to one HNS call at a time. An overlapping call fails immediately.
type Client struct {
	Service
	inFlight chan struct{} // semaphore of size 1, held until the call returns, even after a timeout
}

// NewClient returns a Client that calls s.
func NewClient(s Service) *Client {
	return &Client{Service: s, inFlight: make(chan struct{}, 1)}
}

func (c *Client) mutate(ctx context.Context, op string, fn func(Service) error) error {
	_, err := callHNS(ctx, c, CallTimeout, op, func(s Service) (struct{}, error) { return struct{}{}, fn(s) })
	return err
}

// callHNS waits for a call until the timeout expires or ctx is canceled. An HNS call cannot be canceled, so an abandoned
// call keeps running, and further calls fail until it returns. c is nil on platforms without HNS.
func callHNS[T any](ctx context.Context, c *Client, timeout time.Duration, op string,
	call func(Service) (T, error)) (T, error) {
	var zero T
	if c == nil {
		return zero, dataplane.Errorf(v1alpha1.NotInstalled, "the Host Networking Service is not available on %s", runtime.GOOS)
	}
	select {
	case c.inFlight <- struct{}{}: // released by the goroutine below when the call returns
	default:
		err := errors.New("a previous Host Networking Service call is still pending; if this persists, run Restart-Service hns")
		return zero, newTableError(op, err)
	}

	type response struct {
		value T
		err   error
	}
	done := make(chan response, 1) // buffered, so that the goroutine can exit after a timeout
	go func() {
		value, err := call(c.Service)
		<-c.inFlight
		done <- response{value: value, err: err}
	}()

	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	select {
	case r := <-done:
		if r.err != nil {
			return zero, newTableError(op, r.err)
		}
		return r.value, nil
	case <-ctx.Done():
		return zero, newTableError(op, fmt.Errorf("timed out waiting for the Host Networking Service: %w", ctx.Err()))
	}
}

func newTableError(op string, err error) *dataplane.TableError {
	if tableErr, ok := errors.AsType[*dataplane.TableError](err); ok {
		return dataplane.Errorf(tableErr.State, "%s: %s", op, tableErr.Message)
	}
	return dataplane.Errorf(v1alpha1.Unavailable, "%s: %v", op, err)
}
