//go:build linux && kernel

// Tests with the kernel build tag modify kernel tables in a private network namespace or pin directory. They require
// root, and `make test-kernel` runs them.

package testutil

import (
	"bytes"
	"errors"
	"fmt"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/dataplane"
)

// EnterNetNS moves the calling goroutine into a new network namespace. Other goroutines do not inherit it.
func EnterNetNS(t testing.TB) {
	t.Helper()
	runtime.LockOSThread() // never unlocked, so the thread and namespace are destroyed when the goroutine exits
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		t.Fatalf("create network namespace: %v; kernel tests require root", err)
	}
}

// Run runs a command in the caller's network namespace, with input as its stdin, and returns its stdout. It fails the
// test on error.
func Run(t testing.TB, input string, name string, args ...string) string {
	t.Helper()
	cmd := exec.Command(name, args...)
	cmd.Stdin = strings.NewReader(input)
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	if err := cmd.Run(); err != nil {
		t.Fatalf("%s %s: %v\n%s", name, strings.Join(args, " "), err, stderr.String())
	}
	return stdout.String()
}

// ReadAll returns the entries that match filter, sorted by table and text. It fails the test on error.
func ReadAll(t testing.TB, table dataplane.Table, filter *dataplane.IPFilter) []dataplane.Entry {
	t.Helper()
	var entries []dataplane.Entry
	collect := func(e dataplane.Entry) { entries = append(entries, e) }
	if err := table.Read(t.Context(), filter, collect); err != nil {
		t.Fatalf("read: %v", err)
	}
	slices.SortFunc(entries, func(a, b dataplane.Entry) int {
		return strings.Compare(a.Table+" "+a.Text, b.Table+" "+b.Text)
	})
	return entries
}

// EntryTexts formats each entry as "<table> <text>".
func EntryTexts(entries []dataplane.Entry) []string {
	var texts []string
	for _, e := range entries {
		texts = append(texts, e.Table+" "+e.Text)
	}
	return texts
}

// ExpectOutcomes checks that got has the wanted results, in order.
func ExpectOutcomes(t testing.TB, got []dataplane.Outcome, want ...dataplane.Result) {
	t.Helper()
	var results []dataplane.Result
	for _, o := range got {
		results = append(results, o.Result)
	}
	if !slices.Equal(results, want) {
		t.Errorf("results = %v, want %v (outcomes: %v)", results, want, fmt.Sprint(got))
	}
}

// ExpectTableError checks that err is a *dataplane.TableError with the given state and a message that contains substring.
func ExpectTableError(t testing.TB, err error, state v1alpha1.State, substring string) {
	t.Helper()
	tableErr, ok := errors.AsType[*dataplane.TableError](err)
	if !ok || tableErr.State != state || !strings.Contains(tableErr.Message, substring) {
		t.Errorf("got error %v, want a *TableError with state %s that contains %q", err, state, substring)
	}
}

// RunInLoop calls step repeatedly in a new goroutine, with a round number that starts at 0. An error from step fails the
// test and ends the loop. The returned function ends the loop and waits for the goroutine to exit.
func RunInLoop(t *testing.T, step func(round int) error) (stop func()) {
	var stopped atomic.Bool
	var wg sync.WaitGroup
	wg.Go(func() {
		for round := 0; !stopped.Load(); round++ {
			if err := step(round); err != nil {
				t.Errorf("background loop failed: %v", err)
				return
			}
		}
	})
	return func() {
		stopped.Store(true)
		wg.Wait()
	}
}

// DropCapabilities permanently drops all capabilities of the current thread, except for those in keep. The calling goroutine must
// remain locked to the thread until it exits.
func DropCapabilities(t *testing.T, keep ...int) {
	t.Helper()
	header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var caps [2]unix.CapUserData // version 3 splits the 64 capability bits across two structs
	for _, capability := range keep {
		caps[capability/32].Effective |= 1 << (capability % 32)
		caps[capability/32].Permitted |= 1 << (capability % 32)
	}
	if err := unix.Capset(&header, &caps[0]); err != nil {
		t.Error(err)
	}
}

// RunUnprivileged runs fn on a temporary thread without capabilities and waits for it to return.
func RunUnprivileged(t *testing.T, fn func()) {
	t.Helper()
	var wg sync.WaitGroup
	wg.Go(func() {
		runtime.LockOSThread() // never unlocked, so the unprivileged thread exits with the goroutine
		DropCapabilities(t)
		if !t.Failed() {
			fn()
		}
	})
	wg.Wait()
}
