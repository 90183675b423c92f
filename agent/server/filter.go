package server

import (
	"net"
	"net/http"
	"net/netip"
	"path"
	"strings"
)

// filterRequests allows only GET and HEAD requests for canonical paths. On loopback, it also checks the Host header to
// prevent DNS rebinding.
func filterRequests(handler http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("X-Content-Type-Options", "nosniff")
		w.Header().Set("Cache-Control", "no-store")
		switch {
		case r.Method != http.MethodGet && r.Method != http.MethodHead:
			w.Header().Set("Allow", "GET, HEAD")
			http.Error(w, "this endpoint is read-only; use GET or HEAD", http.StatusMethodNotAllowed)
		case onLoopback(r) && !isIPOrLocalhost(r.Host):
			http.Error(w, "on a loopback address the Host header must be an IP address or localhost", http.StatusForbidden)
		case !isCanonicalPath(r):
			// Authorization is by path, so one path must not resolve to another.
			http.Error(w, "the path must be canonical, without .. or %2F", http.StatusBadRequest)
		default:
			handler.ServeHTTP(w, r)
		}
	})
}

// isCanonicalPath reports whether the path is clean and has no unnecessary escapes.
func isCanonicalPath(r *http.Request) bool {
	p := r.URL.Path
	clean := path.Clean(p)
	isClean := p == clean || (p == clean+"/" && clean != "/") // path.Clean strips a trailing slash, which is allowed
	return r.URL.RawPath == "" && strings.HasPrefix(p, "/") && isClean
}

// isProbePath reports whether path is a health check. These need no token, because the kubelet sends none.
func isProbePath(path string) bool { return path == "/healthz" || path == "/readyz" }

// onLoopback reports whether the request arrived on a loopback address. It returns true if the address is unknown.
func onLoopback(r *http.Request) bool {
	local, _ := r.Context().Value(http.LocalAddrContextKey).(net.Addr)
	return local == nil || isLoopback(local)
}

// isLoopback reports whether a is a loopback address. It returns true if a is not an IP address with a port.
func isLoopback(a net.Addr) bool {
	address, err := netip.ParseAddrPort(a.String())
	return err != nil || address.Addr().Unmap().IsLoopback()
}

// isIPOrLocalhost reports whether a Host header, with or without a port, has an IP address or localhost.
func isIPOrLocalhost(host string) bool {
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
