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

var allocatedIPs atomic.Int32

var reserveSubnet = sync.OnceValue(func() subnetReservation {
	for i := range loopbackSubnets {
		number := 1 + (os.Getpid()+i)%loopbackSubnets
		if listener, err := net.Listen("tcp", fmt.Sprintf("127.%d.0.1:7947", number)); err == nil {
			return subnetReservation{number: number, listener: listener}
		}
	}
	panic("all loopback subnets are reserved by other test processes")
})

// LoopbackIP returns an IP in 127.0.0.0/8 that is unique across all calls in all running test processes.
func LoopbackIP() string {
	n := allocatedIPs.Add(1)
	return fmt.Sprintf("127.%d.%d.%d", reserveSubnet().number, 1+n/250, 1+n%250)
}
