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

// HNS are the rules that network policies put on the endpoints (the network interfaces) of Windows pods, in the Host
// Networking Service: access control lists (ACLs), whose Ids name their policies. It takes an endpoint's policies as a
// whole only, so all else is given back as it was read.
type ACLTable struct {
	// Prefix is what the Ids begin with that are looked at. The network policy's namespace follows, a hyphen, and its
	// name.
	Prefix string

	Client *Client             // nil: there is none here
	read   map[string][]Policy // what the last Read found, by endpoint
	owed   map[string][]Policy // what could not be given back yet, by endpoint
}

// NewHNS are those of this host.
func NewACLTable(prefix string) *ACLTable { return &ACLTable{Prefix: prefix, Client: DefaultClient} }

// HNSTarget is the name of the target.
const ACLTargetName = "hns"

// An HNSService is the Host Networking Service, or what stands in for it. Its calls take as long as they like and
// cannot be ended.
type Service interface {
	// Endpoints are those of this host that a container is attached to; with an id that one only, if it is there.
	Endpoints(id string) ([]Endpoint, error)
	// Orphans are those of this host that no container has.
	Orphans() ([]Endpoint, error)
	// Delete deletes an endpoint, if it is there.
	Delete(id string) error
	// Replace gives an endpoint these policies instead of those that it has.
	// Removing single ones is reported not to work.
	Replace(id string, policies []Policy) error
	// Add gives an endpoint more policies.
	Add(id string, policies []Policy) error
}

// An HNSEndpoint is a network interface of a container.
type Endpoint struct {
	ID       string
	IPs      []netip.Addr
	Policies []Policy
	// Properties are all of it, as JSON, for the log.
	Properties []byte
}

// An HNSPolicy is one of the many things that are said of an endpoint, with the JSON that HNS has for it.
type Policy struct{ Type, Settings string }

// aclType is the type of those that are looked at.
const PolicyTypeACL = "ACL"

// noEndpoint is the id of none: with it HNS only shows that it answers.
const noEndpoint = "00000000-0000-0000-0000-000000000000"

// Read lists the endpoints once, whatever is wanted of them. Before that endpoints get back what they are owed; until
// they have it, it is tried again soon.
func (h *ACLTable) Read(ctx context.Context, wanted *dataplane.IPFilter, found func(dataplane.Entry)) error {
	var owes error
	for id, policies := range h.owed {
		owes = cmp.Or(h.giveBack(ctx, id, policies), owes)
	}
	return cmp.Or(h.list(ctx, wanted, found), owes)
}

func (h *ACLTable) list(ctx context.Context, wanted *dataplane.IPFilter, found func(dataplane.Entry)) error {
	if wanted.Empty() {
		_, err := h.endpoints(ctx, "see whether the Host Networking Service answers", noEndpoint)
		return err
	}
	endpoints, err := callHNS(ctx, h.Client, ListTimeout, "list the endpoints",
		func(s Service) ([]Endpoint, error) { return s.Endpoints("") })
	h.read = map[string][]Policy{}
	for n := range endpoints {
		e := &endpoints[n]
		i := slices.IndexFunc(e.IPs, wanted.Has)
		if _, twice := h.read[e.ID]; i < 0 || twice { // its state changed while they were listed
			continue
		}
		address, others := e.IPs[i], slices.Delete(slices.Clone(e.IPs), i, i+1)
		h.read[e.ID] = e.Policies
		for _, p := range e.Policies {
			if entry, is := h.entry(p); is {
				entry.Table, entry.IP, entry.OtherIPs = e.ID, address, others
				found(entry)
			}
		}
	}
	return err
}

