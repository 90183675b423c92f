// Package server serves an agent's read-only HTTP endpoints: health checks, metrics, the debug API and the status page.
//
// Unless it listens on loopback, the debug server requires TLS, and a bearer token for everything but health checks.
// Connections and requests are limited, so that a client cannot make the kubelet's probes fail.
//
// The status page is rendered from assets/page.html, with the data that page_model.go derives from a View.
package server
