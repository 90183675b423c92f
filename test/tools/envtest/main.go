// Command envtest downloads the ready-made etcd and kube-apiserver that the Kubernetes project publishes for tests.
//
//	envtest --dir DIR --version 1.37 [--index URL]
//
// It prints the folder below DIR that has them. The download itself is that of controller-runtime's setup-envtest.
// Where the network gives no answer it ends within 10 s: whoever calls it has another way to get them.
package main

import (
	"context"
	"flag"
	"fmt"
	"net"
	"net/http"
	"os"
	"runtime"
	"time"

	"github.com/go-logr/logr"
	"github.com/spf13/afero"
	"sigs.k8s.io/controller-runtime/tools/setup-envtest/env"
	"sigs.k8s.io/controller-runtime/tools/setup-envtest/remote"
	"sigs.k8s.io/controller-runtime/tools/setup-envtest/store"
	"sigs.k8s.io/controller-runtime/tools/setup-envtest/versions"
	"sigs.k8s.io/controller-runtime/tools/setup-envtest/workflows"
)

const (
	// silence is how long a server may take to accept a connection, and then to send the next byte. Less than half of
	// the 10 s in which this program notices that there is no way to the index.
	silence = 4 * time.Second
	// slowest is how many bytes a second a server must send after that. At less, compiling the programs is sooner done.
	slowest = 100_000
)

func main() {
	defer env.HandleExitWithCode()
	dir := flag.String("dir", "", "folder to download to")
	version := flag.String("version", "", "Kubernetes version, such as 1.37 or 1.37.2")
	index := flag.String("index", remote.DefaultIndexURL, "list of what can be downloaded")
	flag.Parse()

	selected, err := versions.FromExpr(*version)
	if err != nil {
		env.ExitCause(2, err, "--version")
	}
	transport := http.DefaultTransport.(*http.Transport)
	transport.DialContext, transport.DisableKeepAlives = dial, true // a connection's age is that of its request
	workflows.Use{PrintFormat: env.PrintPath}.Do(&env.Env{
		Log:       logr.Discard(),
		Client:    &remote.HTTPClient{Log: logr.Discard(), IndexURL: *index},
		VerifySum: true,
		Version:   selected,
		Platform:  versions.PlatformItem{Platform: versions.Platform{OS: runtime.GOOS, Arch: runtime.GOARCH}},
		FS:        afero.Afero{Fs: afero.NewOsFs()},
		Store:     store.NewAt(*dir),
		Out:       os.Stdout,
	})
}

// dial connects within 4 s, DNS included.
func dial(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := (&net.Dialer{Timeout: silence}).DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return &minSpeedConn{Conn: conn, since: time.Now()}, nil
}

// minSpeedConn is a connection that fails after 4 s without data, or when its average speed is too low.
type minSpeedConn struct {
	net.Conn
	since time.Time
	read  int // bytes
}

func (c *minSpeedConn) Read(p []byte) (int, error) {
	if age := time.Since(c.since); age > silence && float64(c.read) < slowest*(age-silence).Seconds() {
		return 0, fmt.Errorf("only %d bytes in %s", c.read, age.Round(time.Second))
	}
	if err := c.SetReadDeadline(time.Now().Add(silence)); err != nil {
		return 0, err
	}
	n, err := c.Conn.Read(p)
	c.read += n
	return n, err
}
