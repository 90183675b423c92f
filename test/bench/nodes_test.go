package main

import (
	"encoding/json"
	"testing"
)

// TestPolicyEntriesHaveRealisticSize verifies that an entry takes 126 bytes including its key, about as much as one of
// the real NRI plugin.
func TestPolicyEntriesHaveRealisticSize(t *testing.T) {
	data, err := json.Marshal(map[string]any{nodeName(0): newPolicyEntry(), nodeName(6000): newPolicyEntry()})
	if err != nil {
		t.Fatal(err)
	}
	// Apart from the opening brace, the JSON consists of two entries, each followed by a comma or the closing brace.
	size := (len(data) - 1) / 2
	if size != 126 {
		t.Errorf("an entry has %d bytes, want 126", size)
	}
}

// TestNodesHaveRealisticSize verifies that the first and the last Node of the resources benchmark take 5 to 8 KB as JSON.
func TestNodesHaveRealisticSize(t *testing.T) {
	for _, i := range []int{0, resourcesNodes - 1} {
		data, err := json.Marshal(newNode(i, nodeName(i)))
		if err != nil {
			t.Fatal(err)
		}
		if len(data) < 5_000 || len(data) > 8_000 {
			t.Errorf("Node %d has %d bytes, want 5 to 8 KB", i, len(data))
		}
	}
}
