package main

import (
	"encoding/json"
	"testing"
)

// An entry of the real NRI plugin takes about 126 bytes, including its key.
func TestPolicyEntriesHaveRealisticSize(t *testing.T) {
	data, err := json.Marshal(map[string]any{nodeName(0): newPolicyEntry(), nodeName(6000): newPolicyEntry()})
	if err != nil {
		t.Fatal(err)
	}
	if size := (len(data) - 1) / 2; size != 126 {
		t.Errorf("an entry has %d bytes, want 126", size)
	}
}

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