// entry is what is reported of a policy; false for all that no network policy gave. Their writer has ACLs of its own,
// which every pod needs: their Ids have no second part.
func (h *ACLTable) entry(p Policy) (dataplane.Entry, bool) {
	var acl struct {
		ID                string `json:"Id"`
		Action, Direction any
	}
	if p.Type != PolicyTypeACL || json.Unmarshal([]byte(p.Settings), &acl) != nil {
		return dataplane.Entry{}, false
	}
	policy, ours := strings.CutPrefix(acl.ID, h.Prefix)
	namespace, name, _ := strings.Cut(policy, "-")
	if !ours || namespace == "" || name == "" {
		return dataplane.Entry{}, false
	}
	return dataplane.Entry{
		Text: fmt.Sprintf("%s %v %v", acl.ID, acl.Direction, acl.Action), Key: []byte(acl.ID),
		Value: []byte(p.Settings), Policy: policy,
	}, true
}

// byEndpoint calls do for each endpoint that has some of the entries, with where these are.
func byEndpoint(entries []dataplane.Entry, do func(id string, which []int)) {
	which := map[string][]int{}
	var ids []string
	for i, e := range entries {
		if which[e.Table] == nil {
			ids = append(ids, e.Table)
		}
		which[e.Table] = append(which[e.Table], i)
	}
	for _, id := range ids {
		do(id, which[id])
	}
}

// beginTime is how long endpoints are begun with: what was asked about their addresses is too old then.
const beginTime = time.Second

// Remove gives each endpoint its policies without those. All connections of the endpoint are begun anew by that, so it
// is done once for each, and only where something goes.
func (h *ACLTable) Remove(ctx context.Context, entries []dataplane.Entry) []dataplane.Outcome {
	outcomes := make([]dataplane.Outcome, len(entries))
	begun := time.Now()
	byEndpoint(entries, func(id string, which []int) {
		if time.Since(begun) > beginTime {
			for _, n := range which {
				outcomes[n] = dataplane.Outcome{Result: dataplane.Deferred}
			}
			return
		}
		going := make([]Policy, len(which))
		for i, n := range which {
			going[i] = Policy{PolicyTypeACL, string(entries[n].Value)}
		}
		for i, outcome := range h.remove(ctx, id, going) {
			outcomes[which[i]] = outcome
		}
	})
	return outcomes
}

func (h *ACLTable) remove(ctx context.Context, id string, going []Policy) []dataplane.Outcome {
	outcomes := make([]dataplane.Outcome, len(going))
	now, there, err := h.policies(ctx, id)
	// HNS has no condition for a change. While the endpoint's writer is at work, what it adds after this look would be
	// lost.
	if err != nil || !there || !slices.Equal(now, h.read[id]) {
		for i, p := range going {
			switch {
			case err != nil:
				outcomes[i] = dataplane.Outcome{Result: dataplane.Failed, Err: err}
			case slices.Contains(now, p):
				outcomes[i] = dataplane.Outcome{Result: dataplane.Conflict}
			default:
				outcomes[i] = dataplane.Outcome{Result: dataplane.NotFound}
			}
		}
		return outcomes
	}
	rest := without(now, going)
	failure := h.Client.change(ctx, "take the policies of lost pods from endpoint "+id, func(s Service) error {
		return s.Replace(id, rest)
	})
	after, there, err := h.policies(ctx, id)
	if lost := without(rest, after); failure != nil && there && len(lost) > 0 { // it stopped halfway
		failure = errors.Join(failure, h.giveBack(ctx, id, lost))
	}
	for i, p := range going {
		switch {
		case err != nil:
			outcomes[i] = dataplane.Outcome{Result: dataplane.Failed, Err: errors.Join(failure, err)}
		case !slices.Contains(after, p):
			outcomes[i] = dataplane.Outcome{Result: dataplane.Removed}
		case failure != nil:
			outcomes[i] = dataplane.Outcome{Result: dataplane.Failed, Err: failure}
		default:
			outcomes[i] = dataplane.Outcome{Result: dataplane.Failed,
				Err: errors.New("the Host Networking Service took the policies without it, and has it still")}
		}
	}
	return outcomes
}

// without is the list less those of another, each of which takes one like it.
func without(policies, others []Policy) []Policy {
	rest := slices.Clone(policies)
	for _, p := range others {
		if i := slices.Index(rest, p); i >= 0 {
			rest = slices.Delete(rest, i, i+1)
		}
	}
	return rest
}

