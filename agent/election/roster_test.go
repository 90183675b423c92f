package election

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"testing"

	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/client-go/rest"
	"sigs.k8s.io/yaml"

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

func TestMain(m *testing.M) {
	framework.ExtendDeadlines()
	m.Run()
}

// defaultGossipPort is the port that the tests pass to ServicePeers.
const defaultGossipPort = 7947

var gossipService = types.NamespacedName{Namespace: "ns", Name: "gossip"}

// sliceYAML returns an EndpointSlice. lines holds its ports and endpoints.
func sliceYAML(family string, lines ...string) string {
	return "addressType: " + family + "\n" + strings.Join(lines, "\n")
}

// serveSlices returns a client for a fake API server that lists the EndpointSlices of gossipService, one per page. It
// also returns the queries that the server has received.
func serveSlices(t *testing.T, slices ...string) (*kube.Client, *[]url.Values) {
	var queries []url.Values
	return newClient(t, apiserver.HandlerConfig(func(w http.ResponseWriter, r *http.Request) {
		query := r.URL.Query()
		queries = append(queries, query)
		framework.Equal(t, r.URL.Path, "/apis/discovery.k8s.io/v1/namespaces/ns/endpointslices")
		framework.Equal(t, query.Get("labelSelector"), "kubernetes.io/service-name=gossip")

		list := discoveryv1.EndpointSliceList{}
		list.Kind, list.ResourceVersion = "EndpointSliceList", "1"
		page, _ := strconv.Atoi(query.Get("continue"))
		if page < len(slices) {
			list.Items = make([]discoveryv1.EndpointSlice, 1)
			framework.Equal(t, yaml.UnmarshalStrict([]byte(slices[page]), &list.Items[0]), nil)
		}
		if page+1 < len(slices) {
			list.Continue = strconv.Itoa(page + 1)
		}
		framework.Equal(t, json.NewEncoder(w).Encode(list), nil)
	})), &queries
}

func assertErrorContains(t *testing.T, err error, want string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("got the error %v, want one that contains %q", err, want)
	}
}

// TestServicePeers verifies which addresses and ports ServicePeers takes from an EndpointSlice. Without a port named
// "gossip", the peers have defaultGossipPort, which is 7947.
func TestServicePeers(t *testing.T) {
	for name, tc := range map[string]struct {
		family discoveryv1.AddressType // defaults to IPv4
		slices []string
		want   []string
	}{
		"IPv4 without ports": {
			slices: []string{sliceYAML("IPv4", "endpoints: [{addresses: [192.0.2.1]}, {addresses: [192.0.2.2]}]")},
			want:   []string{"192.0.2.1:7947", "192.0.2.2:7947"},
		},
		"IPv6": {
			family: discoveryv1.AddressTypeIPv6,
			slices: []string{sliceYAML("IPv6", `endpoints: [{addresses: ["2001:db8::1"]}]`)},
			want:   []string{"[2001:db8::1]:7947"},
		},
		"gossip port among other ports": {
			slices: []string{sliceYAML("IPv4",
				"ports: [{name: http, port: 80}, {name: gossip, port: 9000, protocol: UDP}]",
				"endpoints: [{addresses: [192.0.2.1]}]")},
			want: []string{"192.0.2.1:9000"},
		},
		"no gossip port": {
			slices: []string{sliceYAML("IPv4",
				"ports: [{name: http, port: 80}]",
				"endpoints: [{addresses: [192.0.2.1]}]")},
			want: []string{"192.0.2.1:7947"},
		},
		"unready endpoint": {
			slices: []string{sliceYAML("IPv4",
				"endpoints: [{addresses: [192.0.2.1], conditions: {ready: false, serving: false}}]")},
			want: []string{"192.0.2.1:7947"},
		},
		"additional addresses": {
			slices: []string{sliceYAML("IPv4", "endpoints: [{addresses: [192.0.2.1, 192.0.2.2]}]")},
			want:   []string{"192.0.2.1:7947"},
		},
		"no slices": {},
		"no endpoints": {
			slices: []string{sliceYAML("IPv4", "endpoints: []")},
			want:   nil,
		},
		"several slices": {
			slices: []string{
				sliceYAML("IPv4", "endpoints: [{addresses: [192.0.2.1]}]"),
				sliceYAML("IPv4", "endpoints: [{addresses: [192.0.2.2]}]"),
			},
			want: []string{"192.0.2.1:7947", "192.0.2.2:7947"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			client, _ := serveSlices(t, tc.slices...)
			family := cmp.Or(tc.family, discoveryv1.AddressTypeIPv4)
			got, err := ServicePeers(t.Context(), client, gossipService, family, defaultGossipPort)
			if err != nil || !slices.Equal(got, tc.want) {
				t.Errorf("got %q and the error %v, want %q", got, err, tc.want)
			}
		})
	}
}

