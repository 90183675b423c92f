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
	// stdoutReserved is true if standard output receives undo records, so that all other output must go elsewhere.
	stdoutReserved bool
	// terminal, if set, is read for the confirmation, because standard input has the undo records.
	terminal *os.File
}

func (w *writeOptions) addFlags(cmd *cobra.Command) {
	addOutputFlag(cmd, &w.output)
	cmd.Flags().BoolVarP(&w.yes, "yes", "y", false, "Print the plan, but do not ask for confirmation")
	dryRunFlag := addEnumFlag(cmd, &w.dryRun, "dry-run", "", "If client, only print the plan", "none", "client")
	dryRunFlag.NoOptDefVal = "client" // the meaning of --dry-run without a value
}

func (w *writeOptions) isDryRun() bool { return w.dryRun != "none" }

// promptInput returns the stream from which the confirmation is read.
func (w *writeOptions) promptInput(cmd *cobra.Command) io.Reader {
	if w.terminal != nil {
		return w.terminal
	}
	return cmd.InOrStdin()
}

// planOutput returns the stream and the format in which to print the plan.
//
// In a dry run, the plan is the command's result, so it goes to standard output in the requested format. Otherwise, the
// plan is text for the user to review. The text goes to standard error instead of standard output in two cases:
//   - Standard output carries other data.
//   - Standard output is redirected, so the user would not see the plan before the prompt.
func (w *writeOptions) planOutput(cmd *cobra.Command) (io.Writer, printer.Format) {
	if w.isDryRun() {
		return cmd.OutOrStdout(), w.output
	}

	stdoutHasOtherData := w.stdoutReserved || w.output.IsStructured()
	willPrompt := !w.yes && printer.IsTerminal(w.promptInput(cmd))
	stdoutRedirected := !printer.IsTerminal(cmd.OutOrStdout())
	if stdoutHasOtherData || (willPrompt && stdoutRedirected) {
		return cmd.ErrOrStderr(), printer.Text
	}
	return cmd.OutOrStdout(), printer.Text
}

// confirm asks the user a question, and returns true if the answer is yes. With --yes, it returns true without asking.
// It returns an error if there is no terminal to read the answer from, or if a signal interrupts the prompt.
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
