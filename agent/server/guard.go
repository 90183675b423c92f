package server

import (
	"net"
	"net/http"
	"net/netip"
	"path"
	"strings"
	"time"
)

// guard lets only reading requests through, and on loopback only those that mean loopback: a web page can make a
// browser on this host send requests to 127.0.0.1 under a name of the page's choice, and read the answers as its own.
func guard(handler http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("X-Content-Type-Options", "nosniff")
		w.Header().Set("Cache-Control", "no-store")
		switch {
		case r.Method != http.MethodGet && r.Method != http.MethodHead:
			w.Header().Set("Allow", "GET, HEAD")
			http.Error(w, "only GET and HEAD: nothing can be changed here", http.StatusMethodNotAllowed)
		case onLoopback(r) && !namesAddress(r.Host):
			http.Error(w, "on a loopback address the Host header must be an IP address or localhost",
				http.StatusForbidden)
		case !plainPath(r):
			// Whoever may read one path must not reach another one by it.
			http.Error(w, "the path must be written plainly, without .. or %2F", http.StatusBadRequest)
		default:
			handler.ServeHTTP(w, r)
		}
	})
}

// plainPath reports whether the path has one form only.
func plainPath(r *http.Request) bool {
	p := r.URL.Path
	clean := path.Clean(p)
	return r.URL.RawPath == "" && strings.HasPrefix(p, "/") && (p == clean || p == clean+"/" && clean != "/")
}

// isHealth reports whether a path is what a kubelet asks, which has no token.
func isHealth(path string) bool { return path == "/healthz" || path == "/readyz" }

// onLoopback reports whether the request came in on a loopback address. If that cannot be told it counts as one.
func onLoopback(r *http.Request) bool {
	local, _ := r.Context().Value(http.LocalAddrContextKey).(net.Addr)
	return local == nil || isLoopback(local)
}

func isLoopback(a net.Addr) bool {
	address, err := netip.ParseAddrPort(a.String())
	return err != nil || address.Addr().Unmap().IsLoopback()
}

// namesAddress reports whether a Host header, with or without a port, has an IP address or localhost.
func namesAddress(host string) bool {
	if name, _, err := net.SplitHostPort(host); err == nil {
		host = name
	} else if strings.HasPrefix(host, "[") && strings.HasSuffix(host, "]") {
		host = host[1 : len(host)-1]
	}
	if strings.EqualFold(host, "localhost") {
		return true
	}
	_, err := netip.ParseAddr(host)
	return err == nil
}

const (
	// maxAnswers is how many debug answers are made and sent at once. One about 10,000 keys takes up to 14 MB while it
	// is made.
	maxAnswers = 2
	// answerWait is how long a request waits for that.
	answerWait = 2 * time.Second
)

// fewAtOnce lets so many requests through at a time; others are told to come again.
func fewAtOnce(handler http.Handler, most int) http.Handler {
	places := make(chan struct{}, most)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		timer := time.NewTimer(answerWait)
		defer timer.Stop()
		select {
		case places <- struct{}{}:
			defer func() { <-places }()
			handler.ServeHTTP(w, r)
		case <-timer.C:
			tryAgain(w)
		case <-r.Context().Done():
		}
	})
}

// tryAgain is the answer to one request too many.
func tryAgain(w http.ResponseWriter) {
	w.Header().Set("Retry-After", "1")
	http.Error(w, "others are being answered; try again", http.StatusServiceUnavailable)
}
