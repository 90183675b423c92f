//go:build chart

package chart

import (
	"os"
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
