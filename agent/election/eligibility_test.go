package election

import (
	"errors"
	"fmt"
	"testing"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/test/framework"
)

// sees returns the census of an agent that sees the given number of the expected agents.
func sees(members, expected int) census {
	roster := &Roster{Expected: sets.New[string]()}
	var all []*gossip.Member
	for i := range expected {
		all = append(all, &gossip.Member{Name: fmt.Sprint("node-", i)})
		roster.Expected.Insert(all[i].Name)
	}
	var cache rosterCache
	cache.current.Store(roster)
	return cache.takeCensus(all[:members])
}

// TestEligibility applies each list of events to a new agent.
func TestEligibility(t *testing.T) {
	errBroken := errors.New("broken")
	var (
		unsettled = event{unsettled: true}
		pass      = event{census: sees(3, 3)}
		fail      = event{census: sees(3, 3), err: errBroken}
		throttled = event{census: sees(3, 3), err: apierrors.NewTooManyRequests("busy", 1)}
		minority  = event{census: sees(1, 3)}
	)
	after := func(d time.Duration, ev event) event {
		ev.time = ev.time.Add(d)
		return ev
	}
	for name, test := range map[string]struct {
		events  []event
		verdict verdict
		reason  error
		backoff time.Duration // compared only for an ineligible agent
	}{
		"new agent":                {verdict: unchecked},
		"first check passes":       {events: []event{pass}, verdict: passed},
		"first check fails":        {events: []event{fail}, verdict: unchecked},
		"no longer elected":        {events: []event{pass, unsettled}, verdict: unchecked},
		"one failure":              {events: []event{pass, fail}, verdict: passed},
		"failures that are apart":  {events: []event{fail, pass, fail}, verdict: passed},
		"429s":                     {events: []event{pass, throttled, throttled, throttled}, verdict: passed},
		"half of the agents":       {events: []event{{census: sees(2, 4)}}, verdict: passed},
		"recovery":                 {events: []event{fail, fail, pass}, verdict: passed},
		"two failures":             {[]event{pass, fail, fail}, ineligible, errBroken, 2 * time.Second},
		"failure after a 429":      {[]event{pass, throttled, fail}, ineligible, errBroken, 2 * time.Second},
		"ineligible and unelected": {[]event{fail, fail, unsettled}, ineligible, errBroken, 2 * time.Second},
		"429 while ineligible":     {[]event{fail, fail, throttled}, ineligible, throttled.err, 4 * time.Second},
		"longest backoff":          {[]event{fail, fail, fail, fail, fail, fail, fail}, ineligible, errBroken, 30 * time.Second},
		"flapping":                 {[]event{fail, fail, pass, fail, after(3*time.Minute, fail)}, ineligible, errBroken, 4 * time.Second},
		"failure long after":       {[]event{fail, fail, pass, fail, after(4*time.Minute, fail)}, ineligible, errBroken, 2 * time.Second},
		"minority":                 {[]event{pass, minority}, ineligible, errMinority, 3 * time.Second},
		"minority with a 429":      {[]event{pass, {census: sees(1, 3), err: throttled.err}}, ineligible, errMinority, 3 * time.Second},
		"one of many partitions":   {[]event{{census: sees(2, 100)}}, ineligible, errMinority, 50 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			var got eligibility
			for _, ev := range test.events {
				got = got.next(ev)
			}
			framework.Equal(t, got.verdict, test.verdict)
			if !errors.Is(got.reason, test.reason) {
				t.Errorf("got the reason %v, want %v", got.reason, test.reason)
			}
			if test.verdict == ineligible {
				framework.Equal(t, got.backoff, test.backoff)
			}
		})
	}
}
