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

	lastRead       map[string][]Policy // policies from the last Read, by endpoint ID; lets Remove detect changes
	pendingRestore map[string][]Policy // policies that failed to restore, by endpoint ID
}

// ACLTargetName is the target name for ACLTable.
const ACLTargetName = "hns"

// Read calls visit for each network policy ACL on the endpoints that match the filter. Read first retries any restores
// that failed earlier. If a restore fails again, Read returns an error, so that the caller keeps retrying.
func (t *ACLTable) Read(ctx context.Context, filter *dataplane.IPFilter, visit func(dataplane.Entry)) error {
	var restoreErr error
	for id, policies := range t.pendingRestore {
		if err := t.restorePolicies(ctx, id, policies); err != nil {
			restoreErr = err
		}
	}

	if filter.Empty() {
		// The nil GUID matches no endpoint.
		_, err := t.getEndpoints(ctx, "probe the Host Networking Service", "00000000-0000-0000-0000-000000000000")
		return cmp.Or(err, restoreErr)
	}

	endpoints, err := callHNS(ctx, t.Client, ListTimeout, "list endpoints", func(s Service) ([]Endpoint, error) { return s.Endpoints("") })
	t.lastRead = map[string][]Policy{} // the previous Read is outdated even if this one failed
	if err != nil {
		return err
	}
	for _, endpoint := range endpoints {
		_, seen := t.lastRead[endpoint.ID] // an endpoint that changes state can be listed twice
		i := slices.IndexFunc(endpoint.IPs, filter.Has)
		if seen || i < 0 {
			continue
		}

		t.lastRead[endpoint.ID] = endpoint.Policies
		otherIPs := slices.Concat(endpoint.IPs[:i], endpoint.IPs[i+1:])
		var entries []dataplane.Entry
		var applied []string
		for _, policy := range endpoint.Policies {
			if entry, ok := t.parseEntry(policy); ok {
				entries, applied = append(entries, entry), append(applied, entry.Policy)
			}
		}
		for _, entry := range entries {
			entry.Table = endpoint.ID
			entry.IP = endpoint.IPs[i]
			entry.OtherIPs = otherIPs
			entry.AppliedPolicies = applied
			visit(entry)
		}
	}
	return restoreErr
}

// parseEntry converts a network policy ACL to an Entry. It returns false for any other policy, including the base ACLs
// that every pod needs, whose Ids lack the <namespace>-<name> suffix.
func (t *ACLTable) parseEntry(p Policy) (dataplane.Entry, bool) {
	if p.Type != PolicyTypeACL {
		return dataplane.Entry{}, false
	}
	var acl struct {
		ID                string `json:"Id"`
		Action, Direction any    // only displayed, so an unexpected type must not fail the parse
	}
	if err := json.Unmarshal([]byte(p.Settings), &acl); err != nil {
		return dataplane.Entry{}, false
	}

	policy, hasPrefix := strings.CutPrefix(acl.ID, t.Prefix)
	namespace, name, _ := strings.Cut(policy, "-")
	if !hasPrefix || namespace == "" || name == "" {
		return dataplane.Entry{}, false
	}
	return dataplane.Entry{
		Text:   fmt.Sprintf("%s %v %v", acl.ID, acl.Direction, acl.Action),
		Key:    []byte(acl.ID),
		Value:  []byte(p.Settings),
		Policy: policy,
	}, true
}

// forEachEndpoint calls fn for each endpoint in order of first appearance, with the indexes of its entries and the policies
// that they were parsed from.
func forEachEndpoint(entries []dataplane.Entry, fn func(id string, indexes []int, policies []Policy)) {
	indexesByID := dataplane.GroupByTable(entries)
	for first, e := range entries {
		indexes := indexesByID[e.Table]
		if indexes[0] != first {
			continue
		}
		policies := make([]Policy, len(indexes))
		for position, i := range indexes {
			policies[position] = Policy{Type: PolicyTypeACL, Settings: string(entries[i].Value)}
		}
		fn(e.Table, indexes, policies)
	}
}

// removalWindow is the time after which Remove defers the remaining entries. HNS calls can be slow, and by then the
// caller's check of IP ownership is outdated.
const removalWindow = time.Second

