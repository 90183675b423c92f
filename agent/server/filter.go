package server

import (
	"net"
	"net/http"
	"net/netip"
	"path"
	"strings"
)

// filterRequests rejects writes and ambiguous requests, and marks all responses as uncacheable.
func filterRequests(handler http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("X-Content-Type-Options", "nosniff")
		w.Header().Set("Cache-Control", "no-store")
		switch {
		case r.Method != http.MethodGet && r.Method != http.MethodHead:
			w.Header().Set("Allow", "GET, HEAD")
			http.Error(w, "this endpoint is read-only; use GET or HEAD", http.StatusMethodNotAllowed)
		case onLoopback(r) && !isIPOrLocalhost(r.Host):
			// Loopback needs no token, so a web page could otherwise read it by pointing its own name at 127.0.0.1.
			http.Error(w, "on a loopback address the Host header must be an IP address or localhost", http.StatusForbidden)
		case !isCanonicalPath(r):
			// Authorization is by path, so one path must not resolve to another.
			http.Error(w, "the path must be canonical, without .. or %2F", http.StatusBadRequest)
		default:
			handler.ServeHTTP(w, r)
		}
	})
}

func isCanonicalPath(r *http.Request) bool {
	// net/url sets RawPath only if the path was sent in an encoding other than the default one.
	if r.URL.RawPath != "" || !strings.HasPrefix(r.URL.Path, "/") {
		return false
	}

	canonical := path.Clean(r.URL.Path)
	if canonical != "/" && strings.HasSuffix(r.URL.Path, "/") {
		canonical += "/" // restore the trailing slash that path.Clean removed
	}
	return r.URL.Path == canonical
}

// isProbePath reports whether urlPath is a health check. These need no token, because the kubelet sends none.
func isProbePath(urlPath string) bool { return urlPath == "/healthz" || urlPath == "/readyz" }

// onLoopback reports whether the request arrived on a loopback address. It returns true if the address is unknown, which
// happens only if the request did not come from an http.Server.
func onLoopback(r *http.Request) bool {
	local, _ := r.Context().Value(http.LocalAddrContextKey).(net.Addr)
	return local == nil || isLoopback(local)
}

// isLoopback reports whether the address is a loopback address. An address that does not parse as IP:port counts as
// loopback. The TCP listeners that Listen creates never have such an address.
func isLoopback(a net.Addr) bool {
	address, err := netip.ParseAddrPort(a.String())
	return err != nil || address.Addr().Unmap().IsLoopback()
}

// isIPOrLocalhost reports whether a Host header, with or without a port, has an IP address or localhost.
func isIPOrLocalhost(host string) bool {
	if name, _, err := net.SplitHostPort(host); err == nil {
		host = name
	} else if strings.HasPrefix(host, "[") && strings.HasSuffix(host, "]") {
		host = host[1 : len(host)-1] // an IPv6 address without a port
	}

	if strings.EqualFold(host, "localhost") {
		return true
	}
	_, err := netip.ParseAddr(host)
	return err == nil
}
