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
)

const (
	// pprof handlers extend writeTimeout by the duration of the profile.
	readTimeout  = 5 * time.Second
	writeTimeout = 20 * time.Second
	idleTimeout  = 2 * time.Minute
	// maxHeaderBytes limits the request line and headers.
	maxHeaderBytes = 16 << 10
	// shutdownTimeout is how long active requests can continue during shutdown.
	shutdownTimeout = 1500 * time.Millisecond
)

// Servers holds the agent's debug and metrics servers.
type Servers struct {
	servers []*httpServer
}

type httpServer struct {
	field    string // configuration field of the address
	listener net.Listener
	server   *http.Server
}

// Options configures Servers.
type Options struct {
	config.HTTP
	View       *View
	Metrics    http.Handler
	Authorizer *Authorizer // authorizes requests to secured servers
	Log        *zap.Logger
}

// Listen binds the configured addresses, so that conflicts are detected at startup. Run serves and releases them.
func Listen(o Options) (*Servers, error) {
	s := &Servers{}
	if o.DebugAddress != "" {
		if err := s.listen("http.debugAddress", o.DebugAddress, NewHandler(o.View, o.Profiling), o,
			notOnLoopback); err != nil {
			return nil, err
		}
	}
	if o.MetricsAddress != "" {
		if err := s.listen("http.metricsAddress", o.MetricsAddress, newMetricsHandler(o.Metrics), o,
			func(net.Addr) bool { return o.SecureMetrics }); err != nil {
			s.close()
			return nil, err
		}
	}
	return s, nil
}

func notOnLoopback(a net.Addr) bool { return !isLoopback(a) }

// listen adds a server. If secured returns true for its address, it requires TLS and a bearer token.
func (s *Servers) listen(field, address string, handler http.Handler, o Options, secured func(net.Addr) bool) error {
	listener, err := net.Listen("tcp", address)
	if err != nil {
		return fmt.Errorf("%s: cannot listen on %s: %w; stop the process that uses it, set another address, or set \"\" to disable the server", field, address, err)
	}
	if secured(listener.Addr()) {
		cert, err := newCertificate(o.HTTP, o.View.Node, o.Log)
		if err != nil {
			listener.Close()
			return err
		}
		listener = tls.NewListener(listener, &tls.Config{MinVersion: tls.VersionTLS12, NextProtos: []string{"http/1.1"},
			GetCertificate: cert.get})
		handler = o.Authorizer.withAuth(handler)
	}
	conns := &connections{}
	s.servers = append(s.servers, &httpServer{field: field, listener: listener, server: &http.Server{
		// AllowQuerySemicolons keeps the server from logging each query that has one.
		Handler:           http.AllowQuerySemicolons(conns.limitRequests(filterRequests(handler))),
		ReadHeaderTimeout: readTimeout, ReadTimeout: readTimeout, WriteTimeout: writeTimeout, IdleTimeout: idleTimeout,
		MaxHeaderBytes: maxHeaderBytes,
		ConnState:      conns.onStateChange, ConnContext: conns.connContext, ErrorLog: log.New(serverLog{o.Log}, "", 0),
	}})
	return nil
}

// serverLog adapts http.Server.ErrorLog. Clients can trigger most messages, so only panics are logged as errors.
type serverLog struct{ log *zap.Logger }

func (l serverLog) Write(text []byte) (int, error) {
	logFunc := l.log.Debug
	if bytes.Contains(text, []byte("panic")) {
		logFunc = l.log.Error
	}
	logFunc("HTTP", zap.ByteString("message", bytes.TrimSpace(text)))
	return len(text), nil
}

// close releases the addresses of servers that were never run.
func (s *Servers) close() {
	for _, entry := range s.servers {
		entry.listener.Close()
	}
}

// Run serves until ctx is done or a server fails, and then waits up to shutdownTimeout for active requests.
func (s *Servers) Run(ctx context.Context) error {
	failed := make(chan error, len(s.servers))
	var serving sync.WaitGroup
	for _, entry := range s.servers {
		serving.Go(func() {
			if err := entry.server.Serve(entry.listener); !errors.Is(err, http.ErrServerClosed) {
				failed <- fmt.Errorf("%s: serve on %s: %w", entry.field, entry.listener.Addr(), err)
			}
		})
	}
	var err error
	select {
	case <-ctx.Done():
	case err = <-failed:
	}
	stopping, cancel := context.WithTimeout(context.WithoutCancel(ctx), shutdownTimeout)
	defer cancel()
	for _, entry := range s.servers {
		serving.Go(func() {
			if entry.server.Shutdown(stopping) != nil {
				entry.server.Close()
			}
		})
	}
	serving.Wait()
	return err
}
