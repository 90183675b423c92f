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

const stdinDescription = "standard input"

type dryRunOption struct{ dryRun string }

func (d *dryRunOption) addDryRunFlag(cmd *cobra.Command) {
	addEnumFlag(cmd, &d.dryRun, "dry-run", "", "If client, only print the plan", "none", "client").NoOptDefVal = "client"
}

func (d *dryRunOption) isDryRun() bool { return d.dryRun != "none" }

type writeOptions struct {
	output printer.Format
	yes    bool
	dryRunOption
	// stdoutReserved is true if standard output receives undo records, so that all other output must go elsewhere.
	stdoutReserved bool
	// terminal, if set, is read for the confirmation, because standard input has the undo records.
	terminal *os.File
}

func (w *writeOptions) addFlags(cmd *cobra.Command, extraFormats ...printer.Format) {
	addOutputFlag(cmd, &w.output, extraFormats...)
	cmd.Flags().BoolVarP(&w.yes, "yes", "y", false, "Print the plan, but do not ask for confirmation")
	w.addDryRunFlag(cmd)
}

func (w *writeOptions) promptInput(cmd *cobra.Command) io.Reader {
	if w.terminal != nil {
		return w.terminal
	}
	return cmd.InOrStdin()
}

// planOutput returns the stream and the format for the plan. In a dry run, the plan is the command's result. Otherwise, it
// is text for review, which goes to standard error if standard output has other data or would be hidden from the user.
func (w *writeOptions) planOutput(cmd *cobra.Command) (io.Writer, printer.Format) {
	if w.isDryRun() {
		return cmd.OutOrStdout(), w.output
	}

	format := w.output
	if format.IsStructured() {
		format = printer.Text
	}
	willPrompt := !w.yes && printer.IsTerminal(w.promptInput(cmd))
	wouldBeHidden := willPrompt && !printer.IsTerminal(cmd.OutOrStdout())
	if w.stdoutReserved || w.output.IsStructured() || wouldBeHidden {
		return cmd.ErrOrStderr(), format
	}
	return cmd.OutOrStdout(), format
}

// confirm returns true with --yes, or if the user answers yes. It fails without a terminal, or on a signal.
func (w *writeOptions) confirm(cmd *cobra.Command, question string) (bool, error) {
	if w.yes {
		return true, nil
	}
	input := w.promptInput(cmd)
	if !printer.IsTerminal(input) {
		return false, usageErrorf("cannot ask for confirmation, because standard input is not a terminal; review the plan and pass --yes")
	}

	fmt.Fprint(cmd.ErrOrStderr(), printer.Sprintf("\n%s [y/N] ", question))
	answers := make(chan string, 1)
	// The read cannot be canceled. After a signal, the goroutine blocks until the process exits.
	go func() {
		line, _ := bufio.NewReader(input).ReadString('\n')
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
		fmt.Fprintln(cmd.ErrOrStderr()) // end the line of the prompt
		return false, cmd.Context().Err()
	}
}
