// Command demo runs five agents against a local API server. It shows how they find and remove the entries that deleted
// nodes leave in a shared resource, after both graceful shutdowns and node failures. An agent then removes a released pod
// IP from an ipset, and recovers a connection to a dead backend. Finally, the CLI explains a dead Node.
//
// The demo needs no root. The kernel tables are those of private network namespaces, which it creates in a user namespace
// if necessary. If the kernel refuses, the demo skips those steps, and says why.
//
// The demo verifies each step, and exits with code 1 if a check fails.
//
//	make demo               run the demo and clean up
//	make demo ARGS=--keep   leave a cluster with stale entries running afterward, to try the CLI
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"k8s.io/client-go/rest"

	"github.com/unstale/unstale/test/framework/apiserver"
)

// gracePeriod replaces the default of one minute, to keep the demo short.
const gracePeriod = 3 * time.Second

func main() {
	keep := flag.Bool("keep", false, "leave the API server running until Enter or Ctrl-C is pressed")
	binary := flag.String("unstale", "bin/unstale", "`path` of the unstale binary")
	screenshot := flag.String("screenshot", "", "save an agent's status page as this PNG `file` (requires Chromium)")
	flag.Parse()
	rest.SetDefaultWarningHandler(rest.NoWarnings{}) // the playground has a real operator's unqualified finalizer

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	if code, ok := rerunInUserNamespace(ctx); ok {
		stop()
		os.Exit(code)
	}
	err := run(ctx, *binary, *screenshot, *keep)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "\nThe demo failed:", err)
		os.Exit(1)
	}
}

// demo holds the state that the steps share.
type demo struct {
	dir     string // temporary directory for configuration files and logs
	cluster *cluster
	network *network
	cli     *cli
	agents  *fleet
	skipped int // number of steps that this machine cannot run
}

// run starts an API server, runs each part of the demo against it, and cleans up. If keep is true, it leaves the cluster
// running for the user to explore before it cleans up.
func run(ctx context.Context, binary, screenshot string, keep bool) (err error) {
	binary, err = filepath.Abs(binary)
	if err != nil {
		return err
	}
	if keep {
		// Detect a port conflict now, instead of at the end of the demo.
		if err := checkAddressFree(debugAddress); err != nil {
			return err
		}
	}

	start := time.Now()
	printStep("Start kube-apiserver and etcd")
	server, err := apiserver.Launch()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, server.Close()) }()
	printCheck("the API server is ready after %.0fs", time.Since(start).Seconds())

	dir, err := os.MkdirTemp("", "unstale-demo-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	d := &demo{
		dir:     dir,
		cluster: &cluster{server: server, client: server.Dynamic()},
		network: newNetwork(server.Config().Host),
		cli:     &cli{binary: binary, kubeconfig: server.Kubeconfig, dir: dir},
		agents:  &fleet{binary: binary, kubeconfig: server.Kubeconfig, dir: dir, running: map[string]*agentProcess{}},
	}
	defer d.network.close()
	defer d.agents.killAll()

	parts := []func(context.Context) error{d.showPlan, d.showCleanup, d.showNewNodes, d.showKernelTables, d.showDebugEndpoint}
	if screenshot != "" {
		parts = append(parts, func(ctx context.Context) error { return d.saveScreenshot(ctx, screenshot) })
	}
	for _, show := range append(parts, d.showWhy) {
		if err := show(ctx); err != nil {
			return d.agents.withLogs(err)
		}
	}
	d.agents.killAll()
	fmt.Printf("\nAll checks passed in %.0fs.\n", time.Since(start).Seconds())
	if d.skipped > 0 {
		fmt.Printf("The demo skipped %d of its %d steps. The reasons are above.\n", d.skipped, stepNumber)
	}

	if keep {
		return d.runPlayground(ctx)
	}
	return nil
}

// checkAddressFree returns an error if it cannot listen on a TCP address.
func checkAddressFree(address string) error {
	listener, err := net.Listen("tcp", address)
	if err != nil {
		return fmt.Errorf("%w; stop the agent or demo that uses this address", err)
	}
	listener.Close()
	return nil
}

// stepNumber is the number of the last step printed.
var stepNumber int

// printStep prints a numbered heading.
func printStep(format string, args ...any) {
	stepNumber++
	fmt.Printf("\n%-4s%s\n", fmt.Sprint(stepNumber, "."), fmt.Sprintf(format, args...))
}

// printLine prints an indented line under the current step.
func printLine(format string, args ...any) {
	fmt.Printf("    %s\n", fmt.Sprintf(format, args...))
}

// printOutput prints the output of a command under the current step, followed by an empty line.
func printOutput(output string) {
	for line := range strings.Lines(output) {
		fmt.Println(strings.TrimRight("      "+line, " \n"))
	}
	fmt.Println()
}

// printCheck reports a successful check.
func printCheck(format string, args ...any) {
	printLine("✓ %s", fmt.Sprintf(format, args...))
}
