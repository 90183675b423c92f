//go:build linux && kernel

package netpol

import (
	"flag"
	"os"
	"testing"

	"github.com/unstale/unstale/cmd/unstale/app"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// runCLIEnv makes the test binary act as the unstale command, with extended deadlines.
const runCLIEnv = "UNSTALE_TEST_RUN_CLI"

func TestMain(m *testing.M) {
	if os.Getenv(runCLIEnv) != "" {
		framework.ExtendDeadlines()
		os.Exit(app.Main(app.BuildInfo{Version: "test"}))
	}
	// The tests mostly wait for grace periods, so the default of GOMAXPROCS is too low.
	flag.Set("test.parallel", "40")
	os.Exit(apiserver.Run(m))
}

// mode is one of the constants below, or the name of the only target that the agent enforces.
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

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
