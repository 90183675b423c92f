package hns

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/dataplane"
)

// SetTargetName is the target name for SetTable.
const SetTargetName = "hns-sets"

// SetTable exposes the SetPolicies in which Azure Network Policy Manager (NPM) keeps the IPs of pods. They are its ipsets on
// Windows, and Entry.Table is the name that the ipset has on Linux. The format follows ipsetmanager_windows.go in
// Azure/azure-container-networking at commit cbd7560c.
//
// HNS can only replace a whole set, and has no conditional write. If NPM changes a set between a SetTable's last read and its
// write, that change is lost until NPM writes the set again.
//
// A SetTable has no state, but its Client rejects overlapping calls.
type SetTable struct {
	// Client is nil on platforms without HNS.
	Client *Client
}

// npmNetworks are the names of the HNS networks that NPM supports.
var npmNetworks = []string{"azure", "Calico"}

// podSet is a SetPolicy that holds the pods of a namespace or a label.
type podSet struct {
	network  string                     // ID
	members  []string                   // Values, split at its commas
	settings map[string]json.RawMessage // all fields, including those that this package does not know
}

// parsePodSet returns a pod set and its Id. It returns false for any other policy: those of other writers, nested sets, and
// the CIDR sets, whose members come from a NetworkPolicy even if they are single IPs.
func parsePodSet(p Policy) (id string, set podSet, ok bool) {
	var fields struct {
		ID                       string `json:"Id"`
		Name, PolicyType, Values string
	}
	if p.Type != PolicyTypeSet || json.Unmarshal([]byte(p.Settings), &fields) != nil || json.Unmarshal([]byte(p.Settings), &set.settings) != nil {
		return "", set, false
	}
	if fields.Values != "" {
		set.members = strings.Split(fields.Values, ",")
	}
	holdsPods := strings.HasPrefix(fields.Name, "ns-") || strings.HasPrefix(fields.Name, "podlabel-")
	return fields.ID, set, strings.HasPrefix(fields.ID, "azure-npm-") && fields.PolicyType == "IPSET" && holdsPods
}

// readSets returns the pod sets of the first network that has any, by Id.
func (t *SetTable) readSets(ctx context.Context) (map[string]podSet, error) {
	sets := map[string]podSet{}
	for _, name := range npmNetworks {
		network, err := callHNS(ctx, t.Client, CallTimeout, "read network "+name, func(s Service) (Network, error) { return s.Network(name) })
		if err != nil {
			return nil, err
		}
		for _, policy := range network.Policies {
			if id, set, ok := parsePodSet(policy); ok {
				set.network = network.ID
				sets[id] = set
			}
		}
		if len(sets) > 0 {
			break
		}
	}
	return sets, nil
}

// Read calls visit for each member of a pod set that is a single IP and matches the filter. It returns NotInstalled if
// there is no pod set.
func (t *SetTable) Read(ctx context.Context, filter *dataplane.IPFilter, visit func(dataplane.Entry)) error {
	sets, err := t.readSets(ctx)
	if err != nil {
		return err
	}
	if len(sets) == 0 {
		return dataplane.Errorf(v1alpha1.NotInstalled,
			"no HNS network named %s has a SetPolicy of pod IPs; Azure NPM may not be running on this node", strings.Join(npmNetworks, " or "))
	}
	var entries []dataplane.Entry
	for _, id := range slices.Sorted(maps.Keys(sets)) {
		for _, member := range sets[id].members {
			if ip, err := netip.ParseAddr(member); err == nil && ip.Is4() && filter.Has(ip) { // NPM ignores IPv6
				entries = append(entries, dataplane.Entry{Table: id, IP: ip, Text: member, Key: []byte(member)})
			}
		}
	}
	if len(entries) == 0 {
		return nil
	}

	// Windows has no host route per pod, so only an endpoint shows a sandbox that the pod's status does not.
	endpoints, err := callHNS(ctx, t.Client, ListTimeout, "list endpoints", func(s Service) ([]Endpoint, error) { return s.Endpoints("") })
	if err != nil {
		return err
	}
	attached := map[netip.Addr]string{}
	for _, endpoint := range endpoints {
		for _, ip := range endpoint.IPs {
			attached[ip] = endpoint.ID
		}
	}
	for _, e := range entries {
		e.Endpoint = attached[e.IP]
		visit(e)
	}
	return nil
}

