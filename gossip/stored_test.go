package gossip

import (
	"testing"

	"github.com/unstale/unstale/test/framework"
)

// TestStoredKeyFileOpens compares the hash of a key file with the one that an earlier version gossiped for it. The key protects nothing.
func TestStoredKeyFileOpens(t *testing.T) {
	keys, err := LoadKeys("testdata/ba2f1e32/gossip.key")
	if err != nil {
		t.Fatal(err)
	}
	framework.Equal(t, keys.Hash(), 0x61bada9c)
}
