package apiserver

import (
	"fmt"
	"net"
	"os"
	"sync"
	"sync/atomic"
)

// networks are the /16 networks of 127.0.0.0/8 from which addresses are given out, one for each process.
const networks = 250

var addresses atomic.Int32

// A network is one that is this process's as long as it listens there.
type network struct {
	number int
	claim  net.Listener
}

var ownNetwork = sync.OnceValue(func() network {
	for n := range networks {
		number := 1 + (os.Getpid()+n)%networks
		if claim, err := net.Listen("tcp", fmt.Sprintf("127.%d.0.1:7947", number)); err == nil {
			return network{number, claim}
		}
	}
	panic("each network of 127.0.0.0/8 is in use by another test")
})

// LoopbackIP is an address of this machine, in 127.0.0.0/8, that no other call gets, in this process or in another one
// that runs at the same time.
func LoopbackIP() string {
	n := addresses.Add(1)
	return fmt.Sprintf("127.%d.%d.%d", ownNetwork().number, 1+n/250, 1+n%250)
}
