package scrub

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/unstale/unstale/dataplane"
)

// memTable is an in-memory dataplane.Table. It fails the test if Table methods are called concurrently.
type memTable struct {
	t    errorReporter
	name string
	busy atomic.Int32 // number of calls in progress

	mu         sync.Mutex
	entries    map[string]dataplane.Entry // by Text
	cidrs      map[string]bool            // CIDR entries, which Read skips
	readErr    error                      // returned by Read after reporting entries
	removeErrs map[string]error           // entries whose removal fails
	// Hooks run without mu, so they may modify the table.
	beforeRead, beforeRemove, afterRemove, beforeRestore func(context.Context) error
}

// errorReporter is implemented by testing.T and rapid.T.
type errorReporter interface{ Errorf(string, ...any) }

func newMemTable(t errorReporter, name string, entries ...dataplane.Entry) *memTable {
	m := &memTable{t: t, name: name, entries: map[string]dataplane.Entry{}, cidrs: map[string]bool{},
		removeErrs: map[string]error{}}
	m.add(entries...)
	return m
}

// newEntry returns an ipset-style entry. text is "<ip>" or "<ip>,<suffix>".
func newEntry(table, text string) dataplane.Entry {
	ip, _, _ := strings.Cut(text, ",")
	return dataplane.Entry{Table: table, IP: netip.MustParseAddr(ip), Text: text, Key: []byte(text),
		Value: []byte("v1")}
}

func (m *memTable) add(entries ...dataplane.Entry) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, e := range entries {
		m.entries[e.Text] = e
	}
}

// put adds entries by their text.
func (m *memTable) put(texts ...string) {
	for _, text := range texts {
		m.add(newEntry(m.name, text))
	}
}

func (m *memTable) remove(text string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.entries, text)
}

// modifyValue simulates an update of an entry by its writer.
func (m *memTable) modifyValue(text string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if e, ok := m.entries[text]; ok {
		e.Value = append(slices.Clone(e.Value), '\'')
		m.entries[text] = e
	}
}

func (m *memTable) setReadErr(err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.readErr = err
}

func (m *memTable) has(text string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	_, ok := m.entries[text]
	return ok
}

// entryTexts returns the entries, sorted and space-separated.
func (m *memTable) entryTexts() string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return strings.Join(slices.Sorted(maps.Keys(m.entries)), " ")
}

func (m *memTable) String() string {
	m.mu.Lock()
	defer m.mu.Unlock()
	var b strings.Builder
	for _, text := range slices.Sorted(maps.Keys(m.entries)) {
		e := m.entries[text]
		fmt.Fprintf(&b, "%s %s = %s", m.name, text, e.Value)
		if e.Interface != 0 {
			fmt.Fprintf(&b, " interface %d", e.Interface)
		}
		if e.Protected != "" {
			fmt.Fprintf(&b, " protected: %s", e.Protected)
		}
		b.WriteByte('\n')
	}
	for _, n := range slices.Sorted(maps.Keys(m.cidrs)) {
		fmt.Fprintf(&b, "%s %s (CIDR)\n", m.name, n)
	}
	return b.String()
}

// beginCall checks for concurrent calls and runs the hook. The caller must call the returned function when done.
func (m *memTable) beginCall(ctx context.Context, hook func(context.Context) error) (func(), error) {
	if m.busy.Add(1) > 1 {
		m.t.Errorf("%s: concurrent Table method calls", m.name)
	}
	done := func() { m.busy.Add(-1) }
	if hook == nil {
		return done, nil
	}
	return done, hook(ctx)
}

func (m *memTable) Read(ctx context.Context, filter *dataplane.IPFilter, visit func(dataplane.Entry)) error {
	done, err := m.beginCall(ctx, m.beforeRead)
	defer done()
	if err != nil {
		return err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, text := range slices.Sorted(maps.Keys(m.entries)) {
		if e := m.entries[text]; filter.Has(e.IP) {
			visit(e)
		}
	}
	return m.readErr
}

func (m *memTable) Remove(ctx context.Context, entries []dataplane.Entry) []dataplane.Outcome {
	done, err := m.beginCall(ctx, m.beforeRemove)
	defer done()
	m.mu.Lock()
	var outcomes []dataplane.Outcome
	for _, e := range entries {
		current, ok := m.entries[e.Text]
		failure := m.removeErrs[e.Text]
		switch {
		case err != nil:
			outcomes = append(outcomes, dataplane.Outcome{Result: dataplane.Failed, Err: err})
		case failure != nil:
			outcomes = append(outcomes, dataplane.Outcome{Result: dataplane.Failed, Err: failure})
		case !ok:
			outcomes = append(outcomes, dataplane.Outcome{Result: dataplane.NotFound})
		case !bytes.Equal(current.Value, e.Value):
			outcomes = append(outcomes, dataplane.Outcome{Result: dataplane.Conflict})
		default:
			delete(m.entries, e.Text)
			outcomes = append(outcomes, dataplane.Outcome{Result: dataplane.Removed})
		}
	}
	m.mu.Unlock()
	if m.afterRemove != nil {
		_ = m.afterRemove(ctx)
	}
	return outcomes
}

func (m *memTable) Restore(ctx context.Context, entries []dataplane.Entry) error {
	done, err := m.beginCall(ctx, m.beforeRestore)
	defer done()
	if err != nil {
		return err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, e := range entries {
		if _, ok := m.entries[e.Text]; !ok {
			m.entries[e.Text] = e
		}
	}
	return nil
}

// TestMemTable verifies that memTable satisfies the dataplane.Table contract.
func TestMemTable(t *testing.T) {
	m := newMemTable(t, "t")
	m.put("10.0.0.1", "10.0.0.1,tcp:80", "10.0.0.2", "fd00::1")
	m.cidrs["10.0.0.0/24"] = true
	read := func(filter *dataplane.IPFilter) (texts []string) {
		if err := m.Read(t.Context(), filter, func(e dataplane.Entry) { texts = append(texts, e.Text) }); err != nil {
			t.Error(err)
		}
		return texts
	}
	got := fmt.Sprint(read(nil), read(dataplane.NewIPFilter()), read(dataplane.NewIPFilter(netip.MustParseAddr("10.0.0.1"))))
	if want := "[10.0.0.1 10.0.0.1,tcp:80 10.0.0.2 fd00::1] [] [10.0.0.1 10.0.0.1,tcp:80]"; got != want {
		t.Errorf("got entries %s, want %s", got, want)
	}
	entries := []dataplane.Entry{newEntry("t", "10.0.0.1"), newEntry("t", "10.0.0.1,tcp:80"), newEntry("t", "10.0.0.2"),
		newEntry("t", "10.0.0.9")}
	m.modifyValue("10.0.0.1,tcp:80")
	m.removeErrs["10.0.0.2"] = errors.New("busy")
	got = fmt.Sprint(m.Remove(t.Context(), entries))
	if want := "[{Removed <nil>} {Conflict <nil>} {Failed busy} {NotFound <nil>}]"; got != want {
		t.Errorf("Remove() = %s, want %s", got, want)
	}
	if err := m.Restore(t.Context(), entries); err != nil {
		t.Error(err)
	}
	want := "t 10.0.0.1 = v1\nt 10.0.0.1,tcp:80 = v1'\nt 10.0.0.2 = v1\nt 10.0.0.9 = v1\nt fd00::1 = v1\nt 10.0.0.0/24 (CIDR)\n"
	if got := m.String(); got != want {
		t.Errorf("got\n%swant\n%s", got, want)
	}
}
