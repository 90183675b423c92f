package app

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"k8s.io/client-go/tools/clientcmd"
)

// suggestCommand returns a shell command that runs a subcommand against the same cluster and targets as cmd. It names
// the file in KUBECONFIG. A command that writes also names the context, because that may change before it is pasted.
func (o *globalOptions) suggestCommand(cmd *cobra.Command, subcommand string, args ...string) string {
	return o.suggestCommandWithout(cmd, nil, subcommand, args...)
}

// suggestCommandWithout is suggestCommand, except that it does not repeat the omitted flags.
func (o *globalOptions) suggestCommandWithout(cmd *cobra.Command, omitted []string, subcommand string, args ...string) string {
	suggested, _, _ := cmd.Root().Find([]string{subcommand})
	writes := subcommand == "sweep" || subcommand == "undo"
	return o.commandLine(cmd, cmd.Root().DisplayName(), append([]string{subcommand}, args...), writes, func(flag string) bool {
		if slices.Contains(omitted, flag) || slices.ContainsFunc(args, func(arg string) bool { return strings.HasPrefix(arg, "--"+flag+"=") }) {
			return false
		}
		selectsTargets := slices.Contains([]string{"config", "all-namespaces", "selector", "trusted", "exclude"}, flag)
		return o.connectionFlags.Lookup(flag) != nil || (selectsTargets && suggested.Flags().Lookup(flag) != nil)
	})
}

// suggestKubectl returns a shell command that writes to the same cluster as cmd. args must include any namespace.
func (o *globalOptions) suggestKubectl(cmd *cobra.Command, args []string) string {
	return o.commandLine(cmd, "kubectl", slices.Clone(args), true, func(flag string) bool {
		return o.connectionFlags.Lookup(flag) != nil && flag != clientcmd.FlagNamespace
	})
}

// commandLine appends the flags of cmd that the user has set and that are to be repeated, and quotes the words.
func (o *globalOptions) commandLine(cmd *cobra.Command, program string, words []string, writes bool, repeat func(flag string) bool) string {
	cmd.Flags().Visit(func(flag *pflag.Flag) {
		if !repeat(flag.Name) {
			return
		}
		values := []string{flag.Value.String()}
		if slice, ok := flag.Value.(pflag.SliceValue); ok {
			values = slice.GetSlice()
		} else if flag.Name == clientcmd.FlagBearerToken || flag.Name == clientcmd.FlagPassword {
			values = []string{"REDACTED"}
		}
		for _, value := range values {
			if value != "" && value == flag.NoOptDefVal { // --trusted instead of --trusted=true
				words = append(words, "--"+flag.Name)
			} else {
				words = append(words, "--"+flag.Name+"="+value)
			}
		}
	})

	contextName := o.contextName()
	// KUBECONFIG may have been set for this command alone. No flag can stand for several files.
	files := slices.DeleteFunc(filepath.SplitList(os.Getenv(clientcmd.RecommendedConfigPathEnvVar)), func(file string) bool { return file == "" })
	if files = slices.Compact(files); o.kubeconfig == "" && len(files) == 1 && contextName != "" {
		words = append(words, "--kubeconfig="+files[0])
	}
	if writes && o.overrides.CurrentContext == "" && contextName != "" {
		words = append(words, "--context="+contextName)
	}

	for i := range words {
		words[i] = shellQuote(words[i])
	}
	return program + " " + strings.Join(words, " ")
}

// shellSafe matches the words that a POSIX shell takes literally.
var shellSafe = regexp.MustCompile(`^[\w@%+=:,./-]+$`)

func shellQuote(word string) string {
	if shellSafe.MatchString(word) {
		return word
	}
	return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
}
