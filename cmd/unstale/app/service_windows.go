package app

import (
	"fmt"
	"os"
	"syscall"

	"golang.org/x/sys/windows/svc"

	"github.com/unstale/unstale/agent"
)

// runAsService calls the run function and returns the exit code. If the service manager started the process,
// runAsService sends SIGTERM to the signals channel when the manager requests a stop.
func runAsService(signals chan<- os.Signal, run func() int) int {
	if isService, err := svc.IsWindowsService(); err != nil || !isService {
		return run()
	}
	s := &service{signals: signals, run: run}
	if err := svc.Run("unstale", s); err != nil {
		fmt.Fprintln(os.Stderr, "unstale: run as a service:", err)
		return exitFailed
	}
	return s.exitCode
}

// service implements svc.Handler.
type service struct {
	signals  chan<- os.Signal
	run      func() int
	exitCode int
}

// Execute calls s.run, and answers the service manager's requests until s.run returns. It delivers a Stop or Shutdown
// request as SIGTERM. It marks the exit code as service-specific, because that code is not a Win32 error code.
func (s *service) Execute(_ []string, requests <-chan svc.ChangeRequest, statuses chan<- svc.Status) (serviceSpecific bool, exitCode uint32) {
	done := make(chan struct{})
	go func() {
		s.exitCode = s.run()
		close(done)
	}()
	statuses <- svc.Status{State: svc.Running, Accepts: svc.AcceptStop | svc.AcceptShutdown}
	for {
		select {
		case <-done:
			return true, uint32(s.exitCode)
		case request := <-requests:
			if request.Cmd == svc.Interrogate {
				statuses <- request.CurrentStatus
				continue
			}
			// The request is Stop or Shutdown. This status accepts neither, so that no second signal is sent.
			statuses <- svc.Status{State: svc.StopPending, WaitHint: uint32(agent.StopTimeout.Milliseconds())}
			s.signals <- syscall.SIGTERM
		}
	}
}
