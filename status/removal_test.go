package status

import (
	"testing"

	"github.com/unstale/unstale/status/document"
)

// The largest patch that the limits allow is one that the server takes.
func TestRemovalPatchStaysBelowTheServersLimit(t *testing.T) {
	at := paths("status.nodes")
	r := &document.Resource{UID: "u", Entries: make([]document.Entry, MaxRemovalsLimit)}
	for i := range r.Entries {
		r.Entries[i] = document.Entry{Key: "a", Index: -1, Raw: []byte("1")}
	}
	if got := len(document.RemovalPatch(r, at, r.Entries)); got > 10_000 {
		t.Errorf("%d operations, the server takes 10,000", got)
	}
}
