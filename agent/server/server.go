package server

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log"
	"net"
	"net/http"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/internal/deadline"
)

const (
	// requestTimeout limits each step before a request is served: reading it, and reviewing its token.
	requestTimeout = 5 * time.Second
	// shutdownTimeout is how long active requests can continue during shutdown.
	shutdownTimeout = 1500 * time.Millisecond
)

// Servers holds the agent's debug and metrics servers.
type Servers struct {
	servers []*httpServer
}

type httpServer struct {
	field    string // configuration field that sets the address, for error messages
	listener net.Listener
	server   *http.Server
}

// Options configures Servers.
type Options struct {
	config.HTTP
	View       *View
	Metrics    http.Handler
	Authorizer *Authorizer // required if a server uses TLS
	Log        *zap.Logger
}

// Listen binds the addresses of the debug server and the metrics server, so that conflicts are detected at startup. A
// server without an address is disabled. Call Run to start serving; Run also releases the addresses. If Listen fails,
// no address remains bound.
//
// The debug server requires TLS and a bearer token unless it listens on loopback. The metrics server requires both if
// SecureMetrics is set.
func Listen(o Options) (*Servers, error) {
	s := &Servers{}
	if o.DebugAddress != "" {
		handler := NewHandler(o.View)
		needsAuth := func(a net.Addr) bool { return !isLoopback(a) }
		if err := s.listen("http.debugAddress", o.DebugAddress, handler, o, needsAuth); err != nil {
			return nil, err
		}
	}

	if o.MetricsAddress != "" {
		handler := http.NewServeMux()
		handler.Handle("/metrics", o.Metrics)
		handler.HandleFunc("/healthz", serveHealthz)
		needsAuth := func(net.Addr) bool { return o.SecureMetrics }
		if err := s.listen("http.metricsAddress", o.MetricsAddress, handler, o, needsAuth); err != nil {
			s.close()
			return nil, err
		}
	}
	return s, nil
}

// listen adds a server. If needsAuth returns true for the bound address, the server requires TLS and a bearer token.
func (s *Servers) listen(field, address string, handler http.Handler, o Options, needsAuth func(net.Addr) bool) error {
	listener, err := net.Listen("tcp", address)
	if err != nil {
		const hint = `stop the process that uses it, set another address, or set "" to disable the server`
		return fmt.Errorf("%s: cannot listen on %s: %w; %s", field, address, err, hint)
	}

	if needsAuth(listener.Addr()) {
		certs, err := newCertificateProvider(o.HTTP, o.View.Node, o.Log)
		if err != nil {
			listener.Close()
			return err
		}
		listener = tls.NewListener(listener, &tls.Config{
			MinVersion:     tls.VersionTLS12,
			NextProtos:     []string{"http/1.1"},
			GetCertificate: certs.getCertificate,
		})
		handler = o.Authorizer.withAuth(handler)
	}

	s.servers = append(s.servers, &httpServer{field: field, listener: listener, server: newLimitedServer(handler, o.Log)})
	return nil
}

func newLimitedServer(handler http.Handler, logger *zap.Logger) *http.Server {
	conns := &connTracker{}
	return &http.Server{
		// AllowQuerySemicolons keeps the server from logging each query that contains a semicolon.
		Handler:           http.AllowQuerySemicolons(conns.limitRequests(filterRequests(handler))),
		ReadHeaderTimeout: deadline.Of(requestTimeout),
		ReadTimeout:       deadline.Of(requestTimeout),
		WriteTimeout:      deadline.Of(4 * requestTimeout),
		IdleTimeout:       2 * time.Minute, // outlasts the usual scrape intervals
		MaxHeaderBytes:    16 << 10,
		ConnState:         conns.onStateChange,
		ConnContext:       conns.connContext,
		ErrorLog:          log.New(errorLogWriter{log: logger}, "", 0),
	}
}

// errorLogWriter forwards http.Server.ErrorLog to zap. Clients can trigger most messages, so only panics are logged as
// errors.
type errorLogWriter struct{ log *zap.Logger }

func (l errorLogWriter) Write(text []byte) (int, error) {
	logFunc := l.log.Debug
	if bytes.Contains(text, []byte("panic")) {
		logFunc = l.log.Error
	}
	logFunc("HTTP server error", zap.ByteString("message", bytes.TrimSpace(text)))
	return len(text), nil
}

// close releases the addresses of servers that were never run.
func (s *Servers) close() {
	for _, srv := range s.servers {
		srv.listener.Close()
	}
}

// Run serves until ctx is done or a server fails, and then waits up to shutdownTimeout for active requests. It returns
// the error of the failed server, if any.
func (s *Servers) Run(ctx context.Context) error {
	errCh := make(chan error, len(s.servers))
	var wg sync.WaitGroup
	for _, srv := range s.servers {
		wg.Go(func() {
			if err := srv.server.Serve(srv.listener); !errors.Is(err, http.ErrServerClosed) {
				errCh <- fmt.Errorf("%s: serve on %s: %w", srv.field, srv.listener.Addr(), err)
			}
		})
	}

	var err error
	select {
	case <-ctx.Done():
	case err = <-errCh:
	}

	shutdownCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), deadline.Of(shutdownTimeout))
	defer cancel()
	for _, srv := range s.servers {
		wg.Go(func() {
			if err := srv.server.Shutdown(shutdownCtx); err != nil {
				srv.server.Close() // abort the requests that did not finish in time
			}
		})
	}
	wg.Wait()
	return err
}
