package app

import (
	"bytes"
	"errors"
	"os"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unstale/unstale/test/framework/apiserver"
)

// TestAgentExitsWithBlockedLog verifies that an agent exits after SIGTERM even if its log is a full pipe, which blocks
// every write.
func TestAgentExitsWithBlockedLog(t *testing.T) {
	t.Parallel()
	cmd := newAgentProcess(t, apiserver.LoopbackIP(), apiserver.Shared(t).Proxy(t))
	logReader, logWriter, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer logReader.Close()
	defer logWriter.Close()
	if err := logReader.SetReadDeadline(time.Now().Add(time.Minute)); err != nil {
		t.Fatal(err)
	}
	cmd.Stderr = logWriter
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}

	// Read the log until the agent has started, and then stop reading.
	var log []byte
	buf := make([]byte, 4096)
	for !bytes.Contains(log, []byte(agentStartedMessage)) {
		n, err := logReader.Read(buf)
		if err != nil {
			t.Fatalf("read the log: %v; got %q", err, log)
		}
		log = append(log, buf[:n]...)
	}

	go logWriter.Write(make([]byte, 1<<20)) // fills the pipe, and blocks until logReader is closed
	apiserver.Eventually(t, "the pipe is full", func() error {
		writable, err := unix.Poll([]unix.PollFd{{Fd: int32(logWriter.Fd()), Events: unix.POLLOUT}}, 0)
		if writable > 0 {
			return errors.New("the pipe is still writable")
		}
		return err
	})

	// The shutdown blocks on its next log entry. After agent.StopTimeout, the process exits anyway, with the code for
	// an incomplete shutdown.
	start := time.Now()
	if err := cmd.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	err = cmd.Wait()
	if cmd.ProcessState.ExitCode() != exitEntriesLeft {
		t.Errorf("got %v after %s, want exit code %d", err, time.Since(start), exitEntriesLeft)
	}
}
