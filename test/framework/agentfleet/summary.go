package agentfleet

import (
	"fmt"
	"strings"
)

// Summary describes the simulated network, the events and the exits so far, in several lines of text.
func (f *Fleet) Summary() string {
	var b strings.Builder
	network := f.options.Network
	fmt.Fprintf(&b, "gossip: delay up to %s, probe slowdown %dx", network.Delay, max(network.ProbeSlowdown, 1))
	if network.MaxInFlight > 0 {
		fmt.Fprintf(&b, ", at most %d packets in flight", network.MaxInFlight)
	}

	f.mu.Lock()
	defer f.mu.Unlock()
	b.WriteString("\nevents:\n")
	for _, event := range f.events {
		fmt.Fprintf(&b, "  %s\n", event)
	}

	fmt.Fprintf(&b, "exits: %d clean, %d without confirmed cleanup, %d failed\n",
		f.exits.Clean, f.exits.EntriesLeft, f.exits.Failed)
	if f.exits.LastError != nil {
		fmt.Fprintf(&b, "last exit error: %v\n", f.exits.LastError)
	}
	return b.String()
}
