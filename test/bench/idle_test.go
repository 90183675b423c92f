package main

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/unstale/unstale/agent/config"
)

func TestWritesAndNodeRequests(t *testing.T) {
	counts := map[string]int{
		"GET nodes": 1, "LIST nodes": 2, "WATCH nodes": 4, "PATCH nodes/status": 8,
		"DELETE nodefeatures.nfd.k8s-sigs.io": 16,
		"CREATE leases.coordination.k8s.io":   32, "GET nodefeatures.nfd.k8s-sigs.io": 64,
	}
	if got := writes(counts); got != 8+16+32 {
		t.Errorf("%d writes, want 56", got)
	}
	if got := ofNodes(counts); got != 1+2+4+8 {
		t.Errorf("%d requests for Nodes, want 15", got)
	}
}

func TestEach(t *testing.T) {
	before := []usage{{cpu: 100, memory: 9}, {cpu: 0, memory: 9}, {cpu: 50, memory: 9}}
	after := []usage{{cpu: 101, memory: 30}, {cpu: 7, memory: 10}, {cpu: 70, memory: 20}}
	if got, want := each(before, after), (usage{cpu: 7, memory: 20}); got != want {
		t.Errorf("%+v, want %+v", got, want)
	}
}

func TestAgentsConfigIsValid(t *testing.T) {
	dir := t.TempDir()
	addresses := map[string]bool{}
	for i := range idleAgents {
		text, err := agentsConfig{policies: idlePolicies, grace: idleGrace, interval: idleInterval}.file(i,
			filepath.Join(dir, "key"))
		if err != nil {
			t.Fatal(err)
		}
		path := filepath.Join(dir, "config.yaml")
		if err := os.WriteFile(path, text, 0o600); err != nil {
			t.Fatal(err)
		}
		c, err := config.Load(path)
		if err != nil {
			t.Fatal(err)
		}
		if c.SweepInterval.Duration != idleInterval || c.GracePeriod.Duration != idleGrace ||
			len(c.Entries[0].Names) != len(idlePolicies) {
			t.Errorf("not what was asked for: %s", text)
		}
		addresses[c.Gossip.BindAddress] = true
	}
	if len(addresses) != idleAgents {
		t.Errorf("%d agents have %d addresses", idleAgents, len(addresses))
	}
}
