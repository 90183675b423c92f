package election

import (
	"cmp"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"

	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/client-go/rest"

	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

func newClient(t *testing.T, config *rest.Config) *kube.Client {
	t.Helper()
	client, err := kube.NewClient(config, "unstale-test")
	if err != nil {
		t.Fatal(err)
	}
	return client
}

func TestMain(m *testing.M) { os.Exit(apiserver.Run(m)) }

// defaultGossipPort is the port that the tests pass to ServicePeers.
const defaultGossipPort = 7947

// sliceYAML returns an EndpointSlice of the Service, with a unique name. lines holds its ports and endpoints.
func sliceYAML(service, family string, lines ...string) string {
	const template = `apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: %s, labels: {kubernetes.io/service-name: %s}}
addressType: %s
%s
`
	return fmt.Sprintf(template, apiserver.Unique(service), service, family, strings.Join(lines, "\n"))
}

// listPeers calls ServicePeers for the Service "gossip" in the namespace.
func listPeers(t *testing.T, config *rest.Config, namespace string, family discoveryv1.AddressType) ([]string, error) {
	t.Helper()
	service := types.NamespacedName{Namespace: namespace, Name: "gossip"}
	return ServicePeers(t.Context(), newClient(t, config), service, family, defaultGossipPort)
}

func assertErrorContains(t *testing.T, err error, want string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("got the error %v, want one that contains %q", err, want)
	}
}

// TestServicePeers verifies which addresses and ports ServicePeers takes from an EndpointSlice, and that it needs only one
// request for one slice. Without a port named "gossip", the peers have defaultGossipPort, which is 7947.
func TestServicePeers(t *testing.T) {
	server := apiserver.Shared(t)
	for name, tc := range map[string]struct {
		family discoveryv1.AddressType // defaults to IPv4
		slices []string
		want   []string
	}{
		"IPv4 without ports": {
			slices: []string{sliceYAML("gossip", "IPv4", "endpoints: [{addresses: [192.0.2.1]}, {addresses: [192.0.2.2]}]")},
			want:   []string{"192.0.2.1:7947", "192.0.2.2:7947"},
		},
		"IPv6": {
			family: discoveryv1.AddressTypeIPv6,
			slices: []string{sliceYAML("gossip", "IPv6", `endpoints: [{addresses: ["2001:db8::1"]}]`)},
			want:   []string{"[2001:db8::1]:7947"},
		},
		"gossip port among other ports": {
			slices: []string{sliceYAML("gossip", "IPv4",
				"ports: [{name: http, port: 80}, {name: gossip, port: 9000, protocol: UDP}]",
				"endpoints: [{addresses: [192.0.2.1]}]")},
			want: []string{"192.0.2.1:9000"},
		},
		"no gossip port": {
			slices: []string{sliceYAML("gossip", "IPv4",
				"ports: [{name: http, port: 80}]",
				"endpoints: [{addresses: [192.0.2.1]}]")},
			want: []string{"192.0.2.1:7947"},
		},
		"unready endpoint": {
			slices: []string{sliceYAML("gossip", "IPv4",
				"endpoints: [{addresses: [192.0.2.1], conditions: {ready: false, serving: false}}]")},
			want: []string{"192.0.2.1:7947"},
		},
		"additional addresses": {
			slices: []string{sliceYAML("gossip", "IPv4", "endpoints: [{addresses: [192.0.2.1, 192.0.2.2]}]")},
			want:   []string{"192.0.2.1:7947"},
		},
		"no endpoints": {
			slices: []string{sliceYAML("gossip", "IPv4", "endpoints: []")},
			want:   nil,
		},
		"other Service": {
			slices: []string{
				// This slice sorts first, so it would be returned if the request did not select by Service.
				sliceYAML("a-first-one", "IPv4", "endpoints: [{addresses: [192.0.2.9]}]"),
				sliceYAML("gossip", "IPv4", "endpoints: [{addresses: [192.0.2.1]}]"),
			},
			want: []string{"192.0.2.1:7947"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			namespace := server.Namespace(t)
			proxy := server.Proxy(t)
			for _, slice := range tc.slices {
				server.Apply(t, namespace, slice)
			}

			family := cmp.Or(tc.family, discoveryv1.AddressTypeIPv4)
			got, err := listPeers(t, proxy.Config(), namespace, family)
			if err != nil || !slices.Equal(got, tc.want) {
				t.Errorf("got %q and the error %v, want %q", got, err, tc.want)
			}

			requests := proxy.Requests()
			if len(requests) != 1 {
				t.Fatalf("got the requests %+v, want one", requests)
			}
			framework.Equal(t, requests[0].Class, "LIST endpointslices.discovery.k8s.io")
			framework.Equal(t, requests[0].Query.Get("limit"), "1") // one slice per page
		})
	}
}

