package server

import (
	"net/http"
	"net/http/pprof"
)

// NewHandler returns the handler of the debug server: health checks, the status page, the debug API and, if profiling is
// set, /debug/pprof. It performs no authorization; Listen adds that.
func NewHandler(v *View, profiling bool) http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("/healthz", serveHealthz)
	mux.HandleFunc("/readyz", v.serveReadyz)

	debug := http.NewServeMux()
	registerPage(debug, v)
	registerDebugAPI(debug, v)
	mux.Handle("/", limitConcurrency(debug, maxDebugRequests))

	if profiling {
		profiles := http.NewServeMux()
		profiles.HandleFunc("/debug/pprof/", pprof.Index)
		profiles.HandleFunc("/debug/pprof/cmdline", pprof.Cmdline)
		profiles.HandleFunc("/debug/pprof/profile", pprof.Profile)
		profiles.HandleFunc("/debug/pprof/symbol", pprof.Symbol)
		profiles.HandleFunc("/debug/pprof/trace", pprof.Trace)
		mux.Handle("/debug/pprof/", limitConcurrency(profiles, maxProfileRequests))
	}
	return mux
}
