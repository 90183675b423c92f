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

// selectionFlags lists the flags that select targets. A suggested command inherits those that it supports.
var selectionFlags = []string{"config", "all-namespaces", "selector", "trusted"}

// suggestCommand returns a shell command that runs a subcommand against the same cluster and targets as cmd. The result
// names the context and the kubeconfig even if the user did not. The user may paste the command into a shell with other
// defaults.
func (o *globalOptions) suggestCommand(cmd *cobra.Command, subcommand string, args ...string) string {
	program := cmd.Root().DisplayName()
	words := append([]string{subcommand}, args...)
	words = append(words, o.inheritedFlags(cmd, subcommand)...)

	kubeconfigEnv := os.Getenv(clientcmd.RecommendedConfigPathEnvVar)
	if o.kubeconfig == "" && kubeconfigEnv != "" {
		if len(filepath.SplitList(kubeconfigEnv)) == 1 {
			words = append(words, "--kubeconfig="+kubeconfigEnv)
		} else {
			// The flag accepts only one path, so set the variable instead.
			program = clientcmd.RecommendedConfigPathEnvVar + "=" + shellQuote(kubeconfigEnv) + " " + program
		}
	}
	contextName := o.contextName()
	if o.overrides.CurrentContext == "" && contextName != "" {
		words = append(words, "--context="+contextName)
	}

	for i := range words {
		words[i] = shellQuote(words[i])
	}
	return program + " " + strings.Join(words, " ")
}

// inheritedFlags returns the flags of cmd that a suggested subcommand must repeat, formatted as command-line arguments.
// It considers only flags that the user has set. It includes every connection flag, and each of the selectionFlags that
// the subcommand supports.
func (o *globalOptions) inheritedFlags(cmd *cobra.Command, subcommand string) []string {
	suggested, _, _ := cmd.Root().Find([]string{subcommand})
	var args []string
	cmd.Flags().Visit(func(flag *pflag.Flag) {
		isConnectionFlag := o.connectionFlags.Lookup(flag.Name) != nil
		isSupportedSelectionFlag := slices.Contains(selectionFlags, flag.Name) && suggested.Flags().Lookup(flag.Name) != nil
		if isConnectionFlag || isSupportedSelectionFlag {
			args = append(args, formatFlag(flag)...)
		}
	})
	return args
}

// formatFlag returns the command-line arguments that set a flag to its current value. A repeatable flag has one
// argument per value. Tokens and passwords are redacted.
func formatFlag(flag *pflag.Flag) []string {
	values := []string{flag.Value.String()}
	if slice, ok := flag.Value.(pflag.SliceValue); ok {
		values = slice.GetSlice()
	} else if flag.Name == clientcmd.FlagBearerToken || flag.Name == clientcmd.FlagPassword {
		values = []string{"REDACTED"}
	}

	var args []string
	for _, value := range values {
		// For example, write --trusted instead of --trusted=true.
		valueIsImplied := flag.NoOptDefVal != "" && value == flag.NoOptDefVal
		if valueIsImplied {
			args = append(args, "--"+flag.Name)
		} else {
			args = append(args, "--"+flag.Name+"="+value)
		}
	}
	return args
}

// shellSafe matches the words that a POSIX shell takes literally.
var shellSafe = regexp.MustCompile(`^[\w@%+=:,./-]+$`)

// shellQuote quotes a word for a POSIX shell, if necessary.
func shellQuote(word string) string {
	if shellSafe.MatchString(word) {
		return word
	}
	return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
}
