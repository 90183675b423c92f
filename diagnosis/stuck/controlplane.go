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

// markControlPlane adds the Nodes that have the address of an API server to the control plane, because many installers set no role
// label. It then sets MayServeAPI, for the API servers and for etcd separately.
func (c *cluster) markControlPlane() {
	owners := map[netip.Addr]sets.Set[*Node]{}
	for _, n := range c.nodes {
		for ip := range c.apiServers.Intersection(sets.New(n.addresses...)) {
			if owners[ip] == nil {
				owners[ip] = sets.New[*Node]()
			}
			owners[ip].Insert(n)
		}
	}
	apiServers, etcd := map[*Node]bool{}, map[*Node]bool{}
	for _, nodes := range owners {
		for n := range nodes {
			// Behind a NAT, workers can have the address too, and they must not make up a majority.
			n.ControlPlane, apiServers[n] = true, apiServers[n] || len(nodes) == 1
		}
	}
	var unproven []string
	for _, n := range c.nodes {
		if n.runsAPIServer {
			// A Ready kubelet does not show that its API server works, so the label counts only if the slice names no Node.
			apiServers[n] = apiServers[n] || len(owners) == 0
			if !apiServers[n] && n.isStaying() {
				unproven = append(unproven, n.Name)
			}
		}
		if n.runsEtcd {
			etcd[n] = true
		}
	}
	slices.Sort(unproven)
	for n := range apiServers {
		n.UnprovenServers = unproven
	}
	markPossibleServers(apiServers)
	markPossibleServers(etcd)
}

// markPossibleServers sets MayServeAPI for the members that are down or terminating, unless the other working ones are a majority.
// The API server has answered, so it runs somewhere, and so do most members of etcd. Their containers outlive a failed kubelet.
func markPossibleServers(isCertainByMember map[*Node]bool) {
	staying := 0
	for n, isCertain := range isCertainByMember {
		if isCertain && n.isStaying() {
			staying++
		}
	}
	for n := range isCertainByMember {
		isLeaving := n.State.IsDown() || !n.DeletionTime.IsZero()
		if isLeaving && 2*staying <= len(isCertainByMember) {
			n.MayServeAPI = true
		}
	}
}

// isStaying is false for a terminating Node, or each of two could be ended because of the other.
func (n *Node) isStaying() bool {
	return n.Ready.Status == corev1.ConditionTrue && n.DeletionTime.IsZero()
}
