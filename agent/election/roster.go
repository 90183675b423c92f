package election

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"go.uber.org/zap"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/utils/ptr"

	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/internal/deadline"
	"github.com/unstale/unstale/status/kube"
)

var endpointSlices = discoveryv1.SchemeGroupVersion.WithResource("endpointslices")

// Endpoint is the node name and IP of an agent.
type Endpoint struct{ Node, IP string }

// Roster lists the agents that should exist.
type Roster struct {
	// Endpoints holds all agent pods, ready or not. Members that are not listed own nothing, because any holder of the
	// gossip key can join under a top-ranked name. If it is nil, members are not verified.
	Endpoints sets.Set[Endpoint]
	// Expected holds the agents that should be reachable, each as a node name or as IP:port. If it is empty, no agent is
	// in a minority.
	Expected sets.Set[string]
	// NotServing holds the nodes that have an agent pod, but none that is ready.
	NotServing sets.Set[string]
}

// RosterFunc loads the Roster.
type RosterFunc func(context.Context) (Roster, error)

// verify returns the members whose name and IP match an agent pod. It does not modify the given slice.
func (r *Roster) verify(members []*gossip.Member) []*gossip.Member {
	if r.Endpoints == nil {
		return members
	}
	isUnlisted := func(m *gossip.Member) bool { return !r.Endpoints.Has(endpointOf(m)) }
	return slices.DeleteFunc(slices.Clone(members), isUnlisted)
}

func endpointOf(m *gossip.Member) Endpoint {
	return Endpoint{Node: m.Name, IP: m.Address.Addr().String()}
}

// rosterCache holds the last roster that was loaded. Only current is safe for concurrent use.
type rosterCache struct {
	current     atomic.Pointer[Roster]
	loadedAt    time.Time
	nextRefresh time.Time // zero if refresh has scheduled nothing
	lastCensus  census
}

// census is the result of comparing the members with a roster. It must not be modified.
type census struct {
	roster            *Roster
	members, verified []*gossip.Member
	missing           sets.Set[string] // the expected agents that are not among the verified members
	inMinority        bool             // more than half of the expected agents are missing
}

// takeCensus reuses its last result until the members or the roster change. An elected agent needs it several times per
// second, and it takes milliseconds in a large cluster.
func (c *rosterCache) takeCensus(members []*gossip.Member) census {
	roster := c.current.Load()
	if roster != c.lastCensus.roster || !slices.Equal(members, c.lastCensus.members) { // both are immutable
		verified, missing := roster.verify(members), roster.Expected.Clone()
		for _, m := range verified {
			missing.Delete(m.Name, m.Address.String())
		}
		c.lastCensus = census{roster: roster, members: members, verified: verified, missing: missing, inMinority: 2*len(missing) > len(roster.Expected)}
	}
	return c.lastCensus
}

// load reloads the roster, and warns of unverified members. On error, the previous roster remains.
func (c *rosterCache) load(ctx context.Context, opts *Options) error {
	self, _ := opts.Cluster.Member(opts.Node)
	members := opts.Cluster.Members()
	roster, err := opts.Roster(ctx)
	if err != nil {
		return err
	}

	// If the endpoints omit this agent, they cannot verify other members either. Either the EndpointSlices lag, or the
	// agents do not advertise their pod IPs.
	if !roster.Endpoints.Has(endpointOf(&self)) {
		roster.Endpoints = nil
	}
	c.current.Store(&roster)
	c.loadedAt = time.Now()

	// One line covers all, because after a large scale-down, the EndpointSlices are well ahead of gossip.
	unverified := slices.DeleteFunc(members, func(m *gossip.Member) bool { return roster.Endpoints.Has(endpointOf(m)) })
	if roster.Endpoints != nil && len(unverified) > 0 {
		opts.Logger.Warn("member is not an endpoint of the agents' Service and owns no resources; "+
			"that is normal for agents that have just stopped, but if this persists, see docs/tasks/operate.md#replace-a-stolen-gossip-key",
			zap.String("member", unverified[0].Name), zap.Stringer("address", unverified[0].Address), zap.Int("count", len(unverified)))
	}
	return nil
}

// refresh reloads an outdated roster once per interval, and reports whether it did. The first reload waits for a random time,
// so that the agents do not all send their requests at once.
func (c *rosterCache) refresh(ctx context.Context, opts *Options, outdated bool, interval time.Duration) bool {
	switch now := time.Now(); {
	case !outdated:
		c.nextRefresh = time.Time{}
	case c.nextRefresh.IsZero():
		c.nextRefresh = now.Add(rand.N(interval))
	case now.After(c.nextRefresh):
		c.nextRefresh = now.Add(interval)
		return c.load(ctx, opts) == nil // a failure is reported by the active agents
	}
	return false
}

