// Command demo runs five agents against a local API server. It shows how they clean up after nodes that shut down or fail,
// recover a dead Node, and remove released pod IPs from kernel tables. The steps are listed in runSteps.
//
// The kernel tables are those of private namespaces, so the demo never changes the host's. Only the BPF map needs root. For
// the other tables, the demo creates a user namespace if necessary. It skips the steps that the kernel refuses, and says why.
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

	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
	"github.com/unstale/unstale/test/framework/fakeruntime"
)

// gracePeriod replaces the default of one minute for the state of deleted nodes, because three steps wait for it in turn.
const gracePeriod = 3 * time.Second

func main() {
	keep := flag.Bool("keep", false, "leave the API server running until Enter or Ctrl-C is pressed")
	binary := flag.String("unstale", "bin/unstale", "`path` of the unstale binary")
	screenshot := flag.String("screenshot", "", "save an agent's status page as this PNG `file` (requires Chromium)")
	flag.Parse()
	framework.IgnoreUserCluster()
	rest.SetDefaultWarningHandler(rest.NoWarnings{}) // the playground has a real operator's unqualified finalizer

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	if code, ok := rerunInUserNamespace(ctx); ok {
		stop()
		os.Exit(code)
	}
	err := run(ctx, *binary, *screenshot, *keep)
	if err != nil && ctx.Err() != nil {
		err = errors.New("it was interrupted") // the agents get Ctrl-C too, so any check can fail
	}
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
	runtime *fakeruntime.Runtime // of kernelNode
	cli     *cli
	agents  *fleet
	monitor *safetyMonitor // runs from showFirstSweep to showNodeFailure
}

// run starts an API server, runs the steps of the demo against it, and cleans up. If keep is true, it leaves the cluster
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
	fmt.Println("This demo runs real unstale agents against a local kube-apiserver, and takes about two minutes.")
	fmt.Println("The demo plays the kubelets, the container runtime and other products. Each ✓ is a check that has passed.")
	server, err := apiserver.Launch()
	if err != nil {
		return err
	}
	process, err := os.FindProcess(server.PID())
	if err != nil {
		return errors.Join(err, server.Close())
	}
	defer func() {
		// After its first minute, kube-apiserver 1.34 can take more than 15 seconds to shut down, and its data is discarded anyway.
		hadCrashed := process.Kill() != nil
		if closeErr := server.Close(); hadCrashed { // otherwise, Close complains about the kill
			err = errors.Join(err, closeErr)
		}
	}()

	dir, err := os.MkdirTemp("", "unstale-demo-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	runtime, err := fakeruntime.Start(server.Config(), kernelNode)
	if err != nil {
		return fmt.Errorf("play the container runtime: %w", err)
	}
	defer runtime.Close()

	// An agent that exits interrupts the current step, and its error replaces that of the step.
	signalCtx := ctx
	ctx, abort := context.WithCancelCause(signalCtx)
	defer func() {
		if ctx.Err() != nil && signalCtx.Err() == nil {
			err = context.Cause(ctx)
		}
		abort(nil)
	}()
	d := &demo{
		dir:     dir,
		cluster: &cluster{server: server, client: server.Dynamic()},
		network: newNetwork(server.Config().Host),
		runtime: runtime,
		cli:     &cli{binary: binary, kubeconfig: server.Kubeconfig, dir: dir},
		agents:  &fleet{binary: binary, kubeconfig: server.Kubeconfig, dir: dir, running: map[string]*agentProcess{}, abort: abort},
	}
	defer d.network.close()
	defer d.agents.killAll()

	summary, err := d.runSteps(ctx)
	if err == nil && screenshot != "" {
		err = d.saveScreenshot(ctx, screenshot)
	}
	if err != nil {
		return d.agents.withLogs(err, d.agents.nodes()...)
	}
	d.agents.killAll()
	fmt.Printf("\nAll checks passed in %.0fs. %s", time.Since(start).Seconds(), summary)

	if keep {
		return d.runPlayground(ctx)
	}
	return nil
}

// runSteps runs the steps that this machine allows, and returns a list of what they showed and of those that it skipped.
func (d *demo) runSteps(ctx context.Context) (string, error) {
	ctx, cancel := context.WithCancel(ctx) // stops d.monitor on an early return
	defer cancel()

	steps := []struct {
		title       string
		show        func(context.Context) error
		unavailable error
		showed      string // empty if the next step covers it
	}{
		{"Find what deleted nodes left behind", d.showPlan, nil, ""},
		{"Let the agents clean up", d.showFirstSweep, nil, "Agents remove what deleted nodes left behind, and keep the state of live nodes."},
		{"Recover a dead Node, part 1", d.showDeadNode, nil, "The CLI says what a dead Node blocks, and how to free it."},
		{"Stop an agent with SIGTERM", d.showClearOnStop, nil, "An agent that stops can clear its own key, while its Node still exists."},
		{"Look up a removal, and preview its undo", d.showHistory, nil, "The cluster keeps a history, from which an entry can be restored."},
		{"Cut the power of two nodes", d.showNodeFailure, nil, "When the agent in charge fails, another one takes over."},
		{"Replace node-1, node-2 and node-3", d.showNewNodes, nil, "New agents join the others, and a debug endpoint says who is in charge."},
		{"Remove a released IP from an ipset", d.showIPSet, d.network.ipsetErr, "The old IP of a restarted pod leaves an ipset."},
		{"Remove a released IP from a BPF map", d.showBPFMap, d.network.bpfErr, "The IP of a finished pod leaves a BPF map."},
		{"Reset a hung connection", d.showDeadBackend, d.network.serviceErr, "A connection to a dead Service backend is reset, so its client can reconnect."},
		{"Recover a dead Node, part 2", d.showRecovery, nil, "A dead Node is left alone while its machine exists, and is then tainted and deleted."},
	}
	summary, skipped := "The demo showed:\n", ""
	for i, step := range steps {
		fmt.Printf("\n%-4s%s\n", fmt.Sprint(i+1, "."), step.title)
		if step.unavailable != nil {
			printLine("This step is skipped. The list at the end says why.")
			skipped += fmt.Sprintf("  - %s (step %d).\n    It requires %v.\n", step.title, i+1, step.unavailable)
			continue
		}
		if err := step.show(ctx); err != nil {
			return "", err
		}
		if step.showed != "" {
			summary += "  ✓ " + step.showed + "\n"
		}
	}
	if skipped != "" {
		summary += "It skipped:\n" + skipped
	}
	return summary, nil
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
