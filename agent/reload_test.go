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

// newTestReloader writes a configuration file with the given lines of YAML. It returns a reloader for that file, and
// the configuration in it.
func newTestReloader(t *testing.T, options string) (*reloader, *config.Config) {
	t.Helper()
	r := &reloader{file: filepath.Join(t.TempDir(), "config.yaml"), log: zap.NewNop(), onEquivalent: func(*config.Config) {}}
	writeFile(t, r.file, minimalConfig+options)
	cfg, err := config.Load(r.file)
	if err != nil {
		t.Fatal(err)
	}
	return r, cfg
}

// TestReload changes the configuration file step by step. Each step can cause these events:
//   - "rejected": the file is invalid or missing.
//   - "valid": the file is valid again.
//   - "applied" or "paused", followed by the gracePeriod: the agent gets a new configuration.
func TestReload(t *testing.T) {
	r, current := newTestReloader(t, "")
	var events []string
	r.onError = func(err error) {
		if err != nil {
			events = append(events, "rejected")
		} else {
			events = append(events, "valid")
		}
	}

	for _, step := range []struct {
		name       string
		options    string // new content of the file, after minimalConfig
		deleteFile bool
		want       string // the events
	}{
		{name: "change before the first poll", options: "gracePeriod: 30s", want: "applied 30s"},
		{name: "comment", options: "# comment\ngracePeriod: 30s"},
		{name: "name without a target", options: "enforce: [typo]", want: "rejected, paused 30s"},
		{name: "different error", options: "gracePeriod: 30d", want: "rejected"}, // too long
		{name: "previous file", options: "gracePeriod: 30s", want: "valid, applied 30s"},
		{name: "missing file", deleteFile: true, want: "rejected, paused 30s"},
		{name: "restored file", options: "gracePeriod: 30s", want: "valid, applied 30s"},
		{name: "same error again", deleteFile: true, want: "rejected, paused 30s"},
		{name: "new file", options: "gracePeriod: 40s", want: "valid, applied 40s"},
		{name: "mistyped stop", options: "gracePeriod: 40s\npaused: 'true'", want: "rejected, paused 40s"},
		{name: "corrected stop", options: "gracePeriod: 40s\npaused: true", want: "valid"},
		{name: "mistake while resuming", options: "paused: false\n[not YAML", want: "rejected"},
		{name: "resumed", options: "gracePeriod: 40s\npaused: false", want: "valid, applied 40s"},
	} {
		if step.deleteFile {
			if err := os.Remove(r.file); err != nil {
				t.Fatal(err)
			}
		} else {
			writeFile(t, r.file, minimalConfig+step.options)
		}

		events = nil
		for range 2 { // the second poll must have no effect
			next := r.poll(current)
			if next == nil {
				continue
			}
			current = next
			event := "applied "
			if next.Paused {
				event = "paused "
			}
			events = append(events, event+next.GracePeriod.Duration.String())
		}
		if got := strings.Join(events, ", "); got != step.want {
			t.Errorf("%s: got %q, want %q", step.name, got, step.want)
		}
	}
}

func TestUnchangedFileIsNotParsed(t *testing.T) {
	r, current := newTestReloader(t, "presets: [nri-plugins, nfd, kubernetes]")
	parsing := testing.AllocsPerRun(10, func() { _, _ = config.Load(r.file) })
	if polling := testing.AllocsPerRun(10, func() { r.poll(current) }); polling > parsing/2 {
		t.Errorf("a poll made %.0f allocations, and parsing makes %.0f", polling, parsing)
	}
}

// TestReloadKeepsImmutableFields verifies that a reload ignores changes to the gossip and http sections, which require a
// restart, and still applies the rest of the file.
func TestReloadKeepsImmutableFields(t *testing.T) {
	r, initial := newTestReloader(t, "gossip: {port: 7001, peers: [\"10.0.0.1:7947\"]}\nhttp: {secureMetrics: true}")
	core, warnings := observer.New(zap.WarnLevel)
	r.log = zap.New(core)
	framework.Equal(t, r.poll(initial), nil) // the file has not changed yet

	// The new file sets paused, changes gossip and drops http. Only the pause is applied, with one warning about the rest.
	writeFile(t, r.file, minimalConfig+"paused: true\ngossip: {port: 7002, insecure: true}")
	next := r.poll(initial)
	framework.Equal(t, next.Paused, true)
	framework.Equal(t, next.Gossip, initial.Gossip)
	framework.Equal(t, next.HTTP, initial.HTTP)
	framework.Equal(t, warnings.Len(), 1)

	// A change to immutable fields alone yields no new configuration.
	writeFile(t, r.file, minimalConfig+"paused: true\ngossip: {port: 7003}")
	framework.Equal(t, r.poll(next), nil)
}
