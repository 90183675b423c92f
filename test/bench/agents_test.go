package main

import (
	"path/filepath"
	"testing"

	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/agent/config"
)

// TestAgentConfigsAreValid verifies that the agent accepts the configurations of the idle benchmark, that they carry the
// benchmark's options, and that each agent gets its own gossip address.
func TestAgentConfigsAreValid(t *testing.T) {
	dir := t.TempDir()
	configFile := filepath.Join(dir, "config.yaml")
	keyFile := filepath.Join(dir, "key")
	addresses := sets.New[string]()
	for i := range idleAgents {
		fields := idleOptions.agentOptions().config(i, keyFile)
		if err := writeConfig(configFile, fields); err != nil {
			t.Fatal(err)
		}
		cfg, err := config.Load(configFile)
		if err != nil {
			t.Fatal(err)
		}

		if got := cfg.SweepInterval.Duration; got != idleSweepInterval {
			t.Errorf("agent %d: got sweep interval %s, want %s", i, got, idleSweepInterval)
		}
		if got := cfg.GracePeriod.Duration; got != idleGracePeriod {
			t.Errorf("agent %d: got grace period %s, want %s", i, got, idleGracePeriod)
		}
		if got := cfg.Entries[0].Names; len(got) != len(idlePolicies) {
			t.Errorf("agent %d: got policies %q, want %q", i, got, idlePolicies)
		}
		addresses.Insert(cfg.Gossip.BindAddress)
	}
	if len(addresses) != idleAgents {
		t.Errorf("got %d distinct bind addresses, want %d", len(addresses), idleAgents)
	}
}
