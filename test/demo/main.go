// Command demo runs five agents against a local API server. It shows how they find, explain and remove the entries that
// deleted nodes leave in a shared resource, after both graceful shutdowns and node failures. As root on Linux, it also
// recovers a connection to a dead backend, in private network namespaces.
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
	flag.Parse()
	rest.SetDefaultWarningHandler(rest.NoWarnings{}) // the playground has a real operator's unqualified finalizer

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, *binary, *keep)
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
	cli     *cli
	agents  *fleet
}

// run starts an API server, runs each part of the demo against it, and cleans up. If keep is true, it leaves the cluster
// running for the user to explore before it cleans up.
func run(ctx context.Context, binary string, keep bool) (err error) {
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
		cli:     &cli{binary: binary, configFile: filepath.Join(dir, "unstale.yaml"), kubeconfig: server.Kubeconfig},
		agents:  &fleet{binary: binary, kubeconfig: server.Kubeconfig, dir: dir, running: map[string]*agentProcess{}},
	}
	defer d.agents.killAll()

	parts := []func(context.Context) error{d.showPlan, d.showCleanup, d.showDeadBackend}
	for _, show := range parts {
		if err := show(ctx); err != nil {
			return d.agents.withLogs(err)
		}
		d.agents.killAll() // each part starts the agents that it needs
	}
	fmt.Printf("\nAll checks passed in %.0fs.\n", time.Since(start).Seconds())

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
	fmt.Printf("\n%d.  %s\n", stepNumber, fmt.Sprintf(format, args...))
}

// printLine prints an indented line under the current step.
func printLine(format string, args ...any) {
	fmt.Printf("    %s\n", fmt.Sprintf(format, args...))
}

// printCheck reports a successful check.
func printCheck(format string, args ...any) {
	printLine("✓ %s", fmt.Sprintf(format, args...))
}
