package app

import (
	"regexp"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/unstale/unstale/test/framework"
)

// Each command of unstale that a document names exists, with its flags.
func TestDocumentedCommands(t *testing.T) {
	code := regexp.MustCompile("(?m)`([^`]+)`|^(?:    |\\$ )(.*)$")
	call := regexp.MustCompile(`^[ (\$]*(?:bin/|kubectl |/)?unstale(?: (.*))?$`)
	calls := 0
	for file, text := range framework.ReadMarkdownFiles(t, "../../..") {
		text = strings.ReplaceAll(framework.IndentShellBlocks(text), "```", "") // fences would pair up with what is between code
		for _, span := range code.FindAllStringSubmatch(text, -1) {
			line, _, _ := strings.Cut(strings.ReplaceAll(span[1]+span[2], "\n", " "), " #")
			for _, part := range regexp.MustCompile(`&&|;|\|| -- |[<>]`).Split(line, -1) {
				found := call.FindStringSubmatch(strings.TrimSpace(part))
				if found == nil || strings.Contains(part, "   ") { // a table that a command prints
					continue
				}
				calls++
				if wrong := wrongCall(strings.Fields(strings.Trim(found[1], ")"))); wrong != "" {
					t.Errorf("%s: %s: %s", file, strings.TrimSpace(part), wrong)
				}
			}
		}
	}
	if calls < 50 {
		t.Errorf("only %d calls were found", calls)
	}
}

// wrongCall names a command or flag that does not exist; "" if all do.
func wrongCall(args []string) string {
	root := newRootCommand(BuildInfo{}, "unstale")
	root.InitDefaultHelpFlag()
	root.InitDefaultCompletionCmd()
	cmd, rest, err := root.Find(args)
	if err != nil {
		return err.Error()
	}
	if cmd == root && len(rest) > 0 && !strings.HasPrefix(rest[0], "-") && rest[0] != "…" {
		return "there is no such command"
	}
	for _, arg := range rest {
		name, _, _ := strings.Cut(strings.TrimLeft(arg, "-"), "=")
		if !strings.HasPrefix(arg, "-") || arg == stdioName || known(cmd, name) {
			continue
		}
		return "there is no flag " + arg
	}
	return ""
}

func known(cmd *cobra.Command, flag string) bool {
	cmd.InitDefaultHelpFlag()
	if len(flag) == 1 {
		return cmd.Flags().ShorthandLookup(flag) != nil || cmd.InheritedFlags().ShorthandLookup(flag) != nil
	}
	return cmd.Flags().Lookup(flag) != nil || cmd.InheritedFlags().Lookup(flag) != nil
}
