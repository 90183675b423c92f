package app

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/unstale/unstale/cmd/unstale/printer"
)

// enumFlag is a pflag.Value that accepts a fixed set of strings.
type enumFlag[T ~string] struct {
	value   *T
	allowed []string
}

func (e enumFlag[T]) String() string { return string(*e.value) }
func (e enumFlag[T]) Type() string   { return "string" }

func (e enumFlag[T]) Set(value string) error {
	if !slices.Contains(e.allowed, value) {
		return fmt.Errorf("must be one of: %s", strings.Join(e.allowed, ", "))
	}
	*e.value = T(value)
	return nil
}

// addEnumFlag adds a flag with completion. The first allowed value is the default.
func addEnumFlag[T ~string](cmd *cobra.Command, value *T, name, shorthand, usage string, allowed ...T) *pflag.Flag {
	enum := enumFlag[T]{value: value}
	for _, v := range allowed {
		enum.allowed = append(enum.allowed, string(v))
	}
	*value = allowed[0]
	flag := cmd.Flags().VarPF(enum, name, shorthand, usage+". One of: "+strings.Join(enum.allowed, ", "))
	registerCompletion(cmd, name, cobra.FixedCompletions(enum.allowed, cobra.ShellCompDirectiveNoFileComp))
	return flag
}

// addOutputFlag adds --output with text, JSON, YAML and any further formats.
func addOutputFlag(cmd *cobra.Command, format *printer.Format, extra ...printer.Format) {
	addEnumFlag(cmd, format, "output", "o", "Output format", append([]printer.Format{printer.Text, printer.JSON, printer.YAML}, extra...)...)
}

// addManifestOutputFlag adds --output for a command that prints YAML by default.
func addManifestOutputFlag(cmd *cobra.Command, format *printer.Format) {
	addEnumFlag(cmd, format, "output", "o", "Output format", printer.YAML, printer.JSON)
}

func addNodeFlag(cmd *cobra.Command, node *string) {
	cmd.Flags().StringVar(node, "node", "", "The `name` of the local Node. Defaults to $NODE_NAME")
}

// localNodeName returns the value of --node, or its default.
func localNodeName(flag string) (string, error) {
	if name := cmp.Or(flag, os.Getenv("NODE_NAME")); name != "" {
		return name, nil
	}
	return "", usageErrorf("the name of the local Node is required; pass --node or set NODE_NAME")
}