// ServiceRoster returns a RosterFunc that reads the EndpointSlices of the agents' Service. members returns the current gossip
// members, including this agent.
//
// The RosterFunc fails unless the Service lists the node of some member. New agents could not find the members then, so the
// absence of an agent would say nothing about its machine. It need not list this agent, because EndpointSlices lag.
func ServiceRoster(client *kube.Client, service types.NamespacedName, members func() []*gossip.Member) RosterFunc {
	return func(ctx context.Context) (Roster, error) {
		roster := Roster{Endpoints: sets.New[Endpoint](), Expected: sets.New[string](), NotServing: sets.New[string]()}
		err := eachSlice(ctx, client, service, 0, func(slice *discoveryv1.EndpointSlice) error {
			for _, endpoint := range slice.Endpoints {
				if endpoint.NodeName == nil {
					continue
				}
				for _, ip := range endpoint.Addresses {
					roster.Endpoints.Insert(Endpoint{Node: *endpoint.NodeName, IP: ip})
				}
				if isServing(endpoint.Conditions) {
					roster.Expected.Insert(*endpoint.NodeName)
				} else {
					roster.NotServing.Insert(*endpoint.NodeName)
				}
			}
			return nil
		})
		if err != nil {
			return Roster{}, err
		}
		isListed := func(m *gossip.Member) bool { return roster.Expected.Has(m.Name) || roster.NotServing.Has(m.Name) }
		if !slices.ContainsFunc(members(), isListed) {
			return Roster{}, fmt.Errorf(
				"the Service %s lists neither this agent nor any of its gossip peers; check that it exists and selects the agents' pods", service)
		}
		roster.NotServing = roster.NotServing.Difference(roster.Expected) // a node has two pods while one replaces the other
		return roster, nil
	}
}

// isServing ignores Ready, which is always true, because the Service publishes unready addresses.
func isServing(conditions discoveryv1.EndpointConditions) bool {
	return ptr.Deref(conditions.Serving, true) && !ptr.Deref(conditions.Terminating, false)
}

// PeerRoster returns a RosterFunc that expects an agent at each address of the host:port peers. self returns the local
// member, whose address family selects among the addresses of a host name. A peer without such an address counts as a
// missing agent.
func PeerRoster(peers []string, resolver *net.Resolver, self func() gossip.Member) RosterFunc {
	return func(ctx context.Context) (Roster, error) {
		ctx, cancel := context.WithTimeout(ctx, deadline.Of(kube.CheckTimeout))
		defer cancel()
		local := self()
		expected := sets.New[string]()
		for _, peer := range peers {
			// Many machines resolve their own name to a loopback address.
			if peer == net.JoinHostPort(local.Name, strconv.Itoa(int(local.Address.Port()))) {
				expected.Insert(local.Address.String())
				continue
			}
			addresses, _ := gossip.ResolvePeer(ctx, resolver, peer)
			addresses = slices.DeleteFunc(addresses, func(a netip.AddrPort) bool { return a.Addr().Is4() != local.Address.Addr().Is4() })
			if len(addresses) == 0 {
				expected.Insert(peer)
			}
			for _, address := range addresses {
				expected.Insert(address.String())
			}
		}
		return Roster{Expected: expected}, nil
	}
}

// ServicePeers returns host:port addresses to join. It reads the EndpointSlices of the address family until it has found
// about 100 serving endpoints. The other endpoints may belong to dead nodes, so it adds only two of them, unless none is
// serving, as in a new installation. It uses the port named "gossip", or else defaultPort.
//
// ServicePeers fails if the Service has only slices of another family. It is no error to find no peers, because ServiceRoster
// reports that.
func ServicePeers(
	ctx context.Context, client *kube.Client, service types.NamespacedName, family discoveryv1.AddressType, defaultPort int,
) ([]string, error) {
	const (
		enoughPeers = 100 // the default size of a full slice
		pageSize    = 1   // the first slice is usually enough
		maxOthers   = 2   // gossip tries three peers at a time, so one of them is serving
	)
	var serving, others []string
	seenFamilies := sets.New[discoveryv1.AddressType]()
	err := eachSlice(ctx, client, service, pageSize, func(slice *discoveryv1.EndpointSlice) error {
		seenFamilies.Insert(slice.AddressType)
		if slice.AddressType != family {
			return nil
		}
		port := defaultPort
		for _, p := range slice.Ports {
			if ptr.Deref(p.Name, "") == "gossip" && p.Port != nil {
				port = int(*p.Port)
			}
		}
		for _, endpoint := range slice.Endpoints {
			if len(endpoint.Addresses) == 0 {
				continue
			}
			peer := net.JoinHostPort(endpoint.Addresses[0], strconv.Itoa(port)) // the API defines no meaning for further addresses
			if isServing(endpoint.Conditions) {
				serving = append(serving, peer)
			} else {
				others = append(others, peer)
			}
		}
		if len(serving) >= enoughPeers {
			return kube.ErrStop
		}
		return nil
	})
	if len(serving) > 0 {
		rand.Shuffle(len(others), func(i, j int) { others[i], others[j] = others[j], others[i] })
		others = others[:min(len(others), maxOthers)]
	}
	if err != nil || len(seenFamilies) == 0 || seenFamilies.Has(family) {
		return append(serving, others...), err
	}

	return nil, fmt.Errorf(
		"the Service %s has %s endpoints, but this agent gossips over %s; set gossip.advertiseAddress or the Service's ipFamilies",
		service, sets.List(seenFamilies)[0], family)
}

// eachSlice uses the client's page size if pageSize is 0. fn can return kube.ErrStop to end the list early.
func eachSlice(
	ctx context.Context, client *kube.Client, service types.NamespacedName, pageSize int64, fn func(*discoveryv1.EndpointSlice) error,
) error {
	ref := kube.Ref{Resource: endpointSlices, Namespace: service.Namespace}
	opts := metav1.ListOptions{LabelSelector: discoveryv1.LabelServiceName + "=" + service.Name, Limit: pageSize}
	if err := kube.Each(ctx, client, ref, opts, fn); err != nil {
		return fmt.Errorf("read the EndpointSlices of Service %s: %w", service, kube.Explain(err))
	}
	return nil
}
