package agent

import (
	"strings"
	"testing"

	"github.com/unstale/unstale/agent/config"
)

// TestGossipAddresses verifies the addresses that gossip binds and advertises, for each combination of configured
// addresses and HOST_IP. The API server is on loopback, so the route to it never yields a usable address. A loopback IP
// is accepted only if it is set explicitly.
func TestGossipAddresses(t *testing.T) {
	const loopbackServer = "https://127.0.0.1:6443" // other nodes cannot reach a loopback address
	for name, test := range map[string]struct {
		bind, advertise, hostIP string
		wantBind, wantAdvertise string
		wantError               string
	}{
		"both addresses set": {
			bind:          "192.0.2.1",
			advertise:     "198.51.100.1",
			wantBind:      "192.0.2.1",
			wantAdvertise: "198.51.100.1",
		},
		"bind address is advertised": {
			bind:          "192.0.2.1",
			hostIP:        "192.0.2.9",
			wantBind:      "192.0.2.1",
			wantAdvertise: "192.0.2.1",
		},
		"explicit loopback": {
			bind:          "127.0.0.5",
			wantBind:      "127.0.0.5",
			wantAdvertise: "127.0.0.5",
		},
		"all IPv4 addresses": {
			bind:          "0.0.0.0",
			hostIP:        "192.0.2.9",
			wantBind:      "0.0.0.0",
			wantAdvertise: "192.0.2.9",
		},
		"all addresses": {
			bind:          "::",
			hostIP:        "2001:db8::9",
			wantBind:      "::",
			wantAdvertise: "2001:db8::9",
		},
		"wildcard with advertise address": {
			bind:          "0.0.0.0",
			advertise:     "198.51.100.1",
			wantBind:      "0.0.0.0",
			wantAdvertise: "198.51.100.1",
		},
		"HOST_IP": {
			hostIP:        "192.0.2.9",
			wantBind:      "192.0.2.9",
			wantAdvertise: "192.0.2.9",
		},
		"loopback HOST_IP": {
			hostIP:        "127.0.0.1",
			wantBind:      "127.0.0.1",
			wantAdvertise: "127.0.0.1",
		},
		"advertise address only": {
			advertise:     "198.51.100.1",
			hostIP:        "192.0.2.9",
			wantBind:      "192.0.2.9",
			wantAdvertise: "198.51.100.1",
		},
		"invalid HOST_IP": {
			hostIP:    "node-1",
			wantError: `HOST_IP must hold this node's IP address, got "node-1"`,
		},
		"wildcard HOST_IP": {
			hostIP:    "0.0.0.0",
			wantError: "HOST_IP must hold this node's IP address",
		},
		"loopback route": {
			wantError: "set gossip.bindAddress or the environment variable HOST_IP",
		},
		"wildcard with loopback route": {
			bind:      "0.0.0.0",
			wantError: "over loopback (" + loopbackServer + ")",
		},
		"unused HOST_IP is ignored": {
			bind:          "192.0.2.1",
			hostIP:        "node-1",
			wantBind:      "192.0.2.1",
			wantAdvertise: "192.0.2.1",
		},
	} {
		t.Run(name, func(t *testing.T) {
			getenv := func(name string) string {
				if name == "HOST_IP" {
					return test.hostIP
				}
				return ""
			}
			cfg := config.Gossip{BindAddress: test.bind, AdvertiseAddress: test.advertise}

			bind, advertise, err := gossipAddresses(cfg, loopbackServer, getenv)
			if test.wantError != "" {
				if err == nil || !strings.Contains(err.Error(), test.wantError) {
					t.Errorf("got the error %v, want one with %q", err, test.wantError)
				}
				return
			}
			if err != nil || bind != test.wantBind || advertise != test.wantAdvertise {
				t.Errorf("got %q, %q and the error %v, want %q and %q",
					bind, advertise, err, test.wantBind, test.wantAdvertise)
			}
		})
	}
}

// TestFamilyOf verifies the address family of an IP. An IPv4-mapped IPv6 address counts as IPv4.
func TestFamilyOf(t *testing.T) {
	for ip, want := range map[string]string{"192.0.2.1": "IPv4", "::ffff:192.0.2.1": "IPv4", "2001:db8::1": "IPv6"} {
		if got := familyOf(ip); string(got) != want {
			t.Errorf("familyOf(%s) = %s, want %s", ip, got, want)
		}
	}
}

// TestRouteAddress verifies that routeAddress accepts each form of an API server address in a kubeconfig, and that its
// errors name the address.
func TestRouteAddress(t *testing.T) {
	valid := []string{
		"https://127.0.0.1:6443",
		"127.0.0.1",
		"127.0.0.1:6443",
		"https://127.0.0.1/cluster/a",
		"http://127.0.0.1:8080",
	}
	for _, server := range valid {
		ip, err := routeAddress(server)
		if err != nil || ip.String() != "127.0.0.1" {
			t.Errorf("%s: got %s and the error %v, want 127.0.0.1", server, ip, err)
		}
	}

	invalid := []string{"https://a b", "https://name.invalid:6443"}
	for _, server := range invalid {
		ip, err := routeAddress(server)
		if err == nil || !strings.Contains(err.Error(), server) {
			t.Errorf("%s: got %s and the error %v, want one that names it", server, ip, err)
		}
	}
}
