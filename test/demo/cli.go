package main

import (
	"context"
	"fmt"
	"os/exec"
)

// The exit codes of "unstale plan --exit-code".
const (
	exitClean = 0 // all entries are live
	exitStale = 3 // some are stale, blocked or unverified
)

// cli runs unstale commands against the demo's cluster.
type cli struct {
	binary, configFile, kubeconfig string
}

// plan runs "unstale plan --exit-code" and returns its output. It returns an error unless the exit code is wantCode.
func (c *cli) plan(ctx context.Context, wantCode int) (string, error) {
	cmd := exec.CommandContext(ctx, c.binary, "plan", "--exit-code", "--config", c.configFile, "--kubeconfig", c.kubeconfig)
	output, err := cmd.CombinedOutput()
	if cmd.ProcessState == nil { // the command did not start; any other error only reflects the exit code
		return "", fmt.Errorf("run unstale plan: %w", err)
	}
	if code := cmd.ProcessState.ExitCode(); code != wantCode {
		return "", fmt.Errorf("unstale plan exited with code %d, want %d:\n%s", code, wantCode, output)
	}
	return string(output), nil
}
