package main

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"
)

const (
	// exitTimeout is how long an agent may take to exit after a signal.
	exitTimeout = 2 * time.Minute
	// logTailLines is how many lines of each agent's log are added to an error.
	logTailLines = 15
)

// fleet runs one agent process for each node. It is not safe for concurrent use.
type fleet struct {
	binary, kubeconfig string
	dir                string                   // holds the agents' configuration files and logs
	running            map[string]*agentProcess // by node name
	// abort is called, from another goroutine, if an agent exits although it was not stopped.
	abort func(error)
}

type agentProcess struct {
	cmd      *exec.Cmd
	exited   chan struct{}
	stopping atomic.Bool
}

// start writes config to a file and starts the agent of a node with it. It does not wait for the agent to become ready.
func (f *fleet) start(node, role, config string) error {
	configFile := filepath.Join(f.dir, node+".yaml")
	if err := os.WriteFile(configFile, []byte(config), 0o600); err != nil {
		return err
	}
	log, err := os.Create(f.logFile(node))
	if err != nil {
		return err
	}
	defer log.Close()

	cmd := exec.Command(f.binary, "agent", "--config", configFile, "--node", node, "--role", role, "--kubeconfig", f.kubeconfig)
	cmd.Stderr = log
	if err := cmd.Start(); err != nil {
		return fmt.Errorf("start the agent on %s: %w", node, err)
	}

	p := &agentProcess{cmd: cmd, exited: make(chan struct{})}
	go func() {
		defer close(p.exited)
		_ = cmd.Wait() // stop reads the exit code from cmd.ProcessState
		if !p.stopping.Load() {
			f.abort(f.withLogs(fmt.Errorf("the agent on %s stopped unexpectedly (%s)", node, cmd.ProcessState), node))
		}
	}()
	f.running[node] = p
	return nil
}

// stop sends a signal to the agent of a node, waits for it to exit, and returns its exit code.
func (f *fleet) stop(node string, signal syscall.Signal) (int, error) {
	p := f.running[node]
	p.stopping.Store(true)
	if err := p.cmd.Process.Signal(signal); err != nil {
		return 0, fmt.Errorf("signal the agent on %s: %w", node, err)
	}
	select {
	case <-p.exited:
	case <-time.After(exitTimeout):
		return 0, fmt.Errorf("the agent on %s did not exit within %s", node, exitTimeout)
	}
	delete(f.running, node)
	return p.cmd.ProcessState.ExitCode(), nil
}

// killAll kills the running agents and waits for them to exit.
func (f *fleet) killAll() {
	for _, p := range f.running {
		p.stopping.Store(true)
		_ = p.cmd.Process.Kill() // fails only if the agent has already exited
		<-p.exited
	}
	clear(f.running)
}

// nodes returns the sorted names of the nodes whose agents are running.
func (f *fleet) nodes() []string { return slices.Sorted(maps.Keys(f.running)) }

func (f *fleet) logFile(node string) string { return filepath.Join(f.dir, node+".log") }

// readLog returns the lines that the agent of a node has logged.
func (f *fleet) readLog(node string) ([]string, error) {
	data, err := os.ReadFile(f.logFile(node))
	if err != nil {
		return nil, err
	}
	return strings.Split(strings.TrimSpace(string(data)), "\n"), nil
}

// findRemover searches the logs of the initial agents, including stopped ones, for the removal of a node's entry from the
// policy. It returns the node whose agent logged it.
func (f *fleet) findRemover(node string) (string, error) {
	for _, agent := range liveNodes {
		lines, err := f.readLog(agent)
		if err != nil {
			return "", err
		}
		for _, line := range lines {
			var r struct {
				Msg, Target, Key string
				Undo             json.RawMessage
			}
			if json.Unmarshal([]byte(line), &r) == nil && r.Msg == "removing" && r.Target == policyTarget && r.Key == node && r.Undo != nil {
				return agent, nil
			}
		}
	}
	return "", fmt.Errorf("no agent logged the removal of %s with an undo record", node)
}

// withLogs appends the last log lines of the nodes' agents to err. It skips logs that cannot be read.
func (f *fleet) withLogs(err error, nodes ...string) error {
	for _, node := range nodes {
		lines, readErr := f.readLog(node)
		if readErr != nil {
			continue
		}
		tail := lines[max(0, len(lines)-logTailLines):]
		err = fmt.Errorf("%w\nlog of %s:\n    %s", err, node, strings.Join(tail, "\n    "))
	}
	return err
}
