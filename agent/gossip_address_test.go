package agent

import (
	"strings"
	"testing"

	"github.com/unstale/unstale/agent/config"
)

// TestGossipAddresses verifies the addresses that gossip binds and advertises, for each combination of configured
// addresses and HOST_IP.
func TestGossipAddresses(t *testing.T) {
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
			wantError: `HOST_IP (now "node-1")`,
		},
		"wildcard HOST_IP": {
			hostIP:    "0.0.0.0",
			wantError: `HOST_IP (now "0.0.0.0")`,
		},
		"no address": {
			wantError: "set gossip.bindAddress or the environment variable HOST_IP",
		},
		"wildcard without HOST_IP": {
			bind:      "0.0.0.0",
			wantError: "no address for gossip",
		},
		"unused HOST_IP is ignored": {
			bind:          "192.0.2.1",
			hostIP:        "node-1",
			wantBind:      "192.0.2.1",
			wantAdvertise: "192.0.2.1",
		},
	} {
		t.Run(name, func(t *testing.T) {
			cfg := config.Gossip{BindAddress: test.bind, AdvertiseAddress: test.advertise}

			bind, advertise, err := gossipAddresses(cfg, test.hostIP)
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
