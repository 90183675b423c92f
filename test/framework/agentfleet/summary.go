package agentfleet

import (
	"fmt"
	"slices"
	"strings"
)

// A Report says what happened in a Fleet, and what of that was real.
type Report struct {
	Real, Scripted []string
	Events         []Event
	Ended          Ended
	Warnings       []string // the last that agents logged
}

// Report is about all that was played so far.
func (l *Fleet) Report() Report {
	r := Report{
		Real: []string{
			"the agents, from their configuration file to their exit status",
			"kube-apiserver and etcd, and each agent's own connection to it",
			"gossip, with memberlist",
		},
		Scripted: []string{"the nodes: no kubelet and no pod runs on them"},
	}
	if l.service != nil {
		r.Scripted = append(r.Scripted, "the EndpointSlice controller")
	}
	n := l.options.Network
	if n.MaxInFlight > 0 {
		r.Scripted = append(r.Scripted, fmt.Sprintf("at most %d gossip packets are in transit at once", n.MaxInFlight))
	}
	if n.Slower > 1 {
		r.Scripted = append(r.Scripted, fmt.Sprintf("members probe one another %d times less often than usual",
			n.Slower))
	}
	r.Scripted = append(r.Scripted,
		fmt.Sprintf("the network between agents: up to %s for a message, %g of packets lost", n.Delay, n.Loss))
	l.mu.Lock()
	r.Events, r.Ended = slices.Clone(l.played), l.ended
	l.mu.Unlock()
	l.said.mu.Lock()
	r.Warnings = slices.Clone(l.said.warnings)
	l.said.mu.Unlock()
	return r
}

func (r Report) String() string {
	var b strings.Builder
	list := func(title string, lines []string) {
		fmt.Fprintf(&b, "%s:\n", title)
		for _, line := range lines {
			fmt.Fprintf(&b, "  %s\n", line)
		}
	}
	list("real", r.Real)
	list("scripted", r.Scripted)
	var events []string
	for _, e := range r.Events {
		events = append(events, e.String())
	}
	list("events", events)
	fmt.Fprintf(&b, "stopped: %d cleanly, %d that left an entry, %d otherwise\n", r.Ended.Clean, r.Ended.EntriesLeft,
		r.Ended.Failed)
	if r.Ended.Error != nil {
		fmt.Fprintf(&b, "the last that did not end cleanly: %v\n", r.Ended.Error)
	}
	return b.String()
}
