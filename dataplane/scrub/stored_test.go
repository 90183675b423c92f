package scrub

import (
	"encoding/json"
	"testing"

	"github.com/unstale/unstale/test/framework"
)

// TestStoredJournalOpens loads the files of an earlier version, and saves them again. An agent wrote the first directory. The
// second has the same version's encoding of records in which every field is set.
func TestStoredJournalOpens(t *testing.T) {
	for _, sample := range []JournalDir{"testdata/ba2f1e32", "testdata/ba2f1e32/all-fields"} {
		checkpoint, err := sample.Load()
		if err != nil {
			t.Fatal(err)
		}
		tombstones, err := sample.loadTombstones(checkpoint.BootID)
		if err != nil {
			t.Fatal(err)
		}

		saved := JournalDir(t.TempDir())
		if err := saved.Save(checkpoint); err != nil {
			t.Fatal(err)
		}
		if err := saved.saveTombstones(checkpoint.BootID, tombstones); err != nil {
			t.Fatal(err)
		}
		for _, name := range []string{"journal", "tombstones"} {
			framework.AssertNothingLost(t, []byte(framework.ReadFile(t, sample.filePath(name))), json.RawMessage(framework.ReadFile(t, saved.filePath(name))))
		}
	}
}
