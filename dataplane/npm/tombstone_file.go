package npm

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"

	"github.com/unstale/unstale/dataplane/journal"
)

const (
	tombstonesName = "tombstones"
	// MaxTombstones allows 40 sets for each IP of a /24 pod CIDR.
	MaxTombstones = 40 * 256
)

var errJournalFull = errors.New("the journal cannot hold more tombstones; restart the table's writer so that it rebuilds its sets")

// tombstoneFile is the JSON body of the tombstones file. It is separate from the pod checkpoint because it is written
// synchronously, before each removal.
type tombstoneFile struct {
	BootID     string      `json:"boot"`
	Tombstones []Tombstone `json:"tombstones"`
}

// LoadTombstones returns the saved tombstones by ID, or none if they are from another boot. It returns a *journal.CorruptError if
// the file is invalid.
func LoadTombstones(d journal.Dir, bootID string) (map[string]Tombstone, error) {
	tombstones := map[string]Tombstone{}
	data, found, err := d.ReadFile(tombstonesName)
	if err != nil || !found {
		return tombstones, err
	}
	var file tombstoneFile
	if err := json.Unmarshal(data, &file); err != nil {
		return tombstones, &journal.CorruptError{File: d.Path(tombstonesName), Reason: err.Error()}
	}

	if file.BootID != bootID {
		return tombstones, nil // the sets did not survive the reboot
	}
	for _, t := range file.Tombstones {
		tombstones[t.ID()] = t
	}
	return tombstones, nil
}

// HasFile implements writer.Restorer.
func (*Restorer) HasFile(d journal.Dir) bool {
	_, err := os.Lstat(d.Path(tombstonesName))
	return err == nil
}

// SaveTombstones atomically replaces the tombstones file. It returns errJournalFull if they do not fit.
func SaveTombstones(d journal.Dir, bootID string, tombstones map[string]Tombstone) error {
	file := tombstoneFile{BootID: bootID, Tombstones: []Tombstone{}}
	for _, id := range slices.Sorted(maps.Keys(tombstones)) {
		file.Tombstones = append(file.Tombstones, tombstones[id])
	}
	data, err := json.Marshal(file)
	if err != nil {
		return err
	}
	if len(tombstones) > MaxTombstones || len(data) > journal.MaxBytes {
		return errJournalFull
	}
	if err := d.WriteFile(tombstonesName, data); err != nil {
		return fmt.Errorf("write tombstones: %w; check kernel.stateDir and its disk", err)
	}
	return nil
}
