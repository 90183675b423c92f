// Package app implements the commands of unstale. It translates flags, signals and exit codes. Packages agent, status and
// diagnosis decide and do the work, and package printer formats the results.
package app

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/unstale/unstale/cmd/unstale/printer"
)

// Exit codes. They are stable.
const (
	exitOK          = 0
	exitFailed      = 1   // an operation failed or is incomplete
	exitUsage       = 2   // the command line or the configuration is invalid
	exitAttention   = 3   // with --exit-code: the scan or plan found something, or status is not healthy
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
	ctx := contextWithSignals(signals)

	program := strings.TrimSuffix(filepath.Base(os.Args[0]), ".exe")
	args := os.Args[1:]
	if program == "kubectl_complete-unstale" { // kubectl runs this to complete the arguments of a plugin
		args = append([]string{cobra.ShellCompRequestCmd}, args...)
	}

	root := newRootCommand(build, program)
	root.SetArgs(args)
	root.SetOut(printer.NewStream(os.Stdout))
	root.SetErr(printer.NewStream(os.Stderr))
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
		fmt.Fprintf(root.ErrOrStderr(), "unstale: %s\n", formatError(exit.cause, exit.code == exitUsage))
	}
	return exit.code
}

// formatError escapes an error, which may quote the cluster. It keeps the line breaks of errors.Join, and those of a
// usage error, which is about the user's own input.
func formatError(err error, isUsage bool) string {
	if isUsage {
		return strings.TrimSuffix(strings.ReplaceAll(err.Error(), "\t", "  "), "\n")
	}
	joined, ok := err.(interface{ Unwrap() []error })
	if !ok || errors.Join(joined.Unwrap()...).Error() != err.Error() { // fmt.Errorf can wrap several errors too
		return printer.Sprintf("%v", err)
	}
	var lines []string
	for _, cause := range joined.Unwrap() {
		lines = append(lines, formatError(cause, false))
	}
	return strings.Join(lines, "\n")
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

func (e *exitError) Unwrap() error { return e.cause }

// usageErrorf formats an error that results in exitUsage. Only the format and wrapped errors can start a new line.
func usageErrorf(format string, args ...any) error {
	for i, arg := range args {
		if text, ok := arg.(string); ok {
			args[i] = printer.Sprintf("%s", text)
		}
	}
	return &exitError{code: exitUsage, cause: fmt.Errorf(format, args...)}
}

// newRootCommand returns the command tree. program is the name of the binary.
func newRootCommand(build BuildInfo, program string) *cobra.Command {
	o := &globalOptions{build: build}
	root := newScanCommand(o)
	root.Use = "unstale"
	root.Short = "Find and remove the state that deleted nodes leave behind"
	root.Long = `unstale finds dead Nodes, what deleted nodes leave behind, and the kernel table
entries of pods that lost their IP. It explains why that state is stale, and
removes it. Without a command, it runs the scan, which changes nothing.`
	root.Example = "" // the help of scan has them
	root.Args = nil   // so that cobra suggests a command for a typo
	root.Version = build.Version
	root.SilenceUsage = true
	root.SilenceErrors = true
	if strings.HasPrefix(program, "kubectl") {
		root.Annotations = map[string]string{cobra.CommandDisplayNameAnnotation: "kubectl unstale"}
	}
	o.addFlags(root)

	root.AddCommand(
		newScanCommand(o),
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
		newValidateCommand(o),
		newPresetsCommand(),
		newCRDCommand(),
		newKeygenCommand(),
	)
	addCompletionCommand(root)
	setUpHelp(root)
	return root
}