// Restore adds what the endpoints do not have again by themselves.
func (h *ACLTable) Restore(ctx context.Context, entries []dataplane.Entry) error {
	var errs []error
	byEndpoint(entries, func(id string, which []int) {
		var back []Policy
		for _, n := range which {
			back = append(back, Policy{PolicyTypeACL, string(entries[n].Value)})
		}
		errs = append(errs, h.giveBack(ctx, id, back))
	})
	return errors.Join(errs...)
}

// giveBack gives an endpoint those of the policies that it lacks, and what it was owed before. If that fails, it is
// owed all.
func (h *ACLTable) giveBack(ctx context.Context, id string, policies []Policy) error {
	policies = append(without(h.owed[id], policies), policies...)
	now, there, err := h.policies(ctx, id)
	if lacks := without(policies, now); err == nil && there && len(lacks) > 0 {
		err = h.Client.change(ctx, "give endpoint "+id+" its policies back", func(s Service) error {
			return s.Add(id, lacks)
		})
	}
	if err == nil {
		delete(h.owed, id)
		return nil
	}
	if h.owed == nil {
		h.owed = map[string][]Policy{}
	}
	h.owed[id] = policies
	return err
}

func (h *ACLTable) endpoints(ctx context.Context, what, id string) ([]Endpoint, error) {
	return callHNS(ctx, h.Client, CallTimeout, what, func(s Service) ([]Endpoint, error) {
		return s.Endpoints(id)
	})
}

// policies are those of an endpoint, if it is there.
func (h *ACLTable) policies(ctx context.Context, id string) (policies []Policy, there bool, err error) {
	endpoints, err := h.endpoints(ctx, "read endpoint "+id, id)
	if err != nil || len(endpoints) == 0 {
		return nil, false, err
	}
	return endpoints[0].Policies, true, nil
}

const (
	// hnsPatience is how long a call to HNS is waited for. It is less than a stop may take, which does not end a
	// removal.
	CallTimeout = 20 * time.Second
	// listPatience is for lists of all endpoints: each endpoint costs questions of its own, and a list that is given up
	// is begun anew, and never done.
	ListTimeout = 2 * time.Minute
)

// An hnsCaller calls HNS, once at a time.
type Client struct {
	Service
	busy chan struct{} // size 1: taken while a call has not returned, also when nobody waits for it any more
}

func NewClient(s Service) *Client { return &Client{s, make(chan struct{}, 1)} }

// change is callHNS for calls that answer nothing else.
func (c *Client) change(ctx context.Context, what string, change func(Service) error) error {
	_, err := callHNS(ctx, c, CallTimeout, what, func(s Service) (struct{}, error) { return struct{}{}, change(s) })
	return err
}

// callHNS waits for a call's answer as long as the patience lasts. Its errors are of type *TableError.
func callHNS[T any](ctx context.Context, c *Client, patience time.Duration, what string,
	call func(Service) (T, error)) (T, error) {
	var answer, none T
	if c == nil {
		return none, &dataplane.TableError{State: dataplane.StateNotInstalled, Message: "there is no Host Networking Service on " + runtime.GOOS}
	}
	select {
	case c.busy <- struct{}{}:
	default:
		return none, &dataplane.TableError{State: dataplane.StateUnavailable,
			Message: what + ": the Host Networking Service has not answered the call before; if that stays so, restart it " +
				"(Restart-Service hns)"}
	}
	var err error
	answered := make(chan struct{})
	go func() {
		answer, err = call(c.Service)
		<-c.busy
		close(answered)
	}()
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	select {
	case <-answered:
	case <-ctx.Done():
		return none, &dataplane.TableError{State: dataplane.StateUnavailable, Message: what + ": the Host Networking Service did not answer in time: " +
			ctx.Err().Error()}
	}
	var known *dataplane.TableError
	switch {
	case err == nil:
		return answer, nil
	case errors.As(err, &known):
		return none, &dataplane.TableError{State: known.State, Message: what + ": " + known.Message}
	}
	return none, &dataplane.TableError{State: dataplane.StateUnavailable, Message: what + ": " + err.Error()}
}
