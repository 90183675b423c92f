package server

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/unstale/unstale/api/verdict"
)

func nthKey(n int) string { return fmt.Sprintf("k%d", n) }

// newFindings returns findings with the keys k<from> to k<to-1>.
func newFindings(from, to int) []verdict.Finding {
	var findings []verdict.Finding
	for i := from; i < to; i++ {
		findings = append(findings, verdict.Finding{Key: nthKey(i), Verdict: verdict.Wait, Reason: verdict.GracePeriodActive})
	}
	return findings
}

func findRecords(d *DecisionLog, q Query) []DecisionRecord {
	found, _ := d.Find(q)
	return found
}

// joinKeys returns the keys of the decisions, separated by spaces.
func joinKeys(decisions []DecisionRecord) string {
	var keys []string
	for _, d := range decisions {
		keys = append(keys, d.Key)
	}
	return strings.Join(keys, " ")
}

// TestDecisionLogKeepsNewestRecords verifies that Find returns the newest record first, and that a full log drops its
// oldest records.
func TestDecisionLogKeepsNewestRecords(t *testing.T) {
	all := Query{Limit: maxDecisions}
	now := time.Now()
	decisions := &DecisionLog{}
	if found := findRecords(decisions, all); found == nil || len(found) != 0 {
		t.Errorf("empty log: got %v, want an empty, non-nil slice", found)
	}

	// The log is partly filled.
	decisions.Add(now, "a", "ns", "one", newFindings(0, 3))
	if got := joinKeys(findRecords(decisions, all)); got != "k2 k1 k0" {
		t.Errorf("got %q, want the newest first", got)
	}

	// The log overflows by five records, which drops k0 to k4.
	total := maxDecisions + 5
	decisions.Add(now, "a", "ns", "one", newFindings(3, total))
	found := findRecords(decisions, all)
	newest, oldest := found[0].Key, found[len(found)-1].Key
	if len(found) != maxDecisions || newest != nthKey(total-1) || oldest != "k5" {
		t.Errorf("got %d records from %s to %s, want the last %d", len(found), newest, oldest, maxDecisions)
	}

	// One call fills the log several times over.
	const finalTotal = 5 * maxDecisions
	decisions.Add(now, "a", "ns", "one", newFindings(total, finalTotal))
	got := joinKeys(findRecords(decisions, Query{Limit: 2}))
	if want := nthKey(finalTotal-1) + " " + nthKey(finalTotal-2); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

// TestDecisionLogFilters verifies the keys of the records that each query string selects, newest first.
func TestDecisionLogFilters(t *testing.T) {
	decisions := &DecisionLog{}
	now := time.Now()
	decisions.Add(now, "a", "ns", "one", []verdict.Finding{
		{Key: "k1", Reason: verdict.NodeNotFound},
		{Key: "k2", Reason: verdict.GracePeriodActive},
	})
	decisions.Add(now, "b", "ns", "one", []verdict.Finding{
		{Key: "k1", Reason: verdict.GracePeriodActive},
		{Key: "k3", Reason: verdict.NodeNotFound},
	})

	for _, test := range []struct{ query, wantKeys string }{
		{query: "", wantKeys: "k3 k1 k2 k1"},
		{query: "target=a", wantKeys: "k2 k1"},
		{query: "key=k1", wantKeys: "k1 k1"},
		{query: "reason=NodeNotFound", wantKeys: "k3 k1"},
		{query: "target=b&key=k1&reason=GracePeriodActive", wantKeys: "k1"},
		{query: "target=b&key=k2", wantKeys: ""},
		{query: "limit=3", wantKeys: "k3 k1 k2"},
		{query: "limit=1&reason=NodeNotFound&target=a", wantKeys: "k1"},
		{query: "key=", wantKeys: "k3 k1 k2 k1"},
		{query: fmt.Sprintf("limit=%d", maxDecisions), wantKeys: "k3 k1 k2 k1"},
	} {
		q, err := parseQuery(test.query, maxDecisions, allParameters...)
		if err != nil {
			t.Errorf("?%s: %v", test.query, err)
			continue
		}
		if got := joinKeys(findRecords(decisions, q)); got != test.wantKeys {
			t.Errorf("?%s: got %q, want %q", test.query, got, test.wantKeys)
		}
	}
}

// TestListDecisionsCountsOmittedMatches verifies that only the matching records beyond the limit count as omitted. The
// log holds five records of target a and three of target b.
func TestListDecisionsCountsOmittedMatches(t *testing.T) {
	v := &View{Decisions: &DecisionLog{}}
	v.Decisions.Add(time.Now(), "a", "ns", "one", newFindings(0, 5))
	v.Decisions.Add(time.Now(), "b", "ns", "one", newFindings(0, 3))

	for _, test := range []struct {
		query    Query
		wantMore int
	}{
		{query: Query{Limit: 2}, wantMore: 6},
		{query: Query{Limit: 2, Target: "a"}, wantMore: 3},
		{query: Query{Limit: 8}, wantMore: 0},
	} {
		if _, more := v.Decisions.Find(test.query); more != test.wantMore {
			t.Errorf("%+v: got %d more, want %d", test.query, more, test.wantMore)
		}
	}
}

// TestDecisionLogConcurrentAccess runs four writers and four readers at once. The readers must see only complete
// records, and the log must end up full, because the writers add more records than it holds.
func TestDecisionLogConcurrentAccess(t *testing.T) {
	d := &DecisionLog{}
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
