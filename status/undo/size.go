package undo

import (
	"bytes"
	"cmp"
	"errors"
	"slices"
)

// maxPrintedBytes and valueOverhead bound the memory that printing a plan takes. A value of one byte gets a line of its own.
const (
	maxPrintedBytes = 64 << 20
	valueOverhead   = 40
)

var errTooMuchToPrint = errors.New("this is too much to print at once; repeat the command, or select less with --node")

// size returns the length of a change's JSON, and about how many values that has.
func (c *restoration) size() (length, values int) {
	add := func(text []byte) {
		length, values = length+len(text), values+bytes.Count(text, []byte(","))+bytes.Count(text, []byte("["))
	}
	if len(c.sources) > 0 {
		add(c.sources[0].Manifest)
	}
	for _, entry := range c.recorded {
		add(entry.Value)
	}
	return length, values
}

// LimitOutput fails the largest pending changes, until the others can be printed in a few hundred megabytes.
func (p *Plan) LimitOutput() {
	costs := map[*restoration]int{}
	pending := slices.Concat(p.pendingGroups()...)
	for _, c := range pending {
		length, values := c.size()
		costs[c] = length + values*valueOverhead
	}
	slices.SortStableFunc(pending, func(a, b *restoration) int { return cmp.Compare(costs[a], costs[b]) })
	total := 0
	for _, c := range pending {
		if total += costs[c]; total > maxPrintedBytes {
			c.fail(errTooMuchToPrint)
			c.Entries = nil
		}
	}
}
