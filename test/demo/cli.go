package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strings"
)

const (
	exitOK    = 0
	exitStale = 3 // "unstale plan --exit-code" found entries that are stale, blocked or unverified
)

// planArgs previews a sweep with the configuration file that showPlan writes.
var planArgs = []string{"plan", "--exit-code", "--config", "unstale.yaml"}

// cli runs unstale commands against the demo's cluster.
type cli struct {
	binary, kubeconfig string
	dir                string // the working directory
}

// run runs unstale and returns its output. It returns an error unless the exit code is wantCode.
func (c *cli) run(ctx context.Context, wantCode int, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, c.binary, args...)
	cmd.Dir = c.dir
	cmd.Env = append(os.Environ(), "KUBECONFIG="+c.kubeconfig)
	output, err := cmd.CombinedOutput()
	if cmd.ProcessState == nil { // the command did not start; any other error only reflects the exit code
		return "", fmt.Errorf("run unstale %s: %w", args[0], err)
	}
	if code := cmd.ProcessState.ExitCode(); code != wantCode {
		return "", fmt.Errorf("unstale %s exited with code %d, want %d:\n%s", args[0], code, wantCode, output)
	}
	return string(output), nil
}

// show is like run, and prints the command and its output.
func (c *cli) show(ctx context.Context, wantCode int, args ...string) (string, error) {
	printLine("$ unstale %s", strings.Join(args, " "))
	output, err := c.run(ctx, wantCode, args...)
	printOutput(output)
	return output, err
}
