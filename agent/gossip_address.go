package agent

import (
	"cmp"
	"fmt"
	"net/netip"

	discoveryv1 "k8s.io/api/discovery/v1"

	"github.com/unstale/unstale/agent/config"
)

// hostIPEnv is set to status.hostIP in the agent's pod.
const hostIPEnv = "HOST_IP"

// gossipAddresses returns the IPs to bind and to advertise. hostIP is the value of HOST_IP.
func gossipAddresses(cfg config.Gossip, hostIP string) (bind, advertise string, err error) {
	bind, advertise = cfg.BindAddress, cfg.AdvertiseAddress
	if ip, err := netip.ParseAddr(bind); advertise == "" && err == nil && !ip.IsUnspecified() {
		advertise = bind
	}
	if bind != "" && advertise != "" {
		return bind, advertise, nil
	}

	ip, err := netip.ParseAddr(hostIP)
	if err != nil || ip.IsUnspecified() {
		return "", "", fmt.Errorf(
			"no address for gossip: set gossip.bindAddress or the environment variable %s (now %q) to this node's IP address",
			hostIPEnv, hostIP)
	}
	return cmp.Or(bind, ip.String()), cmp.Or(advertise, ip.String()), nil
}

func familyOf(address string) discoveryv1.AddressType {
	if ip, err := netip.ParseAddr(address); err == nil && !ip.Unmap().Is4() {
		return discoveryv1.AddressTypeIPv6
	}
	return discoveryv1.AddressTypeIPv4
}
