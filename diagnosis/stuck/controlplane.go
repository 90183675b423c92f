package stuck

import (
	"context"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/status/kube"
)

// APIServerSlice is the EndpointSlice in which the API servers publish their addresses.
var APIServerSlice = kube.Ref{Resource: discoveryv1.SchemeGroupVersion.WithResource("endpointslices"), Namespace: metav1.NamespaceDefault, Name: "kubernetes"}

// readAPIServers returns no addresses and no error if the slice does not exist, or if the user may not read it.
func readAPIServers(ctx context.Context, client *kube.Client) (sets.Set[netip.Addr], error) {
	var slice discoveryv1.EndpointSlice
	if err := client.Get(ctx, APIServerSlice, &slice); err != nil && !apierrors.IsForbidden(err) && !apierrors.IsNotFound(err) {
		return nil, err
	}
	addresses := sets.New[netip.Addr]()
	for _, endpoint := range slice.Endpoints {
		for _, address := range endpoint.Addresses {
			if ip, err := netip.ParseAddr(address); err == nil {
				addresses.Insert(ip)
			}
		}
	}
	return addresses, nil
}

// markControlPlane adds the machines that have the address of an API server to the control plane, because many installers set no role
// label. It then sets MayServeAPI, for the API servers and for etcd separately. It counts machines and not Nodes, because a renamed
// host is still one member.
func (c *cluster) markControlPlane(machines []*machine) {
	owners := map[netip.Addr]sets.Set[*machine]{}
	for _, m := range machines {
		for _, n := range m.nodes {
			for ip := range c.apiServers.Intersection(sets.New(n.addresses...)) {
				if owners[ip] == nil {
					owners[ip] = sets.New[*machine]()
				}
				owners[ip].Insert(m)
			}
		}
	}
	apiServers, etcd := map[*machine]bool{}, map[*machine]bool{}
	for _, sharing := range owners {
		for m := range sharing {
			// Behind a NAT, workers can have the address too, and they must not make up a majority.
			apiServers[m] = apiServers[m] || len(sharing) == 1
		}
	}
	var unproven []string
	for _, m := range machines {
		// The label of an old Node makes its machine a member, but not a working one, because it may have returned as a worker.
		current := m.currentNode()
		if slices.ContainsFunc(m.nodes, func(n *node) bool { return n.runsAPIServer }) {
			// A Ready kubelet does not show that its API server works, so the label counts only if the slice names no Node.
			apiServers[m] = apiServers[m] || (current.runsAPIServer && len(owners) == 0)
			if !apiServers[m] && current.isStaying() {
				unproven = append(unproven, current.Name)
			}
		}
		if slices.ContainsFunc(m.nodes, func(n *node) bool { return n.runsEtcd }) {
			// An API server leaves the slice when its own member of etcd dies.
			etcd[m] = current.runsEtcd && (apiServers[m] || !current.runsAPIServer)
		}
	}
	slices.Sort(unproven)
	for m := range sets.KeySet(apiServers).Union(sets.KeySet(etcd)) {
		for _, n := range m.nodes {
			n.UnprovenServers = unproven
		}
	}
	markMembers(apiServers)
	markMembers(etcd)
}

// markMembers sets ControlPlane for the Nodes of the members. It sets MayServeAPI for those that are down or terminating, unless the
// other working machines are a majority. The API server has answered, so it runs somewhere, and so do most members of etcd. Their
// containers outlive a failed kubelet.
func markMembers(isCertainByMember map[*machine]bool) {
	working := sets.New[*machine]()
	for m, isCertain := range isCertainByMember {
		if isCertain && m.currentNode().isStaying() {
			working.Insert(m)
		}
	}
	for m := range isCertainByMember {
		others := len(working)
		if working.Has(m) { // the steps for its old Node would stop it
			others--
		}
		for _, n := range m.nodes {
			n.ControlPlane = true
			isLeaving := n.State.IsDown() || !n.DeletionTime.IsZero()
			if isLeaving && 2*others <= len(isCertainByMember) {
				n.MayServeAPI = true
			}
		}
	}
}

// isStaying is false for a terminating Node, or each of two could be ended because of the other.
func (n *node) isStaying() bool {
	return n.Ready.Status == corev1.ConditionTrue && n.DeletionTime.IsZero()
}
