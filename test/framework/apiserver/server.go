package apiserver

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strconv"
	"testing"

	"k8s.io/apimachinery/pkg/util/version"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"

	"github.com/unstale/unstale/test/framework"
)

// Server is a control plane that runs in child processes.
type Server struct {
	// Kubeconfig is the path of a kubeconfig with administrator access.
	Kubeconfig string

	binary    string
	dir       string
	flags     []string
	removeDir func() error

	config  *rest.Config
	http    *http.Client
	dynamic dynamic.Interface

	process *process // nil while stopped
	pid     int      // of kube-apiserver
}

// Launch starts a control plane outside of a test; tests use Shared or Start. The flags are passed to kube-apiserver
// and override the defaults. The caller must call Close.
func Launch(flags ...string) (*Server, error) {
	binary, err := findBinary()
	if err != nil {
		return nil, err
	}
	dir, removeDir, err := newDataDir()
	if err != nil {
		return nil, fmt.Errorf("create a directory for the test control plane: %w", err)
	}

	s := &Server{
		Kubeconfig: filepath.Join(dir, "kubeconfig"),
		binary:     binary,
		dir:        dir,
		flags:      flags,
		removeDir:  removeDir,
	}
	if err := s.startAndConnect(anyFreePort); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

// anyFreePort lets the control plane choose the port of the API server.
const anyFreePort = 0

// startAndConnect starts the control plane on the given port, waits until it is ready, and creates the clients.
func (s *Server) startAndConnect(port int) error {
	if err := s.startControlPlane(port); err != nil {
		return err
	}
	pid, err := readPIDFile(filepath.Join(s.dir, "data", "kube-apiserver.pid"))
	if err != nil {
		return fmt.Errorf("read the API server's PID: %w", err)
	}
	s.pid = pid
	return s.createClients()
}

// startControlPlane starts the control plane, and waits until the control plane is ready. It kills a control plane that
// does not become ready.
func (s *Server) startControlPlane(port int) error {
	// The binary signals readiness by writing the kubeconfig, so remove any kubeconfig from a previous run. The binary
	// also removes the old file, but waitForFile could see the file first and mistake it for readiness.
	if err := os.Remove(s.Kubeconfig); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	args := []string{"--dir", filepath.Join(s.dir, "data"), "--kubeconfig", s.Kubeconfig, "--port", strconv.Itoa(port), "--"}
	args = append(args, s.flags...)
	p, err := startProcess(s.binary, args, filepath.Join(s.dir, "log"))
	if err != nil {
		return err
	}

	s.process = p
	if err := p.waitForFile(s.Kubeconfig, framework.Timeout); err != nil {
		p.kill()
		s.process = nil
		return err
	}
	return nil
}

func readPIDFile(path string) (int, error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(string(bytes.TrimSpace(data)))
}

// createClients loads the kubeconfig, and creates the clients that the methods of Server use.
func (s *Server) createClients() error {
	var err error
	s.config, err = clientcmd.BuildConfigFromFlags("", s.Kubeconfig)
	if err != nil {
		return err
	}
	s.config.QPS = -1 // no client-side rate limit

	withTimeout := s.Config()
	withTimeout.Timeout = framework.Timeout // if the server hangs, fail with an error that names the request
	s.http, err = rest.HTTPClientFor(withTimeout)
	if err != nil {
		return err
	}
	s.dynamic, err = dynamic.NewForConfigAndClient(withTimeout, s.http)
	return err
}

// Close stops the server and removes its data.
func (s *Server) Close() error {
	var err error
	if s.process != nil {
		err = s.process.stop()
		s.process = nil
	}
	return errors.Join(err, s.removeDir())
}

// Start starts a control plane for one test, and stops it when the test ends. The flags are passed to kube-apiserver.
func Start(t testing.TB, flags ...string) *Server {
	t.Helper()
	framework.SkipIfShort(t, "requires an API server")
	s, err := Launch(flags...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	})
	return s
}

// Stop simulates an outage of a server from Start. The data is kept for Restart.
func (s *Server) Stop(t testing.TB) {
	t.Helper()
	s.requireUnshared(t)
	if err := s.process.stop(); err != nil {
		t.Fatal(err)
	}
	s.process = nil
	s.http.CloseIdleConnections()
}

// Restart starts a stopped server with the same data, address and credentials.
func (s *Server) Restart(t testing.TB) {
	t.Helper()
	s.requireUnshared(t)
	u, err := url.Parse(s.config.Host)
	if err != nil {
		t.Fatal(err)
	}
	port, err := strconv.Atoi(u.Port())
	if err != nil {
		t.Fatalf("parse the port of %s: %v", u, err)
	}
	if err := s.startAndConnect(port); err != nil {
		t.Fatal(err)
	}
}

// requireUnshared fails the test if s is the shared server.
func (s *Server) requireUnshared(t testing.TB) {
	t.Helper()
	shared.Lock()
	defer shared.Unlock()
	if s == shared.server {
		t.Fatal("cannot stop or restart the shared server; use Start")
	}
}

// PID returns the process ID of kube-apiserver, or 0 while it is stopped.
func (s *Server) PID() int {
	if s.process == nil {
		return 0
	}
	return s.pid
}

// Version returns the Kubernetes version that the server reports.
func (s *Server) Version(t testing.TB) *version.Version {
	t.Helper()
	var info struct{ GitVersion string }
	if err := json.Unmarshal(s.GetJSON(t, "/version"), &info); err != nil {
		t.Fatal(err)
	}
	v, err := version.ParseSemantic(info.GitVersion)
	if err != nil {
		t.Fatal(err)
	}
	return v
}

// Config returns a new client configuration with administrator access and no rate limit.
func (s *Server) Config() *rest.Config { return rest.CopyConfig(s.config) }

// Dynamic returns a client with administrator access. Its requests time out after framework.Timeout, so longer
// watches need a client built from Config.
func (s *Server) Dynamic() dynamic.Interface { return s.dynamic }
