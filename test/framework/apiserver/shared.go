package apiserver

import (
	"errors"
	"fmt"
	"sync"
	"testing"

	"github.com/unstale/unstale/test/framework"
)

// shared holds the server that Shared returns.
var shared struct {
	sync.Mutex
	inRun  bool // Run is active, and will stop the server
	server *Server
	err    error // from Launch, which is not retried
}

// Run runs the tests of a package with extended deadlines (see framework.ExtendDeadlines), and then stops the servers
// of Shared and Borrow. It returns the status for os.Exit in TestMain. If a test panics, the servers are killed on Linux
// and leaked on other platforms.
func Run(m *testing.M) int {
	framework.ExtendDeadlines()
	framework.IgnoreUserCluster()
	shared.Lock()
	shared.inRun = true
	shared.Unlock()
	code := m.Run()

	shared.Lock()
	defer shared.Unlock()
	shared.inRun = false
	var err error
	if shared.server != nil {
		err = shared.server.Close()
		shared.server = nil
	}
	for len(idle) > 0 {
		err = errors.Join(err, (<-idle).Close())
	}
	if err != nil {
		fmt.Println("FAIL:", err)
		return max(code, 1) // fail even if all tests have passed
	}
	return code
}

// Shared returns the server that the tests of a package share, and starts it on first use. TestMain must call Run.
func Shared(t testing.TB) *Server {
	t.Helper()
	framework.SkipIfShort(t, "requires an API server")
	shared.Lock()
	defer shared.Unlock()
	if !shared.inRun {
		t.Fatal("Shared requires func TestMain(m *testing.M) { os.Exit(apiserver.Run(m)) }")
	}

	// Only the first call launches the server. If that fails, all later calls report the same error.
	if shared.server == nil && shared.err == nil {
		shared.server, shared.err = Launch()
	}
	if shared.err != nil {
		t.Fatal(shared.err)
	}

	select {
	case <-shared.server.process.exited:
		t.Fatalf("the shared control plane has exited; log:\n%s", shared.server.process.logTail())
	default:
	}
	return shared.server
}

// maxBorrowed limits the servers of Borrow, each of which takes seconds to start.
const maxBorrowed = 3

var (
	borrowers = make(chan struct{}, maxBorrowed)
	idle      = make(chan *Server, maxBorrowed)
)

// Borrow returns a server that no other test uses until this one ends, and waits for one if necessary. It has whatever earlier
// tests have left on it. The test must have no parallel subtests, which could wait for the tests that wait here. TestMain must
// call Run.
func Borrow(t testing.TB) *Server {
	t.Helper()
	framework.SkipIfShort(t, "requires an API server")
	borrowers <- struct{}{}
	t.Cleanup(func() { <-borrowers })

	var s *Server
	select {
	case s = <-idle:
	default:
		var err error
		if s, err = Launch(); err != nil {
			t.Fatal(err)
		}
	}
	t.Cleanup(func() { idle <- s })
	return s
}
