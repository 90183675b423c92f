package hns

import (
	"context"
	"errors"
	"net/netip"
	"runtime"
	"time"

	"github.com/unstale/unstale/dataplane"
)

// Service abstracts the HNS API. Calls may block indefinitely and cannot be canceled.
type Service interface {
	// Endpoints lists the local attached endpoints. If id is set, it returns only that endpoint, if it exists.
	Endpoints(id string) ([]Endpoint, error)
	// Orphans lists the local endpoints that are not attached to a container.
	Orphans() ([]Endpoint, error)
	// Delete deletes an endpoint. A missing endpoint is not an error.
	Delete(id string) error
	// Replace overwrites all policies of an endpoint. It is used for removals because HNS reportedly fails to remove
	// individual policies.
	Replace(id string, policies []Policy) error
	// Add appends policies to an endpoint.
	Add(id string, policies []Policy) error
}

// Endpoint is the network interface of a container.
type Endpoint struct {
	ID       string
	IPs      []netip.Addr
	Policies []Policy
	// Properties is the full endpoint as JSON, for logging.
	Properties []byte
}

// Policy is an HNS endpoint policy. Settings holds raw JSON.
type Policy struct{ Type, Settings string }

// PolicyTypeACL is the Policy.Type of ACLs.
const PolicyTypeACL = "ACL"

const (
	// CallTimeout bounds the wait for an HNS call. It is shorter than the shutdown timeout, because shutdown does not
	// cancel a removal.
	CallTimeout = 20 * time.Second
	// ListTimeout bounds listing all attached endpoints, which takes one call per endpoint. It is generous because a list
	// cannot be resumed: with a short timeout, it might never complete on a large node.
	ListTimeout = 2 * time.Minute
)

// Client limits the tables that share it to one HNS call at a time. An overlapping call fails immediately.
type Client struct {
	Service
	inFlight chan struct{} // semaphore of size 1, held until the call returns, even after a timeout
}

// NewClient returns a Client that calls s.
func NewClient(s Service) *Client { return &Client{s, make(chan struct{}, 1)} }

// mutate wraps callHNS for calls that return only an error.
func (c *Client) mutate(ctx context.Context, op string, fn func(Service) error) error {
	_, err := callHNS(ctx, c, CallTimeout, op, func(s Service) (struct{}, error) { return struct{}{}, fn(s) })
	return err
}

// callHNS runs call and waits until it returns, timeout expires or ctx is canceled. Errors are of type
// *dataplane.TableError.
func callHNS[T any](ctx context.Context, c *Client, timeout time.Duration, op string,
	call func(Service) (T, error)) (T, error) {
	var result, zero T
	if c == nil {
		return zero, &dataplane.TableError{State: dataplane.StateNotInstalled,
			Message: "the Host Networking Service is not available on " + runtime.GOOS}
	}
	select {
	case c.inFlight <- struct{}{}:
	default:
		return zero, &dataplane.TableError{State: dataplane.StateUnavailable,
			Message: op + ": a previous Host Networking Service call is still pending; if this persists, run Restart-Service hns"}
	}
	var err error
	done := make(chan struct{})
	go func() {
		result, err = call(c.Service)
		<-c.inFlight
		close(done)
	}()
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	select {
	case <-done:
	case <-ctx.Done():
		return zero, &dataplane.TableError{State: dataplane.StateUnavailable,
			Message: op + ": timed out waiting for the Host Networking Service: " + ctx.Err().Error()}
	}
	var tableErr *dataplane.TableError
	switch {
	case err == nil:
		return result, nil
	case errors.As(err, &tableErr):
		return zero, &dataplane.TableError{State: tableErr.State, Message: op + ": " + tableErr.Message}
	}
	return zero, &dataplane.TableError{State: dataplane.StateUnavailable, Message: op + ": " + err.Error()}
}
