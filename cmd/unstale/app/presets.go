package app

import (
	"strings"

	"github.com/spf13/cobra"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/cmd/unstale/printer"
)

type presetsOptions struct {
	rbac     bool
	readOnly bool
	output   printer.Format
}

func newPresetsCommand() *cobra.Command {
	o := &presetsOptions{}
	cmd := &cobra.Command{
		Use:   "presets [NAME]",
		Short: "List the built-in presets, or print one",
		Long: `List the built-in presets. With NAME, print that preset as a configuration file,
or with --rbac the roles that sweeping it requires. With --rbac and --read-only,
print one ClusterRole that can read the resources of all presets.`,
		Example: `  unstale presets
  unstale presets nri-plugins
  unstale presets nri-plugins --rbac | kubectl apply -f -`,
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: completePresets,
		RunE:              o.run,
	}
	cmd.Flags().BoolVar(&o.rbac, "rbac", false, "Print the RBAC roles for the preset")
	cmd.Flags().BoolVar(&o.readOnly, "read-only", false, "With --rbac, print a read-only role for all presets")
	addOutputFlag(cmd, &o.output)
	return cmd
}

func (o *presetsOptions) run(cmd *cobra.Command, args []string) (err error) {
	var manifests string
	switch {
	case o.readOnly && (!o.rbac || len(args) > 0):
		return usageErrorf("--read-only requires --rbac, and does not accept a preset")
	case o.readOnly:
		manifests, err = readOnlyRole()
	case o.rbac && len(args) == 0:
		return usageErrorf("--rbac requires the name of a preset, or --read-only")
	case o.rbac:
		manifests, err = presetRoles(args[0])
	case len(args) == 0:
		list := &printer.PresetList{TypeMeta: printer.TypeOf("PresetList")}
		for _, preset := range config.SharedPresets() {
			list.Items = append(list.Items, printer.PresetSummary{Name: preset.Name, Summary: preset.Summary})
		}
		return printer.Print(cmd.OutOrStdout(), o.output, list)
	default:
		preset, ok := config.FindPreset(args[0])
		if !ok {
			return unknownPresetError(args[0])
		}
		paragraphs := []string{preset.Summary, "Impact: " + preset.Impact, "Upstream: " + preset.Upstream}
		if preset.ManualStep != "" {
			paragraphs = append(paragraphs, "Manual step: "+preset.ManualStep)
		}
		manifests = printer.Comment(paragraphs...) + preset.YAML
	}
	if err != nil {
		return err
	}
	return printer.Manifests(cmd.OutOrStdout(), o.output, manifests)
}

func unknownPresetError(name string) error {
	return usageErrorf("unknown preset %q; the presets are: %s", name, strings.Join(config.PresetNames(), ", "))
}

// presetConfig is config.ForPresets for names that the user has typed.
func presetConfig(names ...string) (*config.Config, error) {
	for _, name := range names {
		if _, ok := config.FindPreset(name); !ok {
			return nil, unknownPresetError(name)
		}
	}
	return config.ForPresets(names...)
}
