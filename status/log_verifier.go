package status

import "fmt"

// LogVerifier checks that log entries reach their destination, so that nothing is removed without an undo record. Call
// it before logging; it returns an error if the log is known to be unwritable. Call verify after logging; it returns an
// error if any write failed in between. Implementations must be safe for concurrent use.
type LogVerifier func() (verify func() error, err error)

// Begin must be called before logging undo records. It returns an error if the log is known to be unwritable.
// Otherwise, call verify after logging to learn whether the writes succeeded. A nil LogVerifier assumes that they do.
func (v LogVerifier) Begin() (verify func() error, err error) {
	if v == nil {
		return func() error { return nil }, nil
	}
	check, err := v()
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
