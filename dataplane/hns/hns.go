// Package hns implements dataplane.Table for the Windows Host Networking Service (HNS). ACLTable covers network policy
// ACLs on pod endpoints, and OrphanTable covers endpoints without a container.
package hns

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/unstale/unstale/dataplane"
)

// ACLTable exposes the access control lists (ACLs) that implement network policies on pod endpoints. HNS can only
// replace the full policy list of an endpoint, so unrelated policies are written back unchanged. An ACLTable is not
// safe for concurrent use.
type ACLTable struct {
	// Prefix selects ACLs with an Id of the form <Prefix><namespace>-<name>.
	Prefix string

	Client         *Client             // nil on platforms without HNS
	lastRead       map[string][]Policy // policies from the last Read, by endpoint ID
	pendingRestore map[string][]Policy // policies that failed to restore, by endpoint ID
}

// NewACLTable returns an ACLTable that uses DefaultClient.
func NewACLTable(prefix string) *ACLTable { return &ACLTable{Prefix: prefix, Client: DefaultClient} }

// ACLTargetName is the target name for ACLTable.
const ACLTargetName = "hns"

// Service abstracts the HNS API. Calls may block indefinitely and cannot be canceled.
type Service interface {
	// Endpoints lists the local attached endpoints. If id is set, it returns only that endpoint, if it exists.
	Endpoints(id string) ([]Endpoint, error)
	// Orphans lists the local endpoints that are not attached to a container.
	Orphans() ([]Endpoint, error)
	// Delete deletes an endpoint. A missing endpoint is not an error.
	Delete(id string) error
	// Replace overwrites all policies of an endpoint. Removing individual policies is reported not to work.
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

// probeEndpointID is the nil GUID. It matches no endpoint and is used to check that HNS responds.
const probeEndpointID = "00000000-0000-0000-0000-000000000000"

// Read retries pending restores, then calls visit for each network policy ACL on the endpoints that match filter. It
// returns an error while a restore is pending, so that the caller retries.
func (h *ACLTable) Read(ctx context.Context, filter *dataplane.IPFilter, visit func(dataplane.Entry)) error {
	var restoreErr error
	for id, policies := range h.pendingRestore {
		restoreErr = cmp.Or(h.restorePolicies(ctx, id, policies), restoreErr)
	}
	return cmp.Or(h.listEntries(ctx, filter, visit), restoreErr)
}

func (h *ACLTable) listEntries(ctx context.Context, filter *dataplane.IPFilter, visit func(dataplane.Entry)) error {
	if filter.Empty() {
		_, err := h.getEndpoints(ctx, "probe the Host Networking Service", probeEndpointID)
		return err
	}
	endpoints, err := callHNS(ctx, h.Client, ListTimeout, "list endpoints",
		func(s Service) ([]Endpoint, error) { return s.Endpoints("") })
	h.lastRead = map[string][]Policy{}
	for n := range endpoints {
		e := &endpoints[n]
		i := slices.IndexFunc(e.IPs, filter.Has)
		if _, seen := h.lastRead[e.ID]; i < 0 || seen { // an endpoint that changes state can be listed twice
			continue
		}
		address, otherIPs := e.IPs[i], slices.Delete(slices.Clone(e.IPs), i, i+1)
		h.lastRead[e.ID] = e.Policies
		for _, p := range e.Policies {
			if entry, ok := h.parseEntry(p); ok {
				entry.Table, entry.IP, entry.OtherIPs = e.ID, address, otherIPs
				visit(entry)
			}
		}
	}
	return err
}

// parseEntry converts a network policy ACL to an Entry. It returns false for any other policy, including the base ACLs
// that every pod needs, whose Ids lack the <namespace>-<name> suffix.
func (h *ACLTable) parseEntry(p Policy) (dataplane.Entry, bool) {
	var acl struct {
		ID                string `json:"Id"`
		Action, Direction any
	}
	if p.Type != PolicyTypeACL || json.Unmarshal([]byte(p.Settings), &acl) != nil {
		return dataplane.Entry{}, false
	}
	policy, hasPrefix := strings.CutPrefix(acl.ID, h.Prefix)
	namespace, name, _ := strings.Cut(policy, "-")
	if !hasPrefix || namespace == "" || name == "" {
		return dataplane.Entry{}, false
	}
	return dataplane.Entry{
		Text: fmt.Sprintf("%s %v %v", acl.ID, acl.Direction, acl.Action), Key: []byte(acl.ID),
		Value: []byte(p.Settings), Policy: policy,
	}, true
}

// forEachEndpoint groups entries by endpoint and calls fn with the indexes of each group.
func forEachEndpoint(entries []dataplane.Entry, fn func(id string, indexes []int)) {
	indexes := map[string][]int{}
	var ids []string
	for i, e := range entries {
		if indexes[e.Table] == nil {
			ids = append(ids, e.Table)
		}
		indexes[e.Table] = append(indexes[e.Table], i)
	}
	for _, id := range ids {
		fn(id, indexes[id])
	}
}

// removalWindow limits how long Remove keeps starting on further endpoints. After that the caller's IP ownership check
// is outdated, and the remaining entries are deferred.
const removalWindow = time.Second

// Remove deletes ACLs and returns one outcome per entry. Replacing policies resets all connections of an endpoint, so
// each affected endpoint is updated only once.
func (h *ACLTable) Remove(ctx context.Context, entries []dataplane.Entry) []dataplane.Outcome {
	outcomes := make([]dataplane.Outcome, len(entries))
	start := time.Now()
	forEachEndpoint(entries, func(id string, indexes []int) {
		if time.Since(start) > removalWindow {
			for _, n := range indexes {
				outcomes[n] = dataplane.Outcome{Result: dataplane.Deferred}
			}
			return
		}
		toDelete := make([]Policy, len(indexes))
		for i, n := range indexes {
			toDelete[i] = Policy{PolicyTypeACL, string(entries[n].Value)}
		}
		for i, outcome := range h.removePolicies(ctx, id, toDelete) {
			outcomes[indexes[i]] = outcome
		}
	})
	return outcomes
}

func (h *ACLTable) removePolicies(ctx context.Context, id string, toDelete []Policy) []dataplane.Outcome {
	outcomes := make([]dataplane.Outcome, len(toDelete))
	current, exists, err := h.getPolicies(ctx, id)
	// HNS has no conditional update. Skip an endpoint that changed since Read: the network plugin may still be adding
	// policies, which Replace would overwrite.
	if err != nil || !exists || !slices.Equal(current, h.lastRead[id]) {
		for i, p := range toDelete {
			switch {
			case err != nil:
				outcomes[i] = dataplane.Outcome{Result: dataplane.Failed, Err: err}
			case slices.Contains(current, p):
				outcomes[i] = dataplane.Outcome{Result: dataplane.Conflict}
			default:
				outcomes[i] = dataplane.Outcome{Result: dataplane.NotFound}
			}
		}
		return outcomes
	}
	toKeep := subtractPolicies(current, toDelete)
	callErr := h.Client.mutate(ctx, "remove stale policies from endpoint "+id, func(s Service) error {
		return s.Replace(id, toKeep)
	})
	after, exists, err := h.getPolicies(ctx, id)
	// A failed update may be partial. If the endpoint cannot be read either, any policy may be missing.
	if missing := subtractPolicies(toKeep, after); callErr != nil && (exists || err != nil) && len(missing) > 0 {
		callErr = errors.Join(callErr, h.restorePolicies(ctx, id, missing))
	}
	for i, p := range toDelete {
		switch {
		case err != nil:
			outcomes[i] = dataplane.Outcome{Result: dataplane.Failed, Err: errors.Join(callErr, err)}
		case !slices.Contains(after, p):
			outcomes[i] = dataplane.Outcome{Result: dataplane.Removed}
		case callErr != nil:
			outcomes[i] = dataplane.Outcome{Result: dataplane.Failed, Err: callErr}
		default:
			outcomes[i] = dataplane.Outcome{Result: dataplane.Failed,
				Err: errors.New("ACL still exists after the Host Networking Service accepted its removal")}
		}
	}
	return outcomes
}

// subtractPolicies returns a copy of policies with one occurrence of each element of exclude removed.
func subtractPolicies(policies, exclude []Policy) []Policy {
	toKeep := slices.Clone(policies)
	for _, p := range exclude {
		if i := slices.Index(toKeep, p); i >= 0 {
			toKeep = slices.Delete(toKeep, i, i+1)
		}
	}
	return toKeep
}

// Restore re-adds ACLs that are missing from their endpoints. Failed restores are retried by the next Read.
func (h *ACLTable) Restore(ctx context.Context, entries []dataplane.Entry) error {
	var errs []error
	forEachEndpoint(entries, func(id string, indexes []int) {
		var toRestore []Policy
		for _, n := range indexes {
			toRestore = append(toRestore, Policy{PolicyTypeACL, string(entries[n].Value)})
		}
		errs = append(errs, h.restorePolicies(ctx, id, toRestore))
	})
	return errors.Join(errs...)
}

// restorePolicies adds the given and pending policies that the endpoint is missing. On failure, all of them are
// recorded in pendingRestore.
func (h *ACLTable) restorePolicies(ctx context.Context, id string, policies []Policy) error {
	policies = append(subtractPolicies(h.pendingRestore[id], policies), policies...)
	current, exists, err := h.getPolicies(ctx, id)
	if missing := subtractPolicies(policies, current); err == nil && exists && len(missing) > 0 {
		err = h.Client.mutate(ctx, "restore endpoint "+id+" policies", func(s Service) error {
			return s.Add(id, missing)
		})
	}
	if err == nil {
		delete(h.pendingRestore, id)
		return nil
	}
	if h.pendingRestore == nil {
		h.pendingRestore = map[string][]Policy{}
	}
	h.pendingRestore[id] = policies
	return err
}

func (h *ACLTable) getEndpoints(ctx context.Context, op, id string) ([]Endpoint, error) {
	return callHNS(ctx, h.Client, CallTimeout, op, func(s Service) ([]Endpoint, error) {
		return s.Endpoints(id)
	})
}

// getPolicies returns the policies of an endpoint and whether the endpoint exists.
func (h *ACLTable) getPolicies(ctx context.Context, id string) (policies []Policy, exists bool, err error) {
	endpoints, err := h.getEndpoints(ctx, "read endpoint "+id, id)
	if err != nil || len(endpoints) == 0 {
		return nil, false, err
	}
	return endpoints[0].Policies, true, nil
}

const (
	// CallTimeout bounds the wait for an HNS call. It is shorter than the shutdown timeout, because shutdown does not
	// cancel a removal.
	CallTimeout = 20 * time.Second
	// ListTimeout bounds listing all attached endpoints, which takes additional calls per endpoint. A list that times
	// out restarts from scratch, so with a short timeout it might never complete.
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
