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
	// readTimeout bounds the reading of a request, writeTimeout the answer to it; profiles extend that for themselves.
	readTimeout  = 5 * time.Second
	writeTimeout = 20 * time.Second
	idleTimeout  = 2 * time.Minute
	// maxHeader bounds a request's line and headers. The longest that makes sense is a query with a key in it.
	maxHeader = 16 << 10
	// httpStopTime is how long answers that have begun may take when the servers end. The connections are cut then.
	httpStopTime = 1500 * time.Millisecond
)

// Servers answer what others ask of the agent. Nothing that they serve can change anything.
type Servers struct {
	servers []*httpServer
}

// An httpServer is one of them.
type httpServer struct {
	field    string // of the configuration, that holds its address
	listener net.Listener
	server   *http.Server
}

// Options are what the servers need.
type Options struct {
	config.HTTP
	View    *View
	Metrics http.Handler
	Access  *Access // asked for what is not served on loopback
	Log     *zap.Logger
}

// Listen listens on the configured addresses, so that one in use is known at the start. Run serves; who does not call
// it calls close.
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

// listen listens on an address. Where it is to be secured, it takes only HTTPS, and answers nobody without a token but
// who asks for health.
func (s *Servers) listen(field, address string, handler http.Handler, o Options, secured func(net.Addr) bool) error {
	listener, err := net.Listen("tcp", address)
	if err != nil {
		return fmt.Errorf("%s: cannot listen on %s: %w; is another agent or program there? "+
			"Stop it, set another address, or \"\" to go without", field, address, err)
	}
	if secured(listener.Addr()) {
		own, err := newCertificate(o.HTTP, o.View.Node, o.Log)
		if err != nil {
			listener.Close()
			return err
		}
		listener = tls.NewListener(listener, &tls.Config{MinVersion: tls.VersionTLS12, NextProtos: []string{"http/1.1"},
			GetCertificate: own.get})
		handler = o.Access.only(handler)
	}
	held := &connections{}
	s.servers = append(s.servers, &httpServer{field: field, listener: listener, server: &http.Server{
		// AllowQuerySemicolons keeps the server from logging each query that has one.
		Handler:           http.AllowQuerySemicolons(held.answer(guard(handler))),
		ReadHeaderTimeout: readTimeout, ReadTimeout: readTimeout, WriteTimeout: writeTimeout, IdleTimeout: idleTimeout,
		MaxHeaderBytes: maxHeader,
		ConnState:      held.changed, ConnContext: held.with, ErrorLog: log.New(serverLog{o.Log}, "", 0),
	}})
	return nil
}

// A serverLog takes what http.Server logs. Clients cause most of it, as often as they like: that is for who debugs the
// agent.
type serverLog struct{ log *zap.Logger }

func (l serverLog) Write(text []byte) (int, error) {
	say := l.log.Debug
	if bytes.Contains(text, []byte("panic")) {
		say = l.log.Error
	}
	say("HTTP", zap.ByteString("message", bytes.TrimSpace(text)))
	return len(text), nil
}

// close gives the addresses back without having served.
func (s *Servers) close() {
	for _, one := range s.servers {
		one.listener.Close()
	}
}

// Run serves until ctx ends, then for as long as answers take that have begun, two seconds at most. An error says that
// a server ended by itself.
func (s *Servers) Run(ctx context.Context) error {
	failed := make(chan error, len(s.servers))
	var serving sync.WaitGroup
	for _, one := range s.servers {
		serving.Go(func() {
			if err := one.server.Serve(one.listener); !errors.Is(err, http.ErrServerClosed) {
				failed <- fmt.Errorf("%s: serve on %s: %w", one.field, one.listener.Addr(), err)
			}
		})
	}
	var err error
	select {
	case <-ctx.Done():
	case err = <-failed:
	}
	stopping, cancel := context.WithTimeout(context.WithoutCancel(ctx), httpStopTime)
	defer cancel()
	for _, one := range s.servers {
		serving.Go(func() {
			if one.server.Shutdown(stopping) != nil {
				one.server.Close()
			}
		})
	}
	serving.Wait()
	return err
}
