package status

import (
	"context"
	"errors"
	"fmt"

	"github.com/unstale/unstale/api/verdict"
)

// ErrTooLarge means that a Backup can never hold the content of an object.
var ErrTooLarge = errors.New("the object is too large for the history")

// KeepTooLarge returns the decision for an item that an agent cannot record.
func (t *Target) KeepTooLarge(item *Item) verdict.Decision {
	const format = "it is too large for the history; to save it in a file and remove it, run \"unstale sweep %s --node %s\" with the agents' --config"
	return verdict.Keep.Because(verdict.TooLargeForHistory, fmt.Sprintf(format, t.Name, item.Node))
}

// Backup stores the content of objects before they are deleted. undo.Backup implements it.
type Backup interface {
	// Save returns, by item ID, nil once the content of that version of the item is stored, or else why it is not. It calls read,
	// concurrently, for each item whose content it lacks. read returns a record with a manifest.
	Save(ctx context.Context, items []*Item, read func(context.Context, *Item) (UndoRecord, error)) map[string]error
	// IsTooLarge reports whether Save has returned ErrTooLarge for that version of the item.
	IsTooLarge(*Item) bool
}
