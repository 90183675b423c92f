package app

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/unstale/unstale/test/framework"
)

var (
	// shellOperatorPattern matches the operators that separate the commands of a shell line.
	shellOperatorPattern = regexp.MustCompile(`&&|;|\|| -- |[<>]`)
	// invocationPattern matches an invocation of unstale, and captures its arguments.
	invocationPattern = regexp.MustCompile(`^[ (\$]*(?:bin/|kubectl |/)?unstale(?: (.*))?$`)
)

// TestDocumentedCommands verifies that all commands and flags of unstale in the documentation exist.
func TestDocumentedCommands(t *testing.T) {
	count := 0
	for file, markdown := range framework.ReadMarkdownFiles(t, "../../..") {
		for _, args := range findInvocations(markdown) {
			count++
			if err := checkInvocation(strings.Fields(args)); err != nil {
				t.Errorf("%s: unstale %s: %v", file, args, err)
			}
		}
	}

	// Guard against patterns that no longer match anything.
	if count < 50 {
		t.Errorf("found %d invocations, want at least 50", count)
	}
}

// findInvocations returns the arguments of each invocation of unstale in a Markdown document.
func findInvocations(markdown string) (invocations []string) {
	for _, line := range framework.FindCommands(markdown) {
		for _, command := range shellOperatorPattern.Split(line, -1) {
			if match := invocationPattern.FindStringSubmatch(strings.TrimSpace(command)); match != nil {
				// Drop the closing parenthesis of a subshell or a command substitution.
				invocations = append(invocations, strings.Trim(match[1], ")"))
			}
		}
	}
	return invocations
}

// checkInvocation returns an error if args has an unknown command or flag.
func checkInvocation(args []string) error {
	root := newRootCommand(BuildInfo{}, "unstale")
	root.InitDefaultHelpFlag()
	root.InitDefaultCompletionCmd()
	cmd, rest, err := root.Find(args)
	if err != nil {
		return err
	}
	if cmd.HasSubCommands() && len(rest) > 0 {
		// Only a flag or an ellipsis, which stands for any subcommand, may follow a command group.
		if next := rest[0]; !strings.HasPrefix(next, "-") && next != "…" {
			return fmt.Errorf("unknown command %s", next)
		}
	}

	for _, arg := range rest {
		if !strings.HasPrefix(arg, "-") || arg == stdioName {
			continue
		}
		name, _, _ := strings.Cut(strings.TrimLeft(arg, "-"), "=")
		if !hasFlag(cmd, name) {
			return fmt.Errorf("unknown flag %s", arg)
		}
	}
	return nil
}

// hasFlag reports whether cmd has or inherits a flag with this name or shorthand.
func hasFlag(cmd *cobra.Command, name string) bool {
	cmd.InitDefaultHelpFlag()
	if len(name) == 1 {
		return cmd.Flags().ShorthandLookup(name) != nil || cmd.InheritedFlags().ShorthandLookup(name) != nil
	}
	return cmd.Flags().Lookup(name) != nil || cmd.InheritedFlags().Lookup(name) != nil
}
