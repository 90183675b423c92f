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

// suggestCommand returns a shell command that runs a subcommand against the same cluster and targets as cmd. It
// names the context and the kubeconfig even if the user did not, because the defaults may differ when it is pasted.
func (o *globalOptions) suggestCommand(cmd *cobra.Command, subcommand string, args ...string) string {
	sub, _, _ := cmd.Root().Find([]string{subcommand})
	words := append([]string{subcommand}, args...)
	cmd.Flags().Visit(func(flag *pflag.Flag) {
		isConnectionFlag := o.connectionFlags.Lookup(flag.Name) != nil
		isSupportedSelectionFlag := slices.Contains(selectionFlags, flag.Name) && sub.Flags().Lookup(flag.Name) != nil
		if !isConnectionFlag && !isSupportedSelectionFlag {
			return
		}
		values := []string{flag.Value.String()}
		if slice, ok := flag.Value.(pflag.SliceValue); ok {
			values = slice.GetSlice()
		} else if flag.Name == clientcmd.FlagBearerToken || flag.Name == clientcmd.FlagPassword {
			values = []string{"REDACTED"}
		}
		for _, value := range values {
			if flag.NoOptDefVal != "" && value == flag.NoOptDefVal {
				words = append(words, "--"+flag.Name)
			} else {
				words = append(words, "--"+flag.Name+"="+value)
			}
		}
	})
	program := cmd.Root().DisplayName()
	switch env := os.Getenv(clientcmd.RecommendedConfigPathEnvVar); {
	case o.kubeconfig != "" || env == "":
	case len(filepath.SplitList(env)) == 1:
		words = append(words, "--kubeconfig="+env)
	default: // the flag accepts only one path
		program = clientcmd.RecommendedConfigPathEnvVar + "=" + shellQuote(env) + " " + program
	}
	if name := o.contextName(); o.overrides.CurrentContext == "" && name != "" {
		words = append(words, "--context="+name)
	}
	for i := range words {
		words[i] = shellQuote(words[i])
	}
	return program + " " + strings.Join(words, " ")
}

var shellSafe = regexp.MustCompile(`^[\w@%+=:,./-]+$`)

// shellQuote quotes a word for a POSIX shell, if necessary.
func shellQuote(word string) string {
	if shellSafe.MatchString(word) {
		return word
	}
	return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
}
