package agent

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/test/framework"
)

const minimalConfig = "apiVersion: unstale.dev/v1alpha1\nkind: AgentConfiguration\n"

func newTestReloader(t *testing.T, options string) (*reloader, *config.Config) {
	t.Helper()
	r := &reloader{file: filepath.Join(t.TempDir(), "config.yaml"), log: zap.NewNop()}
	writeFile(t, r.file, minimalConfig+options)
	cfg, err := config.Load(r.file)
	if err != nil {
		t.Fatal(err)
	}
	return r, cfg
}

func TestReload(t *testing.T) {
	r, current := newTestReloader(t, "")
	var events []string
	r.onError = func(err error) {
		if err != nil {
			events = append(events, "rejected")
		} else {
			events = append(events, "reverted")
		}
	}
	for _, step := range []struct{ name, options, want string }{
		{"change before the first poll", "gracePeriod: 30s", "applied 30s"},
		{"comment", "# comment\ngracePeriod: 30s", ""},
		{"invalid file", "mode: Invalid", "rejected"},
		{"different error", "gracePeriod: 30d", "rejected"},
		{"previous file", "gracePeriod: 30s", "reverted"},
		{"missing file", "", "rejected"},
		{"restored file", "gracePeriod: 30s", "reverted"},
		{"same error after a revert", "", "rejected"},
		{"new file", "gracePeriod: 40s", "applied 40s"},
		{"same error after a change", "", "rejected"},
	} {
		events = nil
		if step.options != "" {
			writeFile(t, r.file, minimalConfig+step.options)
		} else if err := os.Remove(r.file); err != nil {
			t.Fatal(err)
		}
		for range 2 { // the second poll must have no effect
			if next := r.poll(current); next != nil {
				current = next
				events = append(events, "applied "+next.GracePeriod.Duration.String())
			}
		}
		if got := strings.Join(events, ", "); got != step.want {
			t.Errorf("%s: got %q, want %q", step.name, got, step.want)
		}
	}
}

func TestReloadKeepsImmutableFields(t *testing.T) {
	r, initial := newTestReloader(t, "gossip: {port: 7001, peers: [\"10.0.0.1:7947\"]}\nhttp: {profiling: true}")
	core, warnings := observer.New(zap.WarnLevel)
	r.log = zap.New(core)
	framework.Equal(t, r.poll(initial), nil)

	// The mode is applied. The changes to gossip and http are ignored with a warning.
	writeFile(t, r.file, minimalConfig+"mode: Report\ngossip: {port: 7002, insecure: true}")
	next := r.poll(initial)
	framework.Equal(t, next.Mode, "Report")
	framework.Equal(t, next.Gossip, initial.Gossip)
	framework.Equal(t, next.HTTP, initial.HTTP)
	framework.Equal(t, warnings.Len(), 1)

	// A change to immutable fields alone yields no new configuration.
	writeFile(t, r.file, minimalConfig+"mode: Report\ngossip: {port: 7003}")
	framework.Equal(t, r.poll(next), nil)
}
