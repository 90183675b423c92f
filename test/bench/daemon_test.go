package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"testing"
	"time"
)

// daemonEnv turns the test binary into a daemon that logs the variable's value and runs until it is signaled.
const daemonEnv = "BENCH_TEST_DAEMON"

const (
	ownerLine    = `{"msg":"ownership changed","resources":1}` + "\n"
	nonOwnerLine = `{"msg":"ownership changed","resources":0}` + "\n"
)

// TestMain runs the tests, unless startTestDaemon has started this binary to act as a daemon.
func TestMain(m *testing.M) {
	// As a daemon, write the log that the test has passed in, and then keep running until a signal arrives.
	if log, ok := os.LookupEnv(daemonEnv); ok {
		fmt.Fprint(os.Stderr, log)
		signals := make(chan os.Signal, 1)
		signal.Notify(signals, os.Interrupt)
		<-signals
		return
	}
	os.Exit(m.Run())
}

// startTestDaemon starts the test binary as a daemon. The daemon writes the given log text to its standard error, and
// startTestDaemon waits for that output. The daemon is killed when the test ends.
func startTestDaemon(ctx context.Context, t *testing.T, name, log string) *daemon {
	t.Helper()
	t.Setenv(daemonEnv, log)
	r := &runner{tempDir: t.TempDir()}
	d, err := r.startDaemon(ctx, name, os.Args[0])
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(d.kill)

	err = pollUntil(ctx, "the daemon has written its log", time.Minute, 10*time.Millisecond, func() (bool, error) {
		got, err := os.ReadFile(d.logFile)
		return string(got) == log, errors.Join(err, d.checkRunning())
	})
	if err != nil {
		t.Fatal(err)
	}
	return d
}

// TestFindOwner verifies that findOwner and waitForOwner return a daemon only if no other daemon's log claims
// ownership. It also verifies that findOwner fails once a daemon has exited.
func TestFindOwner(t *testing.T) {
	owner := startTestDaemon(t.Context(), t, "owner", ownerLine)
	standby := startTestDaemon(t.Context(), t, "standby", nonOwnerLine)
	secondOwner := startTestDaemon(t.Context(), t, "second", ownerLine)
	for name, tc := range map[string]struct {
		group daemonGroup
		want  *daemon
	}{
		"one owner":   {group: daemonGroup{standby, owner}, want: owner},
		"two owners":  {group: daemonGroup{owner, standby, secondOwner}, want: nil},
		"no owner":    {group: daemonGroup{standby}, want: nil},
		"empty group": {group: nil, want: nil},
	} {
		if got, err := tc.group.findOwner(); got != tc.want || err != nil {
			t.Errorf("%s: findOwner() = %v, %v; want %v", name, got, err, tc.want)
		}
	}

	// With a single owner, waitForOwner returns it.
	group := daemonGroup{owner, standby}
	if got, err := group.waitForOwner(t.Context(), time.Millisecond); got != owner || err != nil {
		t.Errorf("waitForOwner() = %v, %v; want %v", got, err, owner)
	}

	// With two owners, it keeps waiting until its context is canceled.
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	twoOwners := daemonGroup{owner, secondOwner}
	if _, err := twoOwners.waitForOwner(canceled, time.Millisecond); !errors.Is(err, context.Canceled) {
		t.Errorf("waitForOwner with two owners: got error %v, want %v", err, context.Canceled)
	}

	// Once the daemons have exited, findOwner reports that instead of trusting their logs.
	group.kill()
	if _, err := group.findOwner(); err == nil || !strings.Contains(err.Error(), "owner exited") {
		t.Errorf("findOwner after kill: got error %v, want one that reports the exit", err)
	}
}

func TestDaemonExitsWhenContextIsCanceled(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	d := startTestDaemon(ctx, t, "daemon", "")
	cancel()
	<-d.exited // the test times out if the daemon keeps running
}

// TestParseOwnership verifies that the last complete "ownership changed" line decides, and that other lines are ignored.
func TestParseOwnership(t *testing.T) {
	for name, tc := range map[string]struct {
		log  string
		want bool
	}{
		"empty":           {log: "", want: false},
		"acquired":        {log: ownerLine, want: true},
		"lost":            {log: ownerLine + nonOwnerLine, want: false},
		"reacquired":      {log: ownerLine + nonOwnerLine + ownerLine, want: true},
		"unrelated lines": {log: ownerLine + "panic: x\n" + `{"msg":"removed","target":"a"}`, want: true},
		"incomplete line": {log: ownerLine[:20], want: false},
		// The first line exceeds the default limit of a bufio.Scanner, 64 KiB.
		"long line": {log: `{"entry":"` + strings.Repeat("x", 200_000) + `"}` + "\n" + ownerLine, want: true},
	} {
		if got, err := parseOwnership(strings.NewReader(tc.log)); got != tc.want || err != nil {
			t.Errorf("%s: parseOwnership() = %t, %v; want %t", name, got, err, tc.want)
		}
	}
}

// TestMedianUsage verifies that the CPU time is the median of the increases (1, 7 and 20), and that the memory is the
// median of the later readings (30, 10 and 20).
func TestMedianUsage(t *testing.T) {
	before := []usage{{cpu: 100, memory: 9}, {cpu: 0, memory: 9}, {cpu: 50, memory: 9}}
	after := []usage{{cpu: 101, memory: 30}, {cpu: 7, memory: 10}, {cpu: 70, memory: 20}}
	if got, want := medianUsage(before, after), (usage{cpu: 7, memory: 20}); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

// TestPollUntil verifies that pollUntil stops when the check succeeds, when it fails, and after the timeout.
func TestPollUntil(t *testing.T) {
	t.Run("success", func(t *testing.T) {
		calls := 0
		err := pollUntil(t.Context(), "x", time.Minute, time.Millisecond, func() (bool, error) {
			calls++
			return calls == 3, nil
		})
		if err != nil || calls != 3 {
			t.Errorf("got error %v after %d calls, want success after 3", err, calls)
		}
	})
	t.Run("timeout", func(t *testing.T) {
		neverDone := func() (bool, error) { return false, nil }
		err := pollUntil(t.Context(), "the pod is ready", time.Millisecond, time.Hour, neverDone)
		if !errors.Is(err, errTimeout) || !strings.Contains(err.Error(), "the pod is ready") {
			t.Errorf("got error %v, want a timeout that names the condition", err)
		}
	})
	t.Run("check fails", func(t *testing.T) {
		errCheck := errors.New("check failed")
		err := pollUntil(t.Context(), "x", time.Minute, time.Hour, func() (bool, error) { return false, errCheck })
		if !errors.Is(err, errCheck) {
			t.Errorf("got error %v, want %v", err, errCheck)
		}
	})
}