// TestServicePeersReadsOneSlice creates three slices with one endpoint each, and verifies that ServicePeers stops after
// the first.
func TestServicePeersReadsOneSlice(t *testing.T) {
	server := apiserver.Shared(t)
	namespace := server.Namespace(t)
	for _, ip := range []string{"192.0.2.1", "192.0.2.2", "192.0.2.3"} {
		server.Apply(t, namespace, sliceYAML("gossip", "IPv4", "endpoints: [{addresses: ["+ip+"]}]"))
	}

	got, err := listPeers(t, server.Config(), namespace, discoveryv1.AddressTypeIPv4)
	if err != nil || len(got) != 1 {
		t.Errorf("got %q and the error %v, want the peers of one slice", got, err)
	}
}

// TestServicePeersDualStack verifies that ServicePeers skips the slices of the other address family. Those slices may
// be listed first, but their endpoints are unreachable. No slice has ports, so the peers get defaultGossipPort (7947).
func TestServicePeersDualStack(t *testing.T) {
	server := apiserver.Shared(t)
	namespace := server.Namespace(t)
	assertPeers := func(family discoveryv1.AddressType, want []string) {
		t.Helper()
		got, err := listPeers(t, server.Config(), namespace, family)
		if err != nil || !slices.Equal(got, want) {
			t.Errorf("%s: got %q and the error %v, want %q", family, got, err, want)
		}
	}

	// A Service that has only the other family is an error.
	server.Apply(t, namespace, sliceYAML("gossip", "IPv6", `endpoints: [{addresses: ["2001:db8::1"]}]`))
	_, err := listPeers(t, server.Config(), namespace, discoveryv1.AddressTypeIPv4)
	assertErrorContains(t, err, "has IPv6 endpoints, but this agent gossips over IPv4")

	// An empty slice of the right family is not an error.
	server.Apply(t, namespace, sliceYAML("gossip", "IPv4", "endpoints: []"))
	assertPeers(discoveryv1.AddressTypeIPv4, nil)

	// With endpoints of both families, each family gets its own peers.
	server.Apply(t, namespace, sliceYAML("gossip", "IPv4", "endpoints: [{addresses: [192.0.2.1]}]"))
	assertPeers(discoveryv1.AddressTypeIPv4, []string{"192.0.2.1:7947"})
	assertPeers(discoveryv1.AddressTypeIPv6, []string{"[2001:db8::1]:7947"})
}

// TestServicePeersErrors verifies that an error names its cause: the Service without slices, or the missing RBAC rule.
func TestServicePeersErrors(t *testing.T) {
	server := apiserver.Shared(t)
	namespace := server.Namespace(t)

	t.Run("no EndpointSlices", func(t *testing.T) {
		_, err := listPeers(t, server.Config(), namespace, discoveryv1.AddressTypeIPv4)
		assertErrorContains(t, err, "Service "+namespace+"/gossip")
		assertErrorContains(t, err, "has no EndpointSlices")
	})
	t.Run("no permission", func(t *testing.T) {
		user := apiserver.Unique("peers-reader")
		_, err := listPeers(t, server.As(user), namespace, discoveryv1.AddressTypeIPv4)
		assertErrorContains(t, err, `resources: ["endpointslices"], verbs: ["list"]} in a Role in namespace `+namespace)
	})
}

// TestServiceRoster verifies two rules of the roster:
//   - An agent is expected only if its endpoint is serving and is not terminating.
//   - A member is verified if its name and IP match an endpoint, even an unready endpoint.
func TestServiceRoster(t *testing.T) {
	server := apiserver.Shared(t)
	service := types.NamespacedName{Namespace: server.Namespace(t), Name: "gossip"}
	for _, endpoint := range []string{
		"{nodeName: serving, addresses: [192.0.2.1]}",
		"{nodeName: unready, addresses: [192.0.2.2], conditions: {ready: true, serving: false}}",
		"{nodeName: terminating, addresses: [192.0.2.3], conditions: {terminating: true}}",
		"{addresses: [192.0.2.4]}",
	} {
		server.Apply(t, service.Namespace, sliceYAML(service.Name, "IPv4", "endpoints: ["+endpoint+"]"))
	}

	loadRoster := ServiceRoster(newClient(t, server.Config()), service)
	roster, err := loadRoster(t.Context(), nil)
	framework.Equal(t, err, nil)
	framework.Equal(t, sets.List(roster.Expected), []string{"serving"})

	// All members claim the same address, which belongs only to the endpoint of the node "unready".
	address := netip.MustParseAddrPort("192.0.2.2:7947")
	verified := roster.verify([]*gossip.Member{
		{Name: "serving", Address: address},
		{Name: "unready", Address: address},
		{Name: "unknown", Address: address},
	})
	framework.Equal(t, namesOf(verified), []string{"unready"})
}
