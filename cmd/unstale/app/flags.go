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

// addEnumFlag adds a flag that accepts only the allowed values. The first one is the default.
func addEnumFlag[T ~string](cmd *cobra.Command, value *T, name, shorthand, usage string, allowed ...T) *pflag.Flag {
	*value = allowed[0]
	enum := enumFlag[T]{value: value}
	for _, v := range allowed {
		enum.allowed = append(enum.allowed, string(v))
	}

	usage += ". One of: " + strings.Join(enum.allowed, ", ")
	flag := cmd.Flags().VarPF(enum, name, shorthand, usage)
	registerCompletion(cmd, name, cobra.FixedCompletions(enum.allowed, cobra.ShellCompDirectiveNoFileComp))
	return flag
}

func addOutputFlag(cmd *cobra.Command, format *printer.Format, extra ...printer.Format) {
	formats := append([]printer.Format{printer.Text, printer.JSON, printer.YAML}, extra...)
	addEnumFlag(cmd, format, "output", "o", "Output format", formats...)
}

func addManifestOutputFlag(cmd *cobra.Command, format *printer.Format) {
	addEnumFlag(cmd, format, "output", "o", "Output format", printer.YAML, printer.JSON)
}

func addNodeFlag(cmd *cobra.Command, node *string) {
	cmd.Flags().StringVar(node, "node", "", "The `name` of the local Node. Defaults to $NODE_NAME")
}

func localNodeName(flagValue string) (string, error) {
	name := cmp.Or(flagValue, os.Getenv("NODE_NAME"))
	if name == "" {
		return "", usageErrorf("the name of the local Node is required; pass --node or set NODE_NAME")
	}
	return name, nil
}
