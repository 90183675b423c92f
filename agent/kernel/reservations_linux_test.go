package kernel

import (
	"context"
	"encoding/hex"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/hostlocal"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/test/framework"
)

// TestReservationModes verifies that a removal requires both modes, and that its log entry has the path and the content.
func TestReservationModes(t *testing.T) {
	for _, tc := range []struct {
		mode, kernelMode status.Mode
		removed          bool
	}{
		{mode: status.Enforce, kernelMode: status.Enforce, removed: true},
		{mode: status.Enforce, kernelMode: status.Report},
		{mode: status.Report, kernelMode: status.Enforce},
	} {
		dir := t.TempDir()
		file, content := filepath.Join(dir, "10.0.0.2"), strings.Repeat("a", 64)+"\r\neth0"
		framework.Equal(t, os.WriteFile(file, []byte(content), 0o600), nil)
		framework.Equal(t, os.WriteFile(filepath.Join(dir, "lock"), nil, 0o600), nil)

		core, logs := observer.New(zap.InfoLevel)
		cfg := &config.Kernel{Mode: tc.kernelMode, HostLocalNetworks: []string{dir}}
		cleaner := &Cleaner{Options: Options{Config: cfg, Mode: tc.mode, Log: zap.New(core)}}
		collector := cleaner.newReservationCollector(nil)
		pod := podip.PodRef{UID: "agent"}
		collector.Sandboxes = func(context.Context) (map[string]podip.Sandbox, error) {
			return map[string]podip.Sandbox{"agent": {Pod: pod, Ready: true}}, nil
		}
		collector.Pods = func(context.Context) ([]podip.Pod, error) { return []podip.Pod{{PodRef: pod}}, nil }
		collector.Host = func() (dataplane.HostState, error) { return dataplane.HostState{}, nil }
		collector.Check(t.Context(), time.Now())
		collector.Check(t.Context(), time.Now().Add(hostlocal.GracePeriod))

		_, err := os.Stat(file)
		framework.Equal(t, os.IsNotExist(err), tc.removed)
		if tc.removed {
			fields := logs.All()[0].ContextMap()
			framework.Equal(t, []any{fields["table"], fields["ip"], fields["value"]}, []any{dir, "10.0.0.2", hex.EncodeToString([]byte(content))})
		}
	}
}
