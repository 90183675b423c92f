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

// TestReservationModes verifies that only the mode of host-local permits a removal, and that the removal's log entry has
// the path and the content.
func TestReservationModes(t *testing.T) {
	for _, tc := range []struct {
		mode, others status.Mode
		removed      bool
	}{
		{mode: status.Enforce, others: status.Report, removed: true},
		{mode: status.Report, others: status.Enforce},
		{others: status.Enforce},
	} {
		dir := t.TempDir()
		file, content := filepath.Join(dir, "10.0.0.2"), strings.Repeat("a", 64)+"\r\neth0"
		framework.Equal(t, os.WriteFile(file, []byte(content), 0o600), nil)
		framework.Equal(t, os.WriteFile(filepath.Join(dir, "lock"), nil, 0o600), nil)

		core, logs := observer.New(zap.InfoLevel)
		cfg := &config.Kernel{HostLocalNetworks: []string{dir}}
		modes := map[string]status.Mode{"host-local": tc.mode, "conntrack": tc.others, "service-backends": tc.others}
		cleaner := &Cleaner{Options: Options{Config: cfg, Modes: modes, Log: zap.New(core)}}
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
