//go:build chart

package chart

import (
	"os"
	"os/exec"
	"testing"

	"github.com/unstale/unstale/cmd/unstale/app"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// runCLIEnv makes the test binary act as the unstale command.
const runCLIEnv = "UNSTALE_TEST_RUN_CLI"

// TestMain runs the tests, or acts as the unstale command if runCLI has started this binary as a subprocess.
func TestMain(m *testing.M) {
	if os.Getenv(runCLIEnv) != "" {
		framework.ExtendDeadlines()
		os.Exit(app.Main(app.BuildInfo{Version: "test"}))
	}
	os.Exit(apiserver.Run(m))
}

// runCLI runs the unstale command in a subprocess, and returns its combined output. It fails the test unless the exit code is 0.
func runCLI(t *testing.T, kubeconfig string, args ...string) []byte {
	t.Helper()
	cmd := exec.Command(os.Args[0], append(args, "--kubeconfig", kubeconfig)...)
	cmd.Env = append(os.Environ(), runCLIEnv+"=1")
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("unstale %v: %v\n%s", args, err, out)
	}
	return out
}