// Lookup reports, in order, whether each entry is in its set. It reads all sets at once, and cannot tell that NPM has
// deleted a set and created it again.
func (t *SetTable) Lookup(ctx context.Context, entries []dataplane.Entry) ([]dataplane.Presence, error) {
	if len(entries) == 0 {
		return nil, nil
	}
	sets, err := t.readSets(ctx)
	if err != nil {
		return nil, err
	}
	presence := make([]dataplane.Presence, len(entries))
	for i, e := range entries {
		switch set, exists := sets[e.Table]; {
		case !exists:
			presence[i] = dataplane.TableDeleted
		case slices.Contains(set.members, e.Text):
			presence[i] = dataplane.Present
		default:
			presence[i] = dataplane.Absent
		}
	}
	return presence, nil
}

// Remove deletes members with one write per set, and returns one outcome per entry. The entries of sets that are not reached
// within removalWindow are Deferred.
func (t *SetTable) Remove(ctx context.Context, entries []dataplane.Entry) []dataplane.Outcome {
	outcomes := slices.Repeat([]dataplane.Outcome{{Result: dataplane.Deferred}}, len(entries))
	start := time.Now()
	for id, indexes := range dataplane.GroupByTable(entries) {
		var members []string
		for _, i := range indexes {
			members = append(members, entries[i].Text)
		}
		changed, err := t.setMembership(ctx, id, members, false)
		for _, i := range indexes {
			switch {
			case err != nil:
				outcomes[i] = dataplane.Outcome{Result: dataplane.Failed, Err: err}
			case slices.Contains(changed, entries[i].Text):
				outcomes[i].Result = dataplane.Removed
			default:
				outcomes[i].Result = dataplane.NotFound
			}
		}
		if time.Since(start) > removalWindow {
			break
		}
	}
	return outcomes
}

// Restore adds the members that their sets lack. It never creates a set.
func (t *SetTable) Restore(ctx context.Context, entries []dataplane.Entry) error {
	var errs []error
	for _, e := range entries {
		_, err := t.setMembership(ctx, e.Table, []string{e.Text}, true)
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// setMembership adds members to a set if present is true, and otherwise removes them. It returns those that it had to change.
// It reads the set immediately before the write, to lose as few of NPM's changes as possible, and afterward, to verify it.
func (t *SetTable) setMembership(ctx context.Context, id string, members []string, present bool) (changed []string, err error) {
	sets, err := t.readSets(ctx)
	set, exists := sets[id]
	if err != nil || !exists {
		return nil, err
	}
	changed = slices.DeleteFunc(members, func(m string) bool { return slices.Contains(set.members, m) == present })
	if len(changed) == 0 {
		return nil, nil
	}

	values := slices.DeleteFunc(set.members, func(m string) bool { return slices.Contains(changed, m) })
	if present {
		values = append(values, changed...)
	}
	set.settings["Values"], _ = json.Marshal(strings.Join(values, ",")) // a string always has an encoding
	settings, err := json.Marshal(set.settings)
	if err != nil {
		return nil, err
	}
	err = t.Client.mutate(ctx, "update SetPolicy "+id, func(s Service) error {
		return s.UpdateNetwork(set.network, Policy{Type: PolicyTypeSet, Settings: string(settings)})
	})
	if err != nil {
		return nil, err
	}

	if sets, err = t.readSets(ctx); err != nil {
		return nil, err
	}
	if slices.ContainsFunc(changed, func(m string) bool { return slices.Contains(sets[id].members, m) != present }) {
		return nil, fmt.Errorf("SetPolicy %s does not show the update that the Host Networking Service accepted; NPM may have overwritten it", id)
	}
	return changed, nil
}
