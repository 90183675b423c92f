package agent

import (
	"cmp"
	"fmt"
	"net"
	"net/netip"

	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/rest"

	"github.com/unstale/unstale/agent/config"
)

// hostIPEnv is set to status.hostIP in the agent's pod.
const hostIPEnv = "HOST_IP"

// gossipAddresses returns the IPs to bind and to advertise. apiServer is a rest.Config.Host.
func gossipAddresses(cfg config.Gossip, apiServer string, getenv func(string) string) (bind, advertise string, err error) {
	bind, advertise = cfg.BindAddress, cfg.AdvertiseAddress
	if ip, err := netip.ParseAddr(bind); advertise == "" && err == nil && !ip.IsUnspecified() {
		advertise = bind
	}
	if bind != "" && advertise != "" {
		return bind, advertise, nil
	}

	nodeIP, err := nodeAddress(apiServer, getenv)
	if err != nil {
		return "", "", err
	}
	return cmp.Or(bind, nodeIP), cmp.Or(advertise, nodeIP), nil
}

// nodeAddress returns this node's IP: HOST_IP if it is set, or else the source IP of the route to the API server.
func nodeAddress(apiServer string, getenv func(string) string) (string, error) {
	if value := getenv(hostIPEnv); value != "" {
		ip, err := netip.ParseAddr(value)
		if err != nil || ip.IsUnspecified() {
			return "", fmt.Errorf(
				"the environment variable %s must hold this node's IP address, got %q; correct it, or set gossip.bindAddress",
				hostIPEnv, value)
		}
		return ip.String(), nil
	}

	ip, err := routeAddress(apiServer)
	if err != nil {
		return "", fmt.Errorf(
			"no address for gossip: neither gossip.bindAddress nor the environment variable %s is set, and %w",
			hostIPEnv, err)
	}
	if ip.IsLoopback() {
		return "", fmt.Errorf(
			"no address for gossip: the API server is reached over loopback (%s), where other nodes cannot reach this one; set gossip.bindAddress or the environment variable %s",
			apiServer, hostIPEnv)
	}
	return ip.String(), nil
}

// routeAddress returns the source IP of the route to the API server, without contacting it.
func routeAddress(apiServer string) (netip.Addr, error) {
	serverURL, _, err := rest.DefaultServerURL(apiServer, "", schema.GroupVersion{}, true)
	if err != nil {
		return netip.Addr{}, fmt.Errorf("parse API server address %q: %w", apiServer, err)
	}
	port := cmp.Or(serverURL.Port(), "443") // the port does not affect the route

	// Connecting a UDP socket selects a route and a source IP, but sends no packet.
	conn, err := net.Dial("udp", net.JoinHostPort(serverURL.Hostname(), port))
	if err != nil {
		return netip.Addr{}, fmt.Errorf("no route to the API server %s: %w", apiServer, err)
	}
	defer conn.Close()
	return conn.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap(), nil
}

func familyOf(address string) discoveryv1.AddressType {
	if ip, err := netip.ParseAddr(address); err == nil && !ip.Unmap().Is4() {
		return discoveryv1.AddressTypeIPv6
	}
	return discoveryv1.AddressTypeIPv4
}
