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
		x.set("n1", record{names: []string{"n1", fmt.Sprint("host-", i)}, live: true})
	}
	// The bound leaves room for the current names. Dropping names rebuilds the index, which must still count the Node once.
	if len(x.byName) > 2*maxFormerNames || x.live != 1 {
		t.Errorf("got %d names and %d live records, want at most %d and exactly 1", len(x.byName), x.live, 2*maxFormerNames)
	}
	for _, name := range []string{"n1", "host-999"} {
		if r := x.find(name); r == nil || !r.live {
			t.Errorf("%s is not alive", name)
		}
	}
}
