package scrub

import (
	"encoding/json"
	"testing"

	"github.com/unstale/unstale/dataplane/journal"
	"github.com/unstale/unstale/dataplane/npm"
	"github.com/unstale/unstale/test/framework"
)

// TestStoredJournalOpens loads the files of an earlier version, and saves them again. An agent wrote the first directory. The
// second has the same version's encoding of records in which every field is set.
func TestStoredJournalOpens(t *testing.T) {
	for _, sample := range []journal.Dir{"testdata/ba2f1e32", "testdata/ba2f1e32/all-fields"} {
		checkpoint, err := sample.Load()
		if err != nil {
			t.Fatal(err)
		}
		tombstones, err := npm.LoadTombstones(sample, checkpoint.BootID)
		if err != nil {
			t.Fatal(err)
		}

		saved := journal.Dir(t.TempDir())
		if err := saved.Save(checkpoint); err != nil {
			t.Fatal(err)
		}
		if err := npm.SaveTombstones(saved, checkpoint.BootID, tombstones); err != nil {
			t.Fatal(err)
		}
		for _, name := range []string{"journal", "tombstones"} {
			framework.AssertNothingLost(t, []byte(framework.ReadFile(t, sample.Path(name))), json.RawMessage(framework.ReadFile(t, saved.Path(name))))
		}
	}
}
