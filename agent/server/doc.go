// Package server serves an agent's read-only HTTP endpoints: health checks, metrics, the debug API and the status page.
// Except on loopback, the debug server requires TLS and a bearer token. Connections and requests are limited, so that a
// client cannot make the kubelet's probes fail.
package server
