// Package app implements the commands of unstale, one per file. It translates flags, signals and exit codes. Packages
// agent and status do the work, and package printer formats the results.
package app

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/unstale/unstale/status/document"
)

// Exit codes. They are stable.
const (
	exitOK          = 0
	exitFailed      = 1   // an operation failed or is incomplete
	exitUsage       = 2   // the command line or the configuration is invalid
	exitAttention   = 3   // with --exit-code: plan found stale state, or status is not healthy
	exitEntriesLeft = 4   // the agent shut down without clearing its entries
	exitSignal      = 128 // plus the number of the signal, as in shells
)

// BuildInfo identifies the binary.
type BuildInfo struct {
	Version string `json:"version"`
	Commit  string `json:"commit"`
	Date    string `json:"date"`
}

// Main runs the command line in os.Args and returns the exit code.
func Main(build BuildInfo) int {
	signals := make(chan os.Signal, 2) // the first signal cancels the command, and the second exits the process
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
	return runAsService(signals, func() int {
		return execute(contextWithSignals(signals), build, os.Args)
	})
}

// execute runs a command line, prints its error if there is one, and returns the exit code. As in os.Args, the first
// element of argv is the path of the binary.
func execute(ctx context.Context, build BuildInfo, argv []string) int {
	program := strings.TrimSuffix(filepath.Base(argv[0]), ".exe")
	args := argv[1:]
	if program == "kubectl_complete-unstale" { // kubectl runs this to complete the arguments of a plugin
		args = append([]string{cobra.ShellCompRequestCmd}, args...)
	}

	root := newRootCommand(build, program)
	root.SetArgs(args)
	// cobra has no error type for usage errors. Detect them with this hook, which runs only if the command line is
	// valid.
	commandLineValid := false
	root.PersistentPreRun = func(*cobra.Command, []string) { commandLineValid = true }

	cmd, err := root.ExecuteContextC(ctx)
	if err == nil {
		return exitOK
	}

	exit := &exitError{code: exitFailed, cause: err}
	if fromCommand, ok := errors.AsType[*exitError](err); ok {
		exit = fromCommand
	} else if fromSignal, ok := errors.AsType[*exitError](context.Cause(ctx)); ok {
		exit = fromSignal
	} else if !commandLineValid {
		exit = &exitError{code: exitUsage, cause: fmt.Errorf("%w\nRun '%s --help' for usage", err, cmd.CommandPath())}
	}
	if exit.cause != nil {
		printError(root.ErrOrStderr(), exit.cause)
	}
	return exit.code
}

// printError prints an error, which may contain untrusted text. It keeps line breaks, replaces tabs with spaces, and
// escapes all other control characters.
func printError(w io.Writer, err error) {
	for line := range strings.Lines("unstale: " + err.Error()) {
		line = strings.TrimSuffix(line, "\n")
		line = strings.ReplaceAll(line, "\t", "  ")
		fmt.Fprintln(w, document.Printable(line))
	}
}

// contextWithSignals returns a context that is canceled on the first signal. The context's cause is an *exitError with
// the exit code for that signal. The second signal calls os.Exit, because the default action of a signal has no effect
// on PID 1 in a container.
//
// On Windows, Ctrl-C and Ctrl-Break are os.Interrupt. Closing the console or shutting down is SIGTERM.
func contextWithSignals(signals <-chan os.Signal) context.Context {
	ctx, cancel := context.WithCancelCause(context.Background())
	go func() {
		first := <-signals
		cancel(&exitError{code: signalExitCode(first), cause: errors.New("interrupted")})

		second := <-signals
		os.Exit(signalExitCode(second))
	}()
	return ctx
}

// signalExitCode returns the exit code that a shell reports for a process that the signal killed.
func signalExitCode(sig os.Signal) int {
	number, _ := sig.(syscall.Signal)
	return exitSignal + int(number)
}

// exitError sets the exit code. Other errors result in exitFailed.
type exitError struct {
	code  int
	cause error // printed unless nil
}

func (e *exitError) Error() string {
	if e.cause == nil {
		return fmt.Sprintf("exit code %d", e.code)
	}
	return e.cause.Error()
}

// usageErrorf formats an error that results in exitUsage.
func usageErrorf(format string, args ...any) error {
	return &exitError{code: exitUsage, cause: fmt.Errorf(format, args...)}
}

// newRootCommand returns the command tree. The program argument is the name of the binary. If that name starts with
// "kubectl", the help and the hints show the command as a kubectl plugin.
func newRootCommand(build BuildInfo, program string) *cobra.Command {
	o := &globalOptions{build: build}
	root := newScanCommand(o)
	root.Version = build.Version
	root.SilenceUsage = true
	root.SilenceErrors = true
	if strings.HasPrefix(program, "kubectl") {
		root.Annotations = map[string]string{cobra.CommandDisplayNameAnnotation: "kubectl unstale"}
	}
	o.addFlags(root)

	root.AddCommand(
		newPlanCommand(o),
		newWhyCommand(o),
		newSweepCommand(o),
		newUndoCommand(o),
		newInitCommand(o),
		newStatusCommand(o),
		newKernelCommand(o),
		newUntaintCommand(o),
		newAgentCommand(o),
		newVersionCommand(o),
		newExplainCommand(),
		newValidateCommand(),
		newPresetsCommand(),
		newCRDCommand(),
		newKeygenCommand(),
	)
	return root
}
