package hns

import (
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

// ACLTargetName is the target name for ACLTable.
const ACLTargetName = "hns"

// probeEndpointID is the nil GUID. It matches no endpoint and is used to check that HNS responds.
const probeEndpointID = "00000000-0000-0000-0000-000000000000"

// Read calls visit for each network policy ACL on the endpoints that match the filter. Read first retries any restores
// that failed earlier. If a restore fails again, Read returns an error, so that the caller keeps retrying.
func (t *ACLTable) Read(ctx context.Context, filter *dataplane.IPFilter, visit func(dataplane.Entry)) error {
	var restoreErr error
	for id, policies := range t.pendingRestore {
		if err := t.restorePolicies(ctx, id, policies); err != nil {
			restoreErr = err
		}
	}

	if err := t.listEntries(ctx, filter, visit); err != nil {
		return err
	}
	return restoreErr
}

// listEntries calls visit for each network policy ACL on the endpoints that match filter, and remembers the policies of
// these endpoints so that Remove can detect changes. With an empty filter, it only checks that HNS responds.
func (t *ACLTable) listEntries(ctx context.Context, filter *dataplane.IPFilter, visit func(dataplane.Entry)) error {
	if filter.Empty() {
		_, err := t.getEndpoints(ctx, "probe the Host Networking Service", probeEndpointID)
		return err
	}

	const anyID = ""
	listAll := func(s Service) ([]Endpoint, error) { return s.Endpoints(anyID) }
	endpoints, err := callHNS(ctx, t.Client, ListTimeout, "list endpoints", listAll)
	t.lastRead = map[string][]Policy{} // the previous Read is outdated even if this one failed
	if err != nil {
		return err
	}

	for i := range endpoints {
		endpoint := &endpoints[i]
		if _, seen := t.lastRead[endpoint.ID]; seen {
			continue // an endpoint that changes state can be listed twice
		}
		ip, otherIPs, ok := endpoint.matchIP(filter)
		if !ok {
			continue
		}

		t.lastRead[endpoint.ID] = endpoint.Policies
		for _, policy := range endpoint.Policies {
			if entry, ok := t.parseEntry(policy); ok {
				entry.Table = endpoint.ID
				entry.IP = ip
				entry.OtherIPs = otherIPs
				visit(entry)
			}
		}
	}
	return nil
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

// forEachEndpoint groups entries by endpoint, and calls fn with each endpoint's ID and the indexes of its entries.
// Endpoints are visited in order of first appearance.
func forEachEndpoint(entries []dataplane.Entry, fn func(id string, indexes []int)) {
	indexesByID := map[string][]int{}
	var ids []string
	for i, e := range entries {
		id := e.Table
		if _, seen := indexesByID[id]; !seen {
			ids = append(ids, id)
		}
		indexesByID[id] = append(indexesByID[id], i)
	}
	for _, id := range ids {
		fn(id, indexesByID[id])
	}
}

// policiesAt converts the entries at the given indexes back to the HNS policies that they were parsed from.
func policiesAt(entries []dataplane.Entry, indexes []int) []Policy {
	policies := make([]Policy, 0, len(indexes))
	for _, i := range indexes {
		policies = append(policies, Policy{Type: PolicyTypeACL, Settings: string(entries[i].Value)})
	}
	return policies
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
	forEachEndpoint(entries, func(id string, indexes []int) {
		if time.Since(start) > removalWindow {
			for _, i := range indexes {
				outcomes[i] = dataplane.Outcome{Result: dataplane.Deferred}
			}
			return
		}

		endpointOutcomes := t.removePolicies(ctx, id, policiesAt(entries, indexes))
		for position, i := range indexes {
			outcomes[i] = endpointOutcomes[position]
		}
	})
	return outcomes
}

// removePolicies removes policies from one endpoint, and returns one outcome per element of toDelete. It removes
// nothing if the endpoint was deleted or changed since Read. In that case, the outcome is Conflict for a policy that
// still exists, and NotFound for any other policy.
func (t *ACLTable) removePolicies(ctx context.Context, id string, toDelete []Policy) []dataplane.Outcome {
	current, exists, err := t.getPolicies(ctx, id)
	if err != nil {
		failed := dataplane.Outcome{Result: dataplane.Failed, Err: err}
		return slices.Repeat([]dataplane.Outcome{failed}, len(toDelete))
	}
	if exists && slices.Equal(current, t.lastRead[id]) {
		return t.replacePolicies(ctx, id, current, toDelete)
	}

	// HNS has no conditional update. Skip an endpoint that changed since Read: the network plugin may still be adding
	// policies, which Replace would overwrite.
	outcomes := make([]dataplane.Outcome, len(toDelete))
	for i, policy := range toDelete {
		if slices.Contains(current, policy) {
			outcomes[i] = dataplane.Outcome{Result: dataplane.Conflict}
		} else {
			outcomes[i] = dataplane.Outcome{Result: dataplane.NotFound}
		}
	}
	return outcomes
}

// replacePolicies removes the policies in toDelete from an endpoint, and returns one outcome per element of toDelete.
// current must list all policies of the endpoint, because the update replaces the whole list. replacePolicies reads the
// list back to verify the result. If a failed update has dropped other policies, replacePolicies restores them.
func (t *ACLTable) replacePolicies(ctx context.Context, id string, current, toDelete []Policy) []dataplane.Outcome {
	toKeep := subtractPolicies(current, toDelete)
	updateErr := t.Client.mutate(ctx, "remove stale policies from endpoint "+id, func(s Service) error {
		return s.Replace(id, toKeep)
	})
	after, exists, readErr := t.getPolicies(ctx, id)

	// A failed update may be partial. If the endpoint cannot be read either, any policy may be missing.
	missing := subtractPolicies(toKeep, after)
	mayExist := exists || readErr != nil
	if updateErr != nil && mayExist && len(missing) > 0 {
		restoreErr := t.restorePolicies(ctx, id, missing)
		updateErr = errors.Join(updateErr, restoreErr)
	}

	outcomes := make([]dataplane.Outcome, len(toDelete))
	for i, policy := range toDelete {
		switch {
		case readErr != nil:
			outcomes[i] = dataplane.Outcome{Result: dataplane.Failed, Err: errors.Join(updateErr, readErr)}
		case !slices.Contains(after, policy):
			outcomes[i] = dataplane.Outcome{Result: dataplane.Removed}
		case updateErr != nil:
			outcomes[i] = dataplane.Outcome{Result: dataplane.Failed, Err: updateErr}
		default:
			err := errors.New("ACL still exists after the Host Networking Service accepted its removal")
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
	forEachEndpoint(entries, func(id string, indexes []int) {
		if err := t.restorePolicies(ctx, id, policiesAt(entries, indexes)); err != nil {
			errs = append(errs, err)
		}
	})
	return errors.Join(errs...)
}

// restorePolicies ensures that an endpoint has the given policies. It also retries the endpoint's earlier failed
// restores. On failure, it records both groups of policies in pendingRestore, so that the next Read retries them.
func (t *ACLTable) restorePolicies(ctx context.Context, id string, policies []Policy) error {
	wanted := subtractPolicies(t.pendingRestore[id], policies) // avoid adding a policy twice
	wanted = append(wanted, policies...)

	if err := t.addMissingPolicies(ctx, id, wanted); err != nil {
		if t.pendingRestore == nil {
			t.pendingRestore = map[string][]Policy{}
		}
		t.pendingRestore[id] = wanted
		return err
	}
	delete(t.pendingRestore, id)
	return nil
}

// addMissingPolicies adds each wanted policy that the endpoint lacks. It does nothing if the endpoint was deleted.
func (t *ACLTable) addMissingPolicies(ctx context.Context, id string, wanted []Policy) error {
	current, exists, err := t.getPolicies(ctx, id)
	if err != nil {
		return err
	}
	missing := subtractPolicies(wanted, current)
	if !exists || len(missing) == 0 {
		return nil
	}
	return t.Client.mutate(ctx, "restore policies of endpoint "+id, func(s Service) error {
		return s.Add(id, missing)
	})
}

// getEndpoints returns a list with the endpoint that has the given ID, or an empty list. op describes the call in errors.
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
