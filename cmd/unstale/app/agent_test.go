package app

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"github.com/unstale/unstale/agent"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

const (
	agentStartedMessage = "configuration applied"
	gossipPort          = "7947" // the default
)

// syncBuffer collects output. It is safe for concurrent use.
type syncBuffer struct {
	mu   sync.Mutex
	text strings.Builder
}

func (b *syncBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

func (b *syncBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}

// writeAgentConfig returns the path of a configuration without targets or HTTP servers. keyFile may be empty.
func writeAgentConfig(t *testing.T, gossipIP, keyFile string) string {
	t.Helper()
	const format = configHeader + `gossip: {bindAddress: %s, keyFile: %q}
http: {debugAddress: '', metricsAddress: ''}
`
	return writeFile(t, fmt.Sprintf(format, gossipIP, keyFile))
}

// newAgentProcess creates a Node, and returns a command that runs its agent against the proxy.
func newAgentProcess(t *testing.T, gossipIP string, proxy *apiserver.Proxy) *exec.Cmd {
	t.Helper()
	node := apiserver.Unique("node")
	apiserver.Shared(t).CreateNodes(t, node)
	config := writeAgentConfig(t, gossipIP, writeFile(t, gossip.GenerateKey()+"\n"))
	return newCommand(t, "agent", "--config", config, "--node", node, "--kubeconfig", proxy.Kubeconfig(t))
}

// runningAgent is an agent process and its log. The process is killed when the test ends.
type runningAgent struct {
	t   *testing.T
	cmd *exec.Cmd
	log syncBuffer
}

// startAgent starts the command, and waits until the agent has applied its configuration.
func startAgent(t *testing.T, cmd *exec.Cmd) *runningAgent {
	t.Helper()
	a := &runningAgent{t: t, cmd: cmd}
	cmd.Stderr = &a.log
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	a.waitForLog(agentStartedMessage)
	return a
}

// waitForLog waits until the agent's log contains substring.
func (a *runningAgent) waitForLog(substring string) {
	a.t.Helper()
	apiserver.Eventually(a.t, "the agent logs "+substring, func() error {
		if log := a.log.String(); !strings.Contains(log, substring) {
			return fmt.Errorf("got log:\n%s", log)
		}
		return nil
	})
}

func (a *runningAgent) sendSIGTERM() {
	a.t.Helper()
	if err := a.cmd.Process.Signal(syscall.SIGTERM); err != nil {
		a.t.Fatal(err)
	}
}

// wait waits for the agent to exit, and returns its exit code and log.
func (a *runningAgent) wait() result {
	a.cmd.Wait()
	return result{code: a.cmd.ProcessState.ExitCode(), stderr: a.log.String()}
}

// TestAgentUsage verifies that the agent rejects missing or invalid flags with a usage error that names the problem.
func TestAgentUsage(t *testing.T) {
	config, kubeconfig := writeFile(t, configHeader), apiserver.Shared(t).Kubeconfig
	for _, tc := range []struct {
		args []string
		want string
	}{
		{args: []string{"--node", "n"}, want: "--config is required"},
		{args: []string{"--config", config}, want: "NODE_NAME"}, // neither --node nor the variable is set
		{args: []string{"--config", config, "--node", "n", "--role", "invalid"}, want: "agent, pruner"},
		{args: []string{"--config", config, "--node", "n", "--log-format", "invalid"}, want: "json, console"},
		{args: []string{"--config", config, "--node", "n", "--log-level", "invalid"}, want: "info, debug, warn, error"},
		{args: []string{"--config", config, "--node", "Not_a_node", "--kubeconfig", kubeconfig}, want: "invalid Node name"},
		{args: []string{"--config", "/no/such/file", "--node", "n", "--kubeconfig", kubeconfig}, want: "/no/such/file"},
	} {
		runCLI(t, append([]string{"agent"}, tc.args...)...).expect(t, exitUsage, tc.want)
	}
}

// TestAgentRequiresGossipKey verifies that the agent rejects a missing or invalid gossip key before it sends any
// request, so that an unreachable API server cannot hide the error.
func TestAgentRequiresGossipKey(t *testing.T) {
	proxy := apiserver.Shared(t).Proxy(t)
	proxy.SetFault(apiserver.OnEach(&apiserver.Fault{Hang: true}))
	for _, tc := range []struct{ keyFile, want string }{
		{keyFile: "", want: "unstale keygen"},
		{keyFile: "/no/such/keys", want: "read the gossip keys: open /no/such/keys"},
		{keyFile: writeFile(t, "not a key\n"), want: "read the gossip keys"},
		{keyFile: writeFile(t, ""), want: "no keys found; generate one with unstale keygen"},
	} {
		config := writeAgentConfig(t, apiserver.LoopbackIP(), tc.keyFile)
		runCLI(t, "agent", "--config", config, "--node", "n", "--kubeconfig", proxy.Kubeconfig(t)).expect(t, exitUsage, tc.want)
	}
	if n := len(proxy.Requests()); n != 0 {
		t.Errorf("got %d API requests, want none", n)
	}
}

// TestAgentExitCodeAfterSIGTERM verifies that the exit code shows whether the agent could clear its entries during
// shutdown.
func TestAgentExitCodeAfterSIGTERM(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		fault *apiserver.Fault
		want  int
	}{
		"entries cleared": {fault: nil, want: exitOK},
		"request denied":  {fault: forbiddenFault("patch", "sweepreports"), want: exitEntriesLeft},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			proxy := apiserver.Shared(t).Proxy(t)
			process := startAgent(t, newAgentProcess(t, apiserver.LoopbackIP(), proxy))
			proxy.SetFault(apiserver.OnEach(tc.fault))
			process.sendSIGTERM()
			process.wait().expect(t, tc.want)
		})
	}
}

