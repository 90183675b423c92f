package server

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/unstale/unstale/status/verdict"
)

// newFindings returns findings with the keys k<from> to k<to-1>.
func newFindings(from, to int) []verdict.Finding {
	var findings []verdict.Finding
	for i := from; i < to; i++ {
		findings = append(findings, verdict.Finding{Key: fmt.Sprintf("k%d", i), Verdict: verdict.Wait,
			Reason: verdict.GracePeriodActive})
	}
	return findings
}

func findRecords(d *DecisionLog, q Query) []DecisionRecord {
	found, _ := d.Find(q)
	return found
}

func joinKeys(decisions []DecisionRecord) string {
	var keys []string
	for _, d := range decisions {
		keys = append(keys, d.Key)
	}
	return strings.Join(keys, " ")
}

func TestDecisionLogKeepsNewestRecords(t *testing.T) {
	all := Query{Limit: maxDecisions}
	d := NewDecisionLog()
	if found := findRecords(d, all); found == nil || len(found) != 0 {
		t.Errorf("empty log: got %v, want an empty, non-nil slice", found)
	}
	now := time.Now()
	d.Add(now, "a", "ns", "one", newFindings(0, 3))
	if got := joinKeys(findRecords(d, all)); got != "k2 k1 k0" {
		t.Errorf("got %q, want the newest first", got)
	}
	d.Add(now, "a", "ns", "one", newFindings(3, maxDecisions+5))
	found := findRecords(d, all)
	if len(found) != maxDecisions || found[0].Key != fmt.Sprintf("k%d", maxDecisions+4) ||
		found[maxDecisions-1].Key != "k5" {
		t.Errorf("got %d records from %s to %s, want the last %d", len(found), found[0].Key, found[len(found)-1].Key,
			maxDecisions)
	}
	d.Add(now, "a", "ns", "one", newFindings(maxDecisions+5, 5*maxDecisions))
	if found := findRecords(d, Query{Limit: 2}); joinKeys(found) != fmt.Sprintf("k%d k%d", 5*maxDecisions-1, 5*maxDecisions-2) {
		t.Errorf("got %q, want the last two", joinKeys(found))
	}
}

func TestDecisionLogFilters(t *testing.T) {
	d := NewDecisionLog()
	now := time.Now()
	d.Add(now, "a", "ns", "one", []verdict.Finding{{Key: "k1", Reason: verdict.NodeNotFound},
		{Key: "k2", Reason: verdict.GracePeriodActive}})
	d.Add(now, "b", "ns", "one", []verdict.Finding{{Key: "k1", Reason: verdict.GracePeriodActive},
		{Key: "k3", Reason: verdict.NodeNotFound}})
	for query, want := range map[string]string{
		"":                    "k3 k1 k2 k1",
		"target=a":            "k2 k1",
		"key=k1":              "k1 k1",
		"reason=NodeNotFound": "k3 k1",
		"target=b&key=k1&reason=GracePeriodActive": "k1",
		"target=b&key=k2":                          "",
		"limit=3":                                  "k3 k1 k2",
		"limit=1&reason=NodeNotFound&target=a":     "k1",
		"key=":                                     "k3 k1 k2 k1",
		fmt.Sprintf("limit=%d", maxDecisions):      "k3 k1 k2 k1",
	} {
		q, err := parseQuery(query, maxDecisions, allParameters...)
		if err != nil {
			t.Errorf("?%s: %v", query, err)
		} else if got := joinKeys(findRecords(d, q)); got != want {
			t.Errorf("?%s: got %q, want %q", query, got, want)
		}
	}
}

func TestListDecisionsCountsOmittedMatches(t *testing.T) {
	v := &View{Decisions: NewDecisionLog()}
	v.Decisions.Add(time.Now(), "a", "ns", "one", newFindings(0, 5))
	v.Decisions.Add(time.Now(), "b", "ns", "one", newFindings(0, 3))
	for q, want := range map[Query]int{{Limit: 2}: 6, {Limit: 2, Target: "a"}: 3, {Limit: 8}: 0} {
		if _, more := v.listDecisions(q); more != want {
			t.Errorf("%+v: got %d more, want %d", q, more, want)
		}
	}
}

func TestDecisionLogConcurrentAccess(t *testing.T) {
	d := NewDecisionLog()
	var wg sync.WaitGroup
	for range 4 {
		wg.Go(func() {
			for i := range 500 {
				d.Add(time.Now(), "a", "ns", "one", newFindings(i, i+3))
			}
		})
		wg.Go(func() {
			for range 100 {
				for _, found := range findRecords(d, Query{Limit: 10}) {
					if found.Target != "a" || found.Key == "" {
						t.Errorf("incomplete record: %+v", found)
					}
				}
			}
		})
	}
	wg.Wait()
	if n := len(findRecords(d, Query{Limit: maxDecisions})); n != maxDecisions {
		t.Errorf("got %d records, want %d", n, maxDecisions)
	}
}
