package main

import (
	"path/filepath"
	"testing"

	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/agent/config"
)

func TestAgentConfigsAreValid(t *testing.T) {
	dir := t.TempDir()
	addresses := sets.New[string]()
	for i := range idleAgents {
		path := filepath.Join(dir, "config.yaml")
		if err := writeConfig(path, idleOptions.agentOptions().config(i, filepath.Join(dir, "key"))); err != nil {
			t.Fatal(err)
		}
		c, err := config.Load(path)
		if err != nil {
			t.Fatal(err)
		}
		if c.SweepInterval.Duration != idleSweepInterval || c.GracePeriod.Duration != idleGracePeriod || len(c.Entries[0].Names) != len(idlePolicies) {
			t.Errorf("got configuration %+v, want one that matches %+v", c, idleOptions)
		}
		addresses.Insert(c.Gossip.BindAddress)
	}
	if len(addresses) != idleAgents {
		t.Errorf("got %d distinct bind addresses, want %d", len(addresses), idleAgents)
	}
}
