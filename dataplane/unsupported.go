//go:build !linux

package dataplane

import "runtime"

// unsupported is the state of Linux's tables elsewhere.
var ErrUnsupported = &TableError{StateNotInstalled, "there are no such tables on " + runtime.GOOS}

func UnsupportedOutcomes(entries []Entry) []Outcome {
	outcomes := make([]Outcome, len(entries))
	for i := range outcomes {
		outcomes[i] = Outcome{Failed, ErrUnsupported}
	}
	return outcomes
}
