package server

import "net/http"

// NewHandler returns the handler of the debug server: health checks, the status page and the debug API. It performs
// no authorization; Listen adds that.
func NewHandler(v *View) http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("/healthz", serveHealthz)
	mux.HandleFunc("/readyz", v.serveReadyz)

	debug := http.NewServeMux()
	registerPage(debug, v)
	registerDebugAPI(debug, v)
	mux.Handle("/", limitConcurrency(debug, maxDebugRequests))
	return mux
}
