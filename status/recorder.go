package status

import (
	"cmp"
	"fmt"

	"go.uber.org/zap"

	"github.com/unstale/unstale/status/document"
)

// Recorder verifies that log entries reach their destination. It is called before undo records are logged, and fails
// while the log is unwritable. The returned function is called afterward, and fails if any write failed in between.
// It must be safe for concurrent use. A nil Recorder assumes that all writes succeed.
type Recorder func() (verify func() error, err error)

// Begin calls the Recorder if it is not nil.
func (r Recorder) Begin() (verify func() error, err error) {
	if r == nil {
		return func() error { return nil }, nil
	}
	check, err := r()
	if err != nil {
		return nil, wrapLogError(err)
	}
	return func() error { return wrapLogError(check()) }, nil
}

func wrapLogError(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("the undo log cannot be written: %w", err)
}

// UndoLog receives an undo record before each removal. If a record cannot be written, the item is kept.
type UndoLog struct {
	// Logger receives the full value of each entry and the name of each object. Defaults to a no-op logger.
	Logger *zap.Logger
	// Recorder optionally verifies the writes of Logger.
	Recorder Recorder
	// Save optionally persists each record, including full objects.
	Save func(document.Removed) error
}

// ForTarget returns a copy of u whose Logger is non-nil and names the target.
func (u UndoLog) ForTarget(name string) UndoLog {
	u.Logger = cmp.Or(u.Logger, zap.NewNop()).With(zap.String("target", name))
	return u
}
