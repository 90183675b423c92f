package app

import (
	"os"
	"testing"

	"golang.org/x/sys/windows/svc"
)

// TestService verifies that the service reports its state, turns a stop request into a signal, and returns the exit
// code.
func TestService(t *testing.T) {
	signals := make(chan os.Signal, 2)
	requests, statuses := make(chan svc.ChangeRequest), make(chan svc.Status, 10)
	s := &service{signals: signals, run: func() int {
		<-contextWithSignals(signals).Done()
		return exitEntriesLeft
	}}
	exitCodes := make(chan uint32)
	go func() {
		_, code := s.Execute(nil, requests, statuses)
		exitCodes <- code
	}()

	const accepts = svc.AcceptStop | svc.AcceptShutdown
	if status := <-statuses; status.State != svc.Running || status.Accepts&accepts != accepts {
		t.Errorf("after startup: got %+v, want Running and accepting Stop and Shutdown", status)
	}

	requests <- svc.ChangeRequest{Cmd: svc.Interrogate, CurrentStatus: svc.Status{State: svc.Running}}
	if status := <-statuses; status.State != svc.Running {
		t.Errorf("after Interrogate: got %+v, want Running", status)
	}

	requests <- svc.ChangeRequest{Cmd: svc.Stop}
	if status := <-statuses; status.State != svc.StopPending || status.WaitHint < 20_000 {
		t.Errorf("after Stop: got %+v, want StopPending with a wait hint of at least 20s", status)
	}
	if code := <-exitCodes; code != exitEntriesLeft || s.exitCode != exitEntriesLeft {
		t.Errorf("got service exit code %d and process exit code %d, want %d", code, s.exitCode, exitEntriesLeft)
	}
}
