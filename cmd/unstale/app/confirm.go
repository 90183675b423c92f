package app

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"github.com/unstale/unstale/cmd/unstale/printer"
)

// writeOptions holds the flags of the commands that show a plan and then write to the cluster.
type writeOptions struct {
	output printer.Format
	yes    bool
	dryRun string
	// terminal, if set, is read for the confirmation, because standard input has the undo records.
	terminal *os.File
}

func (w *writeOptions) addFlags(cmd *cobra.Command) {
	addOutputFlag(cmd, &w.output)
	cmd.Flags().BoolVarP(&w.yes, "yes", "y", false, "Print the plan, but do not ask for confirmation")
	addEnumFlag(cmd, &w.dryRun, "dry-run", "", "If client, only print the plan", "none", "client").NoOptDefVal = "client"
}

func (w *writeOptions) isDryRun() bool { return w.dryRun != "none" }

// promptInput returns the stream from which the confirmation is read.
func (w *writeOptions) promptInput(cmd *cobra.Command) io.Reader {
	if w.terminal != nil {
		return w.terminal
	}
	return cmd.InOrStdin()
}

// planOutput returns the stream and the format for the plan. The plan goes to standard error if standard output is
// reserved for other data, or if it is redirected and the user would not see the plan that they are asked to approve.
func (w *writeOptions) planOutput(cmd *cobra.Command, stdoutReserved bool) (io.Writer, printer.Format) {
	redirected := !w.yes && printer.IsTerminal(w.promptInput(cmd)) && !printer.IsTerminal(cmd.OutOrStdout())
	switch {
	case w.isDryRun():
		return cmd.OutOrStdout(), w.output
	case stdoutReserved || redirected || w.output.IsStructured():
		return cmd.ErrOrStderr(), printer.Text
	}
	return cmd.OutOrStdout(), printer.Text
}

// confirm returns true if the user answers yes, or has passed --yes. It fails without a terminal, and on a signal.
func (w *writeOptions) confirm(cmd *cobra.Command, question string) (bool, error) {
	if w.yes {
		return true, nil
	}
	if !printer.IsTerminal(w.promptInput(cmd)) {
		return false, usageErrorf("cannot ask for confirmation, because standard input is not a terminal; review the plan and pass --yes")
	}
	fmt.Fprintf(cmd.ErrOrStderr(), "\n%s [y/N] ", question)
	answers := make(chan string, 1)
	// The read cannot be canceled. After a signal, the goroutine blocks until the process exits.
	go func() {
		line, _ := bufio.NewReader(w.promptInput(cmd)).ReadString('\n')
		answers <- strings.ToLower(strings.TrimSpace(line))
	}()
	select {
	case answer := <-answers:
		approved := answer == "y" || answer == "yes"
		if !approved {
			fmt.Fprintln(cmd.ErrOrStderr(), "Canceled. Nothing was changed.")
		}
		return approved, nil
	case <-cmd.Context().Done():
		fmt.Fprintln(cmd.ErrOrStderr())
		return false, cmd.Context().Err()
	}
}
