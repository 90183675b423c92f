//go:build linux && kernel

package netpol

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/unstale/unstale/test/framework/apiserver"
)

var unstaleBinary = flag.String("unstale", "", "absolute `path` of the binary to test (default: build it)")

func TestMain(m *testing.M) { os.Exit(runTests(m)) }

// runTests builds the unstale binary unless -unstale names one, runs the tests, and returns the exit code. It is
// separate from TestMain because os.Exit skips deferred calls.
func runTests(m *testing.M) int {
	// The tests mostly wait for grace periods, so the default of GOMAXPROCS is too low.
	flag.Set("test.parallel", "40")
	flag.Parse()
	if *unstaleBinary == "" && !testing.Short() {
		dir, err := os.MkdirTemp("", "unstale-netpol-")
		if err != nil {
			fmt.Fprintln(os.Stderr, err)
			return 1
		}
		defer os.RemoveAll(dir)
		*unstaleBinary = filepath.Join(dir, "unstale")
		build := exec.Command("go", "build", "-tags=grpcnotrace", "-ldflags=-s -w", "-o", dir, "../../../cmd/unstale")
		if out, err := build.CombinedOutput(); err != nil {
			fmt.Fprintf(os.Stderr, "build unstale: %v\n%s", err, out)
			return 1
		}
	}
	return apiserver.Run(m)
}

// mode is the value of kernel.mode.
type mode string

const (
	report  mode = "Report"
	enforce mode = "Enforce"
	// noKernelSection omits the kernel section from the configuration.
	noKernelSection mode = ""
)

// runInBothModes runs a test in parallel in Enforce mode and, as the control, in Report mode.
func runInBothModes(t *testing.T, test func(*testing.T, mode)) {
	t.Parallel()
	for _, m := range []mode{report, enforce} {
		t.Run(string(m), func(t *testing.T) {
			t.Parallel()
			test(t, m)
		})
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