// Remove deletes ACLs and returns one outcome per entry. Replacing policies resets all connections of an endpoint, so
// each affected endpoint is updated only once. Endpoints that are not reached within removalWindow are left unchanged,
// and their entries are reported as Deferred.
func (t *ACLTable) Remove(ctx context.Context, entries []dataplane.Entry) []dataplane.Outcome {
	outcomes := make([]dataplane.Outcome, len(entries))
	start := time.Now()
	forEachEndpoint(entries, func(id string, indexes []int, policies []Policy) {
		if time.Since(start) > removalWindow {
			for _, i := range indexes {
				outcomes[i] = dataplane.Outcome{Result: dataplane.Deferred}
			}
			return
		}

		endpointOutcomes := t.removePolicies(ctx, id, policies)
		for position, i := range indexes {
			outcomes[i] = endpointOutcomes[position]
		}
	})
	return outcomes
}

// removePolicies removes policies from one endpoint, and returns one outcome per element of toDelete.
func (t *ACLTable) removePolicies(ctx context.Context, id string, toDelete []Policy) []dataplane.Outcome {
	current, exists, err := t.getPolicies(ctx, id)
	if err != nil {
		return dataplane.FailAll(len(toDelete), err)
	}

	// HNS has no conditional update. Skip an endpoint that changed since Read: the network plugin may still be adding
	// policies, which Replace would overwrite.
	outcomes := make([]dataplane.Outcome, len(toDelete))
	if !exists || !slices.Equal(current, t.lastRead[id]) {
		for i, policy := range toDelete {
			outcomes[i].Result = dataplane.NotFound
			if slices.Contains(current, policy) {
				outcomes[i].Result = dataplane.Conflict
			}
		}
		return outcomes
	}

	toKeep := subtractPolicies(current, toDelete)
	updateErr := t.Client.mutate(ctx, "remove stale policies from endpoint "+id, func(s Service) error {
		return s.Replace(id, toKeep)
	})
	after, exists, readErr := t.getPolicies(ctx, id)

	// A failed update may be partial. If the endpoint cannot be read either, any policy may be missing.
	missing := subtractPolicies(toKeep, after)
	endpointMayExist := exists || readErr != nil
	if updateErr != nil && endpointMayExist && len(missing) > 0 {
		updateErr = errors.Join(updateErr, t.restorePolicies(ctx, id, missing))
	}
	if readErr != nil {
		return dataplane.FailAll(len(toDelete), errors.Join(updateErr, readErr))
	}

	for i, policy := range toDelete {
		outcomes[i].Result = dataplane.Removed
		if slices.Contains(after, policy) {
			err := cmp.Or(updateErr, errors.New("ACL still exists after the Host Networking Service accepted its removal"))
			outcomes[i] = dataplane.Outcome{Result: dataplane.Failed, Err: err}
		}
	}
	return outcomes
}

// subtractPolicies returns a copy of policies without the excluded policies. Each element of exclude removes at most
// one occurrence.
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
	forEachEndpoint(entries, func(id string, _ []int, policies []Policy) {
		if err := t.restorePolicies(ctx, id, policies); err != nil {
			errs = append(errs, err)
		}
	})
	return errors.Join(errs...)
}

// restorePolicies adds the given policies, and those of earlier failed restores, if the endpoint exists and lacks them.
func (t *ACLTable) restorePolicies(ctx context.Context, id string, policies []Policy) error {
	wanted := subtractPolicies(t.pendingRestore[id], policies) // avoid adding a policy twice
	wanted = append(wanted, policies...)

	current, exists, err := t.getPolicies(ctx, id)
	if missing := subtractPolicies(wanted, current); exists && len(missing) > 0 {
		err = t.Client.mutate(ctx, "restore policies of endpoint "+id, func(s Service) error { return s.Add(id, missing) })
	}
	if err != nil {
		if t.pendingRestore == nil {
			t.pendingRestore = map[string][]Policy{}
		}
		t.pendingRestore[id] = wanted
		return err
	}
	delete(t.pendingRestore, id)
	return nil
}

func (t *ACLTable) getEndpoints(ctx context.Context, op, id string) ([]Endpoint, error) {
	return callHNS(ctx, t.Client, CallTimeout, op, func(s Service) ([]Endpoint, error) {
		return s.Endpoints(id)
	})
}

func (t *ACLTable) getPolicies(ctx context.Context, id string) (policies []Policy, exists bool, err error) {
	endpoints, err := t.getEndpoints(ctx, "read endpoint "+id, id)
	if err != nil || len(endpoints) == 0 {
		return nil, false, err
	}
	return endpoints[0].Policies, true, nil
}