// TestAgentExitsOnSecondSignal verifies that a second SIGTERM ends a shutdown that is waiting for the API server.
func TestAgentExitsOnSecondSignal(t *testing.T) {
	t.Parallel()
	proxy := apiserver.Shared(t).Proxy(t)
	process := startAgent(t, newAgentProcess(t, apiserver.LoopbackIP(), proxy))
	proxy.SetFault(apiserver.OnEach(&apiserver.Fault{Hang: true}))

	process.sendSIGTERM()
	process.waitForLog("a second signal exits immediately")
	process.sendSIGTERM()
	process.wait().expect(t, exitSignal+int(syscall.SIGTERM))
}

// TestAgentExitsIfShutdownIsStuck verifies that the process exits after StopTimeout even if the agent never stops, as
// happens if its log is a full pipe.
func TestAgentExitsIfShutdownIsStuck(t *testing.T) {
	framework.UseProductionDeadlines(t)
	synctest.Test(t, func(t *testing.T) {
		const uptime = time.Hour
		ctx, cancel := context.WithTimeout(t.Context(), uptime)
		defer cancel()

		start := time.Now()
		exitCode := make(chan int)
		stuck := func(context.Context) error {
			framework.Equal(t, <-exitCode, exitEntriesLeft)
			return nil
		}
		_ = runAgent(ctx, stuck, zap.NewNop(), func(code int) { exitCode <- code })
		framework.Equal(t, time.Since(start), uptime+agent.StopTimeout)
	})
}

// TestAgentLogsStartupFailure verifies that an agent that fails to start logs the cause once, before its shutdown
// messages, and prints nothing but JSON.
func TestAgentLogsStartupFailure(t *testing.T) {
	t.Parallel()
	proxy, ip := apiserver.Shared(t).Proxy(t), apiserver.LoopbackIP()
	portOwner, err := net.Listen("tcp", net.JoinHostPort(ip, gossipPort))
	if err != nil {
		t.Fatal(err)
	}
	defer portOwner.Close()
	r := runCommand(t, newAgentProcess(t, ip, proxy)).expect(t, exitFailed)

	var errs []string
	for line := range strings.Lines(r.stderr) {
		var entry struct{ Level, Msg, Error string }
		if err := json.Unmarshal([]byte(line), &entry); err != nil {
			t.Errorf("log line is not JSON: %s", line)
		}
		switch {
		case entry.Level == "error":
			errs = append(errs, entry.Error)
		case strings.HasPrefix(entry.Msg, "shutting down") && len(errs) == 0:
			t.Errorf("%q was logged before the cause", entry.Msg)
		}
	}
	if len(errs) != 1 || !strings.Contains(errs[0], "the port is in use") {
		t.Errorf("got errors %q, want one about the port", errs)
	}
}
