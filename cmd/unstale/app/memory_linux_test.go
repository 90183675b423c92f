package app

import (
	"fmt"
	"runtime/debug"
	"slices"
	"strings"
	"testing"

	"github.com/unstale/unstale/test/framework"
)

// peakMemory returns the peak RSS of a running process.
func peakMemory(t *testing.T, pid int) (bytes int) {
	t.Helper()
	_, peak, _ := strings.Cut(framework.ReadFile(t, fmt.Sprintf("/proc/%d/status", pid)), "VmHWM:")
	var kiB int
	if _, err := fmt.Sscan(peak, &kiB); err != nil {
		t.Fatal("the process has exited")
	}
	t.Logf("peak RSS: %d MiB", kiB>>10)
	return kiB << 10
}

func isRaceBuild() bool {
	build, _ := debug.ReadBuildInfo()
	return slices.Contains(build.Settings, debug.BuildSetting{Key: "-race", Value: "true"})
}