// TestServicePeersPrefersServingEndpoints verifies that dead nodes neither hide the running agents nor crowd them out, and
// that ServicePeers does not read all slices of a large cluster.
func TestServicePeersPrefersServingEndpoints(t *testing.T) {
	// The addresses of serving endpoints start with "10.1.", and all others with "10.0.".
	var sliceCount int
	slice := func(size int, prefix, conditions string) string {
		sliceCount++
		lines := []string{"endpoints:"}
		for i := range size {
			lines = append(lines, fmt.Sprintf("- {addresses: [%s%d.%d], conditions: {%s}}", prefix, sliceCount, i, conditions))
		}
		return sliceYAML("IPv4", lines...)
	}
	serving := func(size int) string { return slice(size, "10.1.", "ready: true, serving: true") }
	unready := func(size int) string { return slice(size, "10.0.", "ready: true, serving: false") }
	terminating := func(size int) string { return slice(size, "10.0.", "ready: true, serving: true, terminating: true") }

	type result struct{ Serving, Others, Requests int }
	for name, tc := range map[string]struct {
		slices []string
		want   result
	}{
		"a dead node alone in a slice": {[]string{unready(1), serving(20)}, result{20, 1, 2}},
		"full slices of dead nodes":    {[]string{unready(100), unready(100), serving(1)}, result{1, 2, 3}},
		"dead nodes that are drained":  {[]string{terminating(100), serving(20)}, result{20, 2, 2}},
		"a new installation":           {[]string{unready(100), unready(20)}, result{0, 120, 2}},
		"a large cluster":              {[]string{serving(100), serving(100)}, result{100, 0, 1}},
		"slices that are half full":    {[]string{serving(50), serving(50), serving(50)}, result{100, 0, 2}},
	} {
		t.Run(name, func(t *testing.T) {
			client, queries := serveSlices(t, tc.slices...)
			peers, err := ServicePeers(t.Context(), client, gossipService, discoveryv1.AddressTypeIPv4, defaultGossipPort)
			framework.Equal(t, err, nil)
			others := slices.DeleteFunc(slices.Clone(peers), func(peer string) bool { return strings.HasPrefix(peer, "10.1.") })
			framework.Equal(t, result{len(peers) - len(others), len(others), len(*queries)}, tc.want)
			framework.Equal(t, (*queries)[0].Get("limit"), "1")
		})
	}
}

// TestServicePeersDualStack verifies that ServicePeers skips the slices of the other address family. Those slices may
// be listed first, but their endpoints are unreachable. No slice has ports, so the peers get defaultGossipPort (7947).
func TestServicePeersDualStack(t *testing.T) {
	listPeers := func(family discoveryv1.AddressType, slices ...string) ([]string, error) {
		client, _ := serveSlices(t, slices...)
		return ServicePeers(t.Context(), client, gossipService, family, defaultGossipPort)
	}
	ipv6 := sliceYAML("IPv6", `endpoints: [{addresses: ["2001:db8::1"]}]`)
	emptyIPv4 := sliceYAML("IPv4", "endpoints: []")
	ipv4 := sliceYAML("IPv4", "endpoints: [{addresses: [192.0.2.1]}]")

	// A Service that has only the other family is an error.
	_, err := listPeers(discoveryv1.AddressTypeIPv4, ipv6)
	assertErrorContains(t, err, "has IPv6 endpoints, but this agent gossips over IPv4")

	// An empty slice of the right family is not an error.
	peers, err := listPeers(discoveryv1.AddressTypeIPv4, ipv6, emptyIPv4)
	framework.Equal(t, err, nil)
	framework.Equal(t, len(peers), 0)

	// With endpoints of both families, each family gets its own peers.
	for family, want := range map[discoveryv1.AddressType]string{"IPv4": "192.0.2.1:7947", "IPv6": "[2001:db8::1]:7947"} {
		peers, err := listPeers(family, ipv6, emptyIPv4, ipv4)
		framework.Equal(t, err, nil)
		framework.Equal(t, peers, []string{want})
	}
}

