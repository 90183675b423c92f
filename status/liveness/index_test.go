package liveness

import (
	"fmt"
	"testing"
)

// TestIndexBoundsFormerNames verifies that a Node whose hostname label keeps changing does not grow the index without
// bound, and can still be found by its name and its latest hostname.
func TestIndexBoundsFormerNames(t *testing.T) {
	x := newIndex()
	for i := range 1000 {
		x.add("n1", fmt.Sprint("host-", i)).live = true
	}
	if len(x.byName) > maxNames {
		t.Errorf("got %d names, want at most %d", len(x.byName), maxNames)
	}
	for _, name := range []string{"n1", "host-999"} {
		if r := x.find(name); r == nil || !r.live {
			t.Errorf("%s is not alive", name)
		}
	}
}
