// Command envtest downloads prebuilt etcd and kube-apiserver binaries with controller-runtime's setup-envtest.
//
//	envtest --dir DIR --version 1.37 [--index URL]
//
// It prints the subdirectory of DIR that contains them. Unlike setup-envtest, it fails within 10 s if the server does
// not respond, so that the caller can fall back to another source.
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
	// idleTimeout limits the time to connect, and the time between two reads.
	idleTimeout = 4 * time.Second
	// minBytesPerSecond is the lowest acceptable download speed. Below it, building from source is faster.
	minBytesPerSecond = 100_000
)

func main() {
	defer env.HandleExitWithCode()
	dir := flag.String("dir", "", "download directory")
	version := flag.String("version", "", "Kubernetes version, such as 1.37 or 1.37.2")
	index := flag.String("index", remote.DefaultIndexURL, "URL of the release index")
	flag.Parse()

	selected, err := versions.FromExpr(*version)
	if err != nil {
		env.ExitCause(2, err, "--version")
	}
	transport := http.DefaultTransport.(*http.Transport)
	transport.DialContext, transport.DisableKeepAlives = dial, true // measure the speed per request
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

// dial connects within idleTimeout, including the DNS lookup.
func dial(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := (&net.Dialer{Timeout: idleTimeout}).DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return &minSpeedConn{Conn: conn, since: time.Now()}, nil
}

// minSpeedConn fails a read after idleTimeout without data, or if the average speed is below minBytesPerSecond.
type minSpeedConn struct {
	net.Conn
	since time.Time
	read  int // bytes
}

func (c *minSpeedConn) Read(p []byte) (int, error) {
	if age := time.Since(c.since); age > idleTimeout && float64(c.read) < minBytesPerSecond*(age-idleTimeout).Seconds() {
		return 0, fmt.Errorf("download too slow: %d bytes in %s", c.read, age.Round(time.Second))
	}
	if err := c.SetReadDeadline(time.Now().Add(idleTimeout)); err != nil {
		return 0, err
	}
	n, err := c.Conn.Read(p)
	c.read += n
	return n, err
}
