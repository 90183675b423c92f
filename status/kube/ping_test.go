package kube

import (
	"context"
	"encoding/pem"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"k8s.io/client-go/rest"

	"github.com/unstale/unstale/test/framework"
)

// pipeListener accepts connections in memory, so that a test can run in virtual time.
type pipeListener struct {
	conns   chan net.Conn
	closing sync.Once
	// generation increases when the server loses power. Its earlier connections then drop all data, but stay open.
	generation atomic.Int64
}

func (l *pipeListener) Accept() (net.Conn, error) {
	if conn, ok := <-l.conns; ok {
		return conn, nil
	}
	return nil, net.ErrClosed
}

func (l *pipeListener) Close() error {
	l.closing.Do(func() { close(l.conns) })
	return nil
}

func (*pipeListener) Addr() net.Addr { return &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 443} }

func (l *pipeListener) dial(context.Context, string, string) (net.Conn, error) {
	client, server := net.Pipe()
	l.conns <- &mortalConn{Conn: server, listener: l, generation: l.generation.Load()}
	return client, nil
}

type mortalConn struct {
	net.Conn
	listener   *pipeListener
	generation int64
}

func (c *mortalConn) Read(b []byte) (int, error) {
	for {
		if n, err := c.Conn.Read(b); err != nil || c.generation == c.listener.generation.Load() {
			return n, err
		}
	}
}

// TestDeadConnectionIsReplaced lets another API server take over from one that has lost power, after the CA file has changed.
func TestDeadConnectionIsReplaced(t *testing.T) {
	framework.UseProductionDeadlines(t)
	synctest.Test(t, func(t *testing.T) {
		listener := &pipeListener{conns: make(chan net.Conn)}
		server := &httptest.Server{Listener: listener, EnableHTTP2: true, Config: &http.Server{Handler: respond(http.StatusOK, "{}")}}
		server.StartTLS()
		defer server.Close()
		defer server.CloseClientConnections()

		caFile := filepath.Join(t.TempDir(), "ca.crt")
		ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
		framework.Equal(t, os.WriteFile(caFile, ca, 0o600), nil)
		client := newTestClient(t, &rest.Config{Host: server.URL, Dial: listener.dial, TLSClientConfig: rest.TLSClientConfig{CAFile: caFile}})
		get := func() error {
			_, err := client.GetRaw(t.Context(), widget)
			return err
		}
		framework.Equal(t, get(), nil)

		framework.Equal(t, os.WriteFile(caFile, append(ca, ca...), 0o600), nil)
		time.Sleep(6 * time.Minute) // client-go reads the file every five
		framework.Equal(t, get(), nil)

		listener.generation.Add(1)
		failedAt := time.Now()
		if get() == nil {
			t.Fatal("the dead server has answered")
		}
		for get() != nil {
			if time.Since(failedAt) > time.Minute {
				t.Fatal("the client still uses the dead connection after a minute")
			}
		}
	})
}
