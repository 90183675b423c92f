package election

import (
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

// sliceYAML returns an EndpointSlice. lines holds its ports and endpoints.
func sliceYAML(service, family string, lines ...string) string {
	return fmt.Sprintf("apiVersion: discovery.k8s.io/v1\nkind: EndpointSlice\nmetadata: {name: %s, labels: {kubernetes.io/service-name: %s}}\naddressType: %s\n%s\n",
		apiserver.Unique(service), service, family, strings.Join(lines, "\n"))
}

func TestServicePeers(t *testing.T) {
	server := apiserver.Shared(t)
	for name, test := range map[string]struct {
		slices []string
		want   []string
	}{
		"IPv4 without ports": {
			[]string{sliceYAML("gossip", "IPv4", "endpoints: [{addresses: [192.0.2.1]}, {addresses: [192.0.2.2]}]")},
			[]string{"192.0.2.1:7947", "192.0.2.2:7947"},
		},
		"IPv6": {
			[]string{sliceYAML("gossip", "IPv6", `endpoints: [{addresses: ["2001:db8::1"]}]`)},
			[]string{"[2001:db8::1]:7947"},
		},
		"gossip port among other ports": {
			[]string{sliceYAML("gossip", "IPv4",
				"ports: [{name: http, port: 80}, {name: gossip, port: 9000, protocol: UDP}]",
				"endpoints: [{addresses: [192.0.2.1]}]")},
			[]string{"192.0.2.1:9000"},
		},
		"no gossip port": {
			[]string{sliceYAML("gossip", "IPv4", "ports: [{name: http, port: 80}]",
				"endpoints: [{addresses: [192.0.2.1]}]")},
			[]string{"192.0.2.1:7947"},
		},
		"unready endpoint": {
			[]string{sliceYAML("gossip", "IPv4",
				"endpoints: [{addresses: [192.0.2.1], conditions: {ready: false, serving: false}}]")},
			[]string{"192.0.2.1:7947"},
		},
		"additional addresses": {
			[]string{sliceYAML("gossip", "IPv4", "endpoints: [{addresses: [192.0.2.1, 192.0.2.2]}]")},
			[]string{"192.0.2.1:7947"},
		},
		"no endpoints": {[]string{sliceYAML("gossip", "IPv4", "endpoints: []")}, nil},
		"other Service": {
			[]string{sliceYAML("a-first-one", "IPv4", "endpoints: [{addresses: [192.0.2.9]}]"),
				sliceYAML("gossip", "IPv4", "endpoints: [{addresses: [192.0.2.1]}]")},
			[]string{"192.0.2.1:7947"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			namespace := server.Namespace(t)
			proxy := server.Proxy(t)
			for _, text := range test.slices {
				server.Apply(t, namespace, text)
			}
			family := discoveryv1.AddressTypeIPv4
			if name == "IPv6" {
				family = discoveryv1.AddressTypeIPv6
			}
			got, err := ServicePeers(t.Context(), newClient(t, proxy.Config()),
				types.NamespacedName{Namespace: namespace, Name: "gossip"}, family, 7947)
			if err != nil || !slices.Equal(got, test.want) {
				t.Errorf("got %q and the error %v, want %q", got, err, test.want)
			}
			requests := proxy.Requests()
			if len(requests) != 1 || requests[0].Class != "LIST endpointslices.discovery.k8s.io" ||
				requests[0].Query.Get("limit") != "1" {
				t.Errorf("requests: %+v, want one LIST with limit 1", requests)
			}
		})
	}
}

func TestServicePeersReadsOneSlice(t *testing.T) {
	server := apiserver.Shared(t)
	namespace := server.Namespace(t)
	for i := range 3 {
		server.Apply(t, namespace, sliceYAML("gossip", "IPv4", fmt.Sprintf("endpoints: [{addresses: [192.0.2.%d]}]", i+1)))
	}
	got, err := ServicePeers(t.Context(), newClient(t, server.Config()), types.NamespacedName{Namespace: namespace, Name: "gossip"},
		discoveryv1.AddressTypeIPv4, 7947)
	if err != nil || len(got) != 1 {
		t.Errorf("got %q and the error %v, want the peers of one slice", got, err)
	}
}

// Slices of the other address family are unreachable, and may be listed first.
func TestServicePeersDualStack(t *testing.T) {
	server := apiserver.Shared(t)
	namespace := server.Namespace(t)
	peersOf := func(family discoveryv1.AddressType) string {
		got, err := ServicePeers(t.Context(), newClient(t, server.Config()),
			types.NamespacedName{Namespace: namespace, Name: "gossip"}, family, 7947)
		return fmt.Sprint(got, err)
	}
	server.Apply(t, namespace, sliceYAML("gossip", "IPv6", `endpoints: [{addresses: ["2001:db8::1"]}]`))
	if got := peersOf(discoveryv1.AddressTypeIPv4); !strings.Contains(got,
		"has IPv6 endpoints, but this agent gossips over IPv4") {
		t.Errorf("unexpected peers and error: %s", got)
	}

	// An empty slice of the right family is not an error.
	server.Apply(t, namespace, sliceYAML("gossip", "IPv4", "endpoints: []"))
	if got := peersOf(discoveryv1.AddressTypeIPv4); got != "[] <nil>" {
		t.Errorf("unexpected peers and error: %s", got)
	}

	// With endpoints of both families, each family gets its own peers.
	server.Apply(t, namespace, sliceYAML("gossip", "IPv4", "endpoints: [{addresses: [192.0.2.1]}]"))
	if got := peersOf(discoveryv1.AddressTypeIPv4); got != "[192.0.2.1:7947] <nil>" {
		t.Errorf("unexpected peers and error: %s", got)
	}
	if got := peersOf(discoveryv1.AddressTypeIPv6); got != "[[2001:db8::1]:7947] <nil>" {
		t.Errorf("unexpected peers and error: %s", got)
	}
}

func TestServicePeersErrors(t *testing.T) {
	server := apiserver.Shared(t)
	namespace := server.Namespace(t)
	service := types.NamespacedName{Namespace: namespace, Name: "gossip"}
	_, err := ServicePeers(t.Context(), newClient(t, server.Config()), service, discoveryv1.AddressTypeIPv4, 7947)
	if err == nil || !strings.Contains(err.Error(), "Service "+namespace+"/gossip") ||
		!strings.Contains(err.Error(), "has no EndpointSlices") {
		t.Errorf("without a slice: %v", err)
	}
	user := apiserver.Unique("peers-reader")
	_, err = ServicePeers(t.Context(), newClient(t, server.As(user)), service, discoveryv1.AddressTypeIPv4, 7947)
	if err == nil || !strings.Contains(err.Error(),
		`resources: ["endpointslices"], verbs: ["list"]} in a Role in namespace `+namespace) {
		t.Errorf("without permission: %v", err)
	}
}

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
	roster, err := ServiceRoster(newClient(t, server.Config()), service)(t.Context(), nil)
	framework.Equal(t, err, nil)
	framework.Equal(t, sets.List(roster.Expected), []string{"serving"})
	// All members claim the same address, which belongs only to the endpoint of the node "unready".
	address := netip.MustParseAddrPort("192.0.2.2:7947")
	members := []*gossip.Member{{Name: "serving", Address: address}, {Name: "unready", Address: address}, {Name: "unknown", Address: address}}
	framework.Equal(t, namesOf(roster.verify(members)), []string{"unready"})
}
