package hns

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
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
	// Client is nil on platforms without HNS.
	Client *Client

	lastRead       map[string][]Policy // policies from the last Read, by endpoint ID
	pendingRestore map[string][]Policy // policies that failed to restore, by endpoint ID
}

// NewACLTable returns an ACLTable that uses DefaultClient.
func NewACLTable(prefix string) *ACLTable { return &ACLTable{Prefix: prefix, Client: DefaultClient} }

// ACLTargetName is the target name for ACLTable.
const ACLTargetName = "hns"

// probeEndpointID is the nil GUID. It matches no endpoint and is used to check that HNS responds.
const probeEndpointID = "00000000-0000-0000-0000-000000000000"

// Read retries pending restores, then calls visit for each network policy ACL on the endpoints that match filter. It
// returns an error while a restore is pending, so that the caller retries.
func (t *ACLTable) Read(ctx context.Context, filter *dataplane.IPFilter, visit func(dataplane.Entry)) error {
	var restoreErr error
	for id, policies := range t.pendingRestore {
		restoreErr = cmp.Or(t.restorePolicies(ctx, id, policies), restoreErr)
	}
	return cmp.Or(t.listEntries(ctx, filter, visit), restoreErr)
}

// listEntries implements Read, and remembers each endpoint's policies so that Remove can detect changes.
func (t *ACLTable) listEntries(ctx context.Context, filter *dataplane.IPFilter, visit func(dataplane.Entry)) error {
	if filter.Empty() {
		_, err := t.getEndpoints(ctx, "probe the Host Networking Service", probeEndpointID)
		return err
	}
	endpoints, err := callHNS(ctx, t.Client, ListTimeout, "list endpoints",
		func(s Service) ([]Endpoint, error) { return s.Endpoints("") })
	t.lastRead = map[string][]Policy{}
	for n := range endpoints {
		e := &endpoints[n]
		i := slices.IndexFunc(e.IPs, filter.Has)
		_, seen := t.lastRead[e.ID] // an endpoint that changes state can be listed twice
		if i < 0 || seen {
			continue
		}
		ip := e.IPs[i]
		otherIPs := slices.Delete(slices.Clone(e.IPs), i, i+1)
		t.lastRead[e.ID] = e.Policies
		for _, p := range e.Policies {
			if entry, ok := t.parseEntry(p); ok {
				entry.Table = e.ID
				entry.IP = ip
				entry.OtherIPs = otherIPs
				visit(entry)
			}
		}
	}
	return err
}

// parseEntry converts a network policy ACL to an Entry. It returns false for any other policy, including the base ACLs
// that every pod needs, whose Ids lack the <namespace>-<name> suffix.
func (t *ACLTable) parseEntry(p Policy) (dataplane.Entry, bool) {
	var acl struct {
		ID                string `json:"Id"`
		Action, Direction any
	}
	if p.Type != PolicyTypeACL || json.Unmarshal([]byte(p.Settings), &acl) != nil {
		return dataplane.Entry{}, false
	}
	policy, hasPrefix := strings.CutPrefix(acl.ID, t.Prefix)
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

// removalWindow is the time after which Remove defers the remaining entries. HNS calls can be slow, and by then the
// caller's check of IP ownership is outdated.
const removalWindow = time.Second

// Remove deletes ACLs and returns one outcome per entry. Replacing policies resets all connections of an endpoint, so
// each affected endpoint is updated only once.
func (t *ACLTable) Remove(ctx context.Context, entries []dataplane.Entry) []dataplane.Outcome {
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
		for i, outcome := range t.removePolicies(ctx, id, toDelete) {
			outcomes[indexes[i]] = outcome
		}
	})
	return outcomes
}

// removePolicies removes policies from one endpoint and reads it back to verify the result. It returns one outcome per
// element of toDelete.
func (t *ACLTable) removePolicies(ctx context.Context, id string, toDelete []Policy) []dataplane.Outcome {
	outcomes := make([]dataplane.Outcome, len(toDelete))
	current, exists, err := t.getPolicies(ctx, id)
	// HNS has no conditional update. Skip an endpoint that changed since Read: the network plugin may still be adding
	// policies, which Replace would overwrite.
	if err != nil || !exists || !slices.Equal(current, t.lastRead[id]) {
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
	callErr := t.Client.mutate(ctx, "remove stale policies from endpoint "+id, func(s Service) error {
		return s.Replace(id, toKeep)
	})
	after, exists, err := t.getPolicies(ctx, id)
	// A failed update may be partial. If the endpoint cannot be read either, any policy may be missing.
	missing := subtractPolicies(toKeep, after)
	mayExist := exists || err != nil
	if callErr != nil && mayExist && len(missing) > 0 {
		callErr = errors.Join(callErr, t.restorePolicies(ctx, id, missing))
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
func (t *ACLTable) Restore(ctx context.Context, entries []dataplane.Entry) error {
	var errs []error
	forEachEndpoint(entries, func(id string, indexes []int) {
		var toRestore []Policy
		for _, n := range indexes {
			toRestore = append(toRestore, Policy{PolicyTypeACL, string(entries[n].Value)})
		}
		errs = append(errs, t.restorePolicies(ctx, id, toRestore))
	})
	return errors.Join(errs...)
}

// restorePolicies adds the given and pending policies that the endpoint is missing. On failure, all of them are
// recorded in pendingRestore.
func (t *ACLTable) restorePolicies(ctx context.Context, id string, policies []Policy) error {
	policies = append(subtractPolicies(t.pendingRestore[id], policies), policies...)
	current, exists, err := t.getPolicies(ctx, id)
	missing := subtractPolicies(policies, current)
	if err == nil && exists && len(missing) > 0 {
		err = t.Client.mutate(ctx, "restore policies of endpoint "+id, func(s Service) error {
			return s.Add(id, missing)
		})
	}
	if err == nil {
		delete(t.pendingRestore, id)
		return nil
	}
	if t.pendingRestore == nil {
		t.pendingRestore = map[string][]Policy{}
	}
	t.pendingRestore[id] = policies
	return err
}

func (t *ACLTable) getEndpoints(ctx context.Context, op, id string) ([]Endpoint, error) {
	return callHNS(ctx, t.Client, CallTimeout, op, func(s Service) ([]Endpoint, error) {
		return s.Endpoints(id)
	})
}

// getPolicies returns the policies of an endpoint and whether the endpoint exists.
func (t *ACLTable) getPolicies(ctx context.Context, id string) (policies []Policy, exists bool, err error) {
	endpoints, err := t.getEndpoints(ctx, "read endpoint "+id, id)
	if err != nil || len(endpoints) == 0 {
		return nil, false, err
	}
	return endpoints[0].Policies, true, nil
}
