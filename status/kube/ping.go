package kube

import (
	"net/http"
	"sync"
	"time"

	utilnet "k8s.io/apimachinery/pkg/util/net"
)

// pingMu guards the field HTTP2 of the transports, which client-go shares between clients.
var pingMu sync.Mutex

// keepPings makes client-go's transport notice a dead connection even after its CA file has changed. client-go then clones the
// transport, and Go 1.27 copies the field HTTP2, but not the private settings through which client-go asks for the same pings.
// Delete this once TestDeadConnectionIsReplaced passes without it.
func keepPings(outer http.RoundTripper) http.RoundTripper {
	switch inner := outer.(type) {
	case utilnet.RoundTripperWrapper:
		keepPings(inner.WrappedRoundTripper())
	case *http.Transport:
		pingMu.Lock()
		defer pingMu.Unlock()
		if inner.HTTP2 == nil {
			inner.HTTP2 = &http.HTTP2Config{SendPingTimeout: 30 * time.Second, PingTimeout: 15 * time.Second}
		}
	}
	return outer
}
