package apiserver

import (
	"fmt"
	"net"
	"os"
	"sync"
	"sync/atomic"
)

// loopbackSubnets is the number of /16 subnets of 127.0.0.0/8 that test processes can reserve.
const loopbackSubnets = 250

// subnetReservation reserves 127.<number>.0.0/16 for this process by listening on a fixed port in it.
type subnetReservation struct {
	number   int
	listener net.Listener // kept reachable, so that the garbage collector does not close it
}

// allocatedIPs counts the calls of LoopbackIP.
var allocatedIPs atomic.Int32

// reserveSubnet returns the subnet of this process, and reserves it on the first call. The search starts at a subnet
// that depends on the PID, so that processes rarely compete for the same one.
var reserveSubnet = sync.OnceValue(func() subnetReservation {
	for i := range loopbackSubnets {
		number := 1 + (os.Getpid()+i)%loopbackSubnets
		listener, err := net.Listen("tcp", fmt.Sprintf("127.%d.0.1:7947", number))
		if err == nil {
			return subnetReservation{number: number, listener: listener}
		}
	}
	panic("all loopback subnets are reserved by other test processes")
})

// LoopbackIP returns an IP in 127.0.0.0/8 that is unique across all calls in all running test processes.
func LoopbackIP() string {
	// This process has reserved 127.N.0.0/16 by listening on 127.N.0.1. The last two octets count the calls. Both
	// octets start at 1, which skips 127.N.0.1 and all addresses that end in 0.
	const ipsPerBlock = 250
	n := allocatedIPs.Add(1)
	thirdOctet := 1 + n/ipsPerBlock
	fourthOctet := 1 + n%ipsPerBlock
	return fmt.Sprintf("127.%d.%d.%d", reserveSubnet().number, thirdOctet, fourthOctet)
}
