package election

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strconv"
	"time"

	discoveryv1 "k8s.io/api/discovery/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/utils/ptr"

	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/status/kube"
)

// gossipPortName is the name of the gossip port in the agents' Service.
const gossipPortName = "gossip"

var endpointSlices = discoveryv1.SchemeGroupVersion.WithResource("endpointslices")

// Endpoint is the node name and IP of an agent.
type Endpoint struct{ Node, IP string }

// Roster lists the agents that the API server knows about.
type Roster struct {
	// Endpoints holds all agent pods, ready or not. Members that are not listed own nothing, because any holder of the
	// gossip key can join under a top-ranked name. If it is nil, members are not verified.
	Endpoints sets.Set[Endpoint]
	// Expected holds the nodes whose agents should be reachable. If it is empty, the majority check is skipped.
	Expected sets.Set[string]
}

// RosterFunc loads the Roster. members lists the names of the current gossip members.
type RosterFunc func(ctx context.Context, members []string) (Roster, error)

// verify returns the members that are agent pods.
func (r *Roster) verify(members []*gossip.Member) []*gossip.Member {
	if r.Endpoints == nil {
		return members
	}
	return slices.DeleteFunc(slices.Clone(members), func(m *gossip.Member) bool { return !r.Endpoints.Has(endpointOf(m)) })
}

func endpointOf(m *gossip.Member) Endpoint { return Endpoint{m.Name, m.Address.Addr().String()} }

// missingAgents returns the expected agents that are not verified members, and whether they are the majority.
func (r *Roster) missingAgents(members []*gossip.Member) (missing sets.Set[string], majority bool) {
	missing = r.Expected.Clone().Delete(namesOf(r.verify(members))...)
	return missing, 2*len(missing) > len(r.Expected)
}

// ServiceRoster reads the Roster from the EndpointSlices of the agents' Service.
func ServiceRoster(client *kube.Client, service types.NamespacedName) RosterFunc {
	return func(ctx context.Context, _ []string) (Roster, error) {
		roster := Roster{Endpoints: sets.New[Endpoint](), Expected: sets.New[string]()}
		err := eachSlice(ctx, client, service, 0, func(slice *discoveryv1.EndpointSlice) error {
			for _, e := range slice.Endpoints {
				if e.NodeName == nil {
					continue
				}
				for _, ip := range e.Addresses {
					roster.Endpoints.Insert(Endpoint{*e.NodeName, ip})
				}
				// Ready is always true, because the Service publishes unready addresses.
				if ptr.Deref(e.Conditions.Serving, true) && !ptr.Deref(e.Conditions.Terminating, false) {
					roster.Expected.Insert(*e.NodeName)
				}
			}
			return nil
		})
		return roster, err
	}
}

// ReportRoster returns a RosterFunc for installations with static peers. The expected agents are the current members,
// plus the agents in a fresh SweepReport whose Node exists. reportName may return "" if there is no report.
func ReportRoster(client *kube.Client, reportName func() string) RosterFunc {
	return func(ctx context.Context, members []string) (Roster, error) {
		name := reportName()
		if name == "" {
			return Roster{}, nil
		}
		report, err := client.GetReport(ctx, name)
		if apierrors.IsNotFound(err) || apierrors.IsForbidden(err) {
			return Roster{}, nil
		}
		if err != nil || !report.Status.IsFresh(time.Now()) {
			return Roster{}, err
		}
		expected := sets.New(members...)
		if others := sets.KeySet(report.Status.Nodes).Difference(expected); len(others) > 0 {
			err = kube.EachMetadata(ctx, client, kube.Ref{Resource: kube.Nodes}, metav1.ListOptions{}, func(node *metav1.PartialObjectMetadata) error {
				if others.Has(node.Name) {
					expected.Insert(node.Name)
				}
				return nil
			})
			// If exactly half of the agents are members, also expect those whose Node is deleted. They may be running on
			// the other side of a partition, where their membership protects their entries.
			if len(expected) == 2*len(members) {
				expected = expected.Union(others)
			}
		}
		return Roster{Expected: expected}, kube.Explain(err)
	}
}

// ServicePeers returns host:port addresses to join, from the first non-empty EndpointSlice of the address family. It
// uses the port named "gossip", or else defaultPort. It fails if the Service has no slice of that family.
func ServicePeers(ctx context.Context, client *kube.Client, service types.NamespacedName, family discoveryv1.AddressType, defaultPort int) ([]string, error) {
	var peers []string
	families := sets.New[discoveryv1.AddressType]()
	const pageSize = 1 // the first slice is usually enough
	err := eachSlice(ctx, client, service, pageSize, func(slice *discoveryv1.EndpointSlice) error {
		families.Insert(slice.AddressType)
		if slice.AddressType != family {
			return nil
		}
		port := defaultPort
		for _, p := range slice.Ports {
			if ptr.Deref(p.Name, "") == gossipPortName && p.Port != nil {
				port = int(*p.Port)
			}
		}
		for _, e := range slice.Endpoints {
			if len(e.Addresses) > 0 { // the API defines no meaning for further addresses
				peers = append(peers, net.JoinHostPort(e.Addresses[0], strconv.Itoa(port)))
			}
		}
		if len(peers) > 0 {
			return kube.ErrStop
		}
		return nil
	})
	switch {
	case err != nil || families.Has(family):
		return peers, err
	case len(families) > 0:
		return nil, fmt.Errorf("the Service %s has %s endpoints, but this agent gossips over %s; set gossip.advertiseAddress or the Service's ipFamilies",
			service, sets.List(families)[0], family)
	}
	return nil, fmt.Errorf("the Service %s has no EndpointSlices; check that it exists and selects the agents' pods", service)
}

// eachSlice calls fn for each EndpointSlice of the Service. A pageSize of 0 selects the default.
func eachSlice(ctx context.Context, client *kube.Client, service types.NamespacedName, pageSize int64, fn func(*discoveryv1.EndpointSlice) error) error {
	opts := metav1.ListOptions{LabelSelector: discoveryv1.LabelServiceName + "=" + service.Name, Limit: pageSize}
	if err := kube.Each(ctx, client, kube.Ref{Resource: endpointSlices, Namespace: service.Namespace}, opts, fn); err != nil {
		return fmt.Errorf("read the EndpointSlices of Service %s: %w", service, kube.Explain(err))
	}
	return nil
}
