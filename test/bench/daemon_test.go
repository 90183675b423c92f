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

func TestMain(m *testing.M) {
	if log, ok := os.LookupEnv(daemonEnv); ok {
		fmt.Fprint(os.Stderr, log)
		signals := make(chan os.Signal, 1)
		signal.Notify(signals, os.Interrupt)
		<-signals
		return
	}
	os.Exit(m.Run())
}

// startTestDaemon starts a daemon and waits until it has written log.
func startTestDaemon(ctx context.Context, t *testing.T, name, log string) *daemon {
	t.Helper()
	t.Setenv(daemonEnv, log)
	d, err := (&runner{tempDir: t.TempDir()}).startDaemon(ctx, name, os.Args[0])
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(d.kill)
	if err := pollUntil(ctx, "the daemon has written its log", time.Minute, 10*time.Millisecond, func() (bool, error) {
		got, err := os.ReadFile(d.logFile)
		return string(got) == log, errors.Join(err, d.checkRunning())
	}); err != nil {
		t.Fatal(err)
	}
	return d
}

func TestFindOwner(t *testing.T) {
	owner := startTestDaemon(t.Context(), t, "owner", ownerLine)
	standby := startTestDaemon(t.Context(), t, "standby", nonOwnerLine)
	secondOwner := startTestDaemon(t.Context(), t, "second", ownerLine)
	for name, tc := range map[string]struct {
		group daemonGroup
		want  *daemon
	}{
		"one owner":   {daemonGroup{standby, owner}, owner},
		"two owners":  {daemonGroup{owner, standby, secondOwner}, nil},
		"no owner":    {daemonGroup{standby}, nil},
		"empty group": {nil, nil},
	} {
		if got, err := tc.group.findOwner(); got != tc.want || err != nil {
			t.Errorf("%s: findOwner() = %v, %v; want %v", name, got, err, tc.want)
		}
	}

	group := daemonGroup{owner, standby}
	if got, err := group.waitForOwner(t.Context(), time.Millisecond); got != owner || err != nil {
		t.Errorf("waitForOwner() = %v, %v; want %v", got, err, owner)
	}
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := (daemonGroup{owner, secondOwner}).waitForOwner(canceled, time.Millisecond); !errors.Is(err, context.Canceled) {
		t.Errorf("waitForOwner with two owners: got error %v, want %v", err, context.Canceled)
	}
	group.kill()
	if _, err := group.findOwner(); err == nil || !strings.Contains(err.Error(), "owner exited") {
		t.Errorf("findOwner after kill: got error %v, want one that reports the exit", err)
	}
}

func TestDaemonExitsWhenContextIsCanceled(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	d := startTestDaemon(ctx, t, "daemon", "")
	cancel()
	<-d.exited
}

func TestParseOwnership(t *testing.T) {
	for name, tc := range map[string]struct {
		log  string
		want bool
	}{
		"empty":           {"", false},
		"acquired":        {ownerLine, true},
		"lost":            {ownerLine + nonOwnerLine, false},
		"reacquired":      {ownerLine + nonOwnerLine + ownerLine, true},
		"unrelated lines": {ownerLine + "panic: x\n" + `{"msg":"removed","target":"a"}`, true},
		"incomplete line": {ownerLine[:20], false},
		"long line":       {`{"entry":"` + strings.Repeat("x", 200_000) + `"}` + "\n" + ownerLine, true},
	} {
		if got, err := parseOwnership(strings.NewReader(tc.log)); got != tc.want || err != nil {
			t.Errorf("%s: parseOwnership() = %t, %v; want %t", name, got, err, tc.want)
		}
	}
}

func TestMedianUsage(t *testing.T) {
	before := []usage{{cpu: 100, memory: 9}, {cpu: 0, memory: 9}, {cpu: 50, memory: 9}}
	after := []usage{{cpu: 101, memory: 30}, {cpu: 7, memory: 10}, {cpu: 70, memory: 20}}
	if got, want := medianUsage(before, after), (usage{cpu: 7, memory: 20}); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestPollUntil(t *testing.T) {
	calls := 0
	doneOnThirdCall := func() (bool, error) { calls++; return calls == 3, nil }
	if err := pollUntil(t.Context(), "x", time.Minute, time.Millisecond, doneOnThirdCall); err != nil || calls != 3 {
		t.Errorf("got error %v after %d calls, want success after 3", err, calls)
	}
	neverDone := func() (bool, error) { return false, nil }
	if err := pollUntil(t.Context(), "the pod is ready", time.Millisecond, time.Hour, neverDone); !errors.Is(err, errTimeout) || !strings.Contains(err.Error(), "the pod is ready") {
		t.Errorf("got error %v, want a timeout that names the condition", err)
	}
	errCheck := errors.New("check failed")
	if err := pollUntil(t.Context(), "x", time.Minute, time.Hour, func() (bool, error) { return false, errCheck }); !errors.Is(err, errCheck) {
		t.Errorf("got error %v, want %v", err, errCheck)
	}
}