// TestServicePeersErrors verifies that an error names the missing RBAC rule.
func TestServicePeersErrors(t *testing.T) {
	forbidden := apiserver.StatusFault(http.StatusForbidden, "Forbidden",
		`User "u" cannot list resource "endpointslices" in API group "discovery.k8s.io" in the namespace "ns"`)
	client := newClient(t, apiserver.HandlerConfig(func(w http.ResponseWriter, _ *http.Request) { forbidden.Respond(w) }))
	_, err := ServicePeers(t.Context(), client, gossipService, discoveryv1.AddressTypeIPv4, defaultGossipPort)
	assertErrorContains(t, err, `resources: ["endpointslices"], verbs: ["list"]} in a Role in namespace ns`)
}

// TestServiceRoster verifies two rules of the roster:
//   - An agent is expected only if its endpoint is serving and is not terminating.
//   - A member is verified if its name and IP match an endpoint, even an unready endpoint.
func TestServiceRoster(t *testing.T) {
	client, _ := serveSlices(t,
		sliceYAML("IPv4", "endpoints: [{nodeName: serving, addresses: [192.0.2.1]}]"),
		sliceYAML("IPv4", "endpoints: [{nodeName: unready, addresses: [192.0.2.2], conditions: {ready: true, serving: false}}]"),
		sliceYAML("IPv4", "endpoints: [{nodeName: terminating, addresses: [192.0.2.3], conditions: {terminating: true}}]"),
		sliceYAML("IPv4", "endpoints: [{addresses: [192.0.2.4]}]"))
	members := func() []*gossip.Member { return []*gossip.Member{{Name: "unready"}} }
	roster, err := ServiceRoster(client, gossipService, members)(t.Context())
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

// TestServiceRosterWithoutSlices verifies that the error names the Service.
func TestServiceRosterWithoutSlices(t *testing.T) {
	client, _ := serveSlices(t)
	members := func() []*gossip.Member { return []*gossip.Member{{Name: "self"}} }
	_, err := ServiceRoster(client, gossipService, members)(t.Context())
	assertErrorContains(t, err, "Service ns/gossip lists neither this agent nor")
}

// TestPeerRoster verifies that each peer is expected once, under the address by which its member is known.
func TestPeerRoster(t *testing.T) {
	noDNS := &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		return nil, errors.New("no DNS server")
	}}
	self := gossip.Member{Name: "self", Address: netip.MustParseAddrPort("192.0.2.1:7947")}
	for name, tc := range map[string]struct{ peers, want []string }{
		"none":                {want: []string{}},
		"without this agent":  {peers: []string{"192.0.2.2:7947", "[::ffff:192.0.2.2]:7947"}, want: []string{"192.0.2.2:7947"}},
		"this agent by name":  {peers: []string{"self:7947", "192.0.2.1:7947"}, want: []string{"192.0.2.1:7947"}},
		"dual-stack host":     {peers: []string{"localhost:7947"}, want: []string{"127.0.0.1:7947"}},
		"unresolved hostname": {peers: []string{"gone.invalid:7947"}, want: []string{"gone.invalid:7947"}},
	} {
		t.Run(name, func(t *testing.T) {
			roster, err := PeerRoster(tc.peers, noDNS, func() gossip.Member { return self })(t.Context())
			framework.Equal(t, err, nil)
			framework.Equal(t, sets.List(roster.Expected), tc.want)
		})
	}
}
