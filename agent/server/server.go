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
	// readTimeout limits the time to read a request.
	readTimeout = 5 * time.Second
	// writeTimeout limits the time to write a response. pprof handlers extend it by the duration of the profile.
	writeTimeout = 20 * time.Second
	// idleTimeout is how long an unused keep-alive connection stays open.
	idleTimeout = 2 * time.Minute
	// maxHeaderBytes limits the request line and headers.
	maxHeaderBytes = 16 << 10
	// shutdownTimeout is how long active requests can continue during shutdown.
	shutdownTimeout = 1500 * time.Millisecond
)

// Servers holds the agent's debug and metrics servers.
type Servers struct {
	servers []*httpServer
}

// httpServer is an HTTP server with its bound listener.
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
		handler := NewHandler(o.View, o.Profiling)
		if err := s.listen("http.debugAddress", o.DebugAddress, handler, o, isNotLoopback); err != nil {
			return nil, err
		}
	}

	if o.MetricsAddress != "" {
		handler := newMetricsHandler(o.Metrics)
		needsAuth := func(net.Addr) bool { return o.SecureMetrics }
		if err := s.listen("http.metricsAddress", o.MetricsAddress, handler, o, needsAuth); err != nil {
			s.close()
			return nil, err
		}
	}
	return s, nil
}

func isNotLoopback(a net.Addr) bool { return !isLoopback(a) }

// listen binds an address and adds a server for it to s.servers. Error messages refer to the address by field, the name
// of its configuration field. If needsAuth returns true for the bound address, the server requires TLS and a bearer
// token.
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

// newLimitedServer returns a server that passes requests through filterRequests to handler. The server has timeouts,
// and limits the number of connections and concurrent requests.
func newLimitedServer(handler http.Handler, logger *zap.Logger) *http.Server {
	conns := &connTracker{}
	handler = filterRequests(handler)
	handler = conns.limitRequests(handler)
	// AllowQuerySemicolons keeps the server from logging each query that contains a semicolon.
	handler = http.AllowQuerySemicolons(handler)

	return &http.Server{
		Handler:           handler,
		ReadHeaderTimeout: deadline.Of(readTimeout),
		ReadTimeout:       deadline.Of(readTimeout),
		WriteTimeout:      deadline.Of(writeTimeout),
		IdleTimeout:       idleTimeout,
		MaxHeaderBytes:    maxHeaderBytes,
		ConnState:         conns.onStateChange,
		ConnContext:       conns.connContext,
		ErrorLog:          log.New(errorLogWriter{log: logger}, "", 0),
	}
}

// errorLogWriter forwards http.Server.ErrorLog to zap. Clients can trigger most messages, so only panics are logged as
// errors.
type errorLogWriter struct{ log *zap.Logger }

// Write logs one message of the HTTP server: a panic as an error, and anything else at debug level.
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

	// Shut the servers down in parallel. ctx may already be done, so the timeout must not inherit its cancellation.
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
