package app

import (
	"bytes"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/internal/phrase"
	"github.com/unstale/unstale/internal/textfile"
)

// maxManifestsMiB leaves room for the other manifests of a chart that includes unstale's.
const maxManifestsMiB = 16

func newValidateCommand(global *globalOptions) *cobra.Command {
	var output printer.Format
	cmd := &cobra.Command{
		Use:   "validate (FILE | configmap:NAMESPACE/NAME)",
		Short: "Validate a configuration file",
		Long: `Validate a configuration file, and report all errors with their field paths.
FILE can also have manifests that include the chart's ConfigMap, or be - for
standard input. A file needs no cluster. With --output json or yaml, it prints
the configuration with its defaults and presets expanded.

The exit code is 2 if the file is invalid.`,
		Example: `  unstale validate unstale.yaml
  helm template unstale CHART --values values.yaml | unstale validate -`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			configs, err := global.readConfigsToValidate(cmd, args[0])
			if err != nil {
				return err
			}
			for i, cfg := range configs {
				if i > 0 && output == printer.YAML {
					fmt.Fprintln(cmd.OutOrStdout(), "---")
				}
				if output.IsStructured() {
					err = printer.Structured(cmd.OutOrStdout(), output, cfg.Config)
				} else {
					targetCount := phrase.Count(len(cfg.TargetNames()), "target")
					_, err = fmt.Fprintf(cmd.OutOrStdout(), "%s is valid: %s, configuration %s\n", cfg.name, targetCount, cfg.Hash())
				}
				if err != nil {
					return err
				}
			}
			return nil
		},
	}
	addOutputFlag(cmd, &output)
	return cmd
}

type namedConfig struct {
	*config.Config
	name string
}

// readConfigsToValidate returns more than one configuration for the manifests of several releases.
func (o *globalOptions) readConfigsToValidate(cmd *cobra.Command, name string) (configs []namedConfig, err error) {
	var text []byte
	switch {
	case strings.HasPrefix(name, configMapPrefix):
		cfg, err := o.readConfig(cmd, name)
		return []namedConfig{{Config: cfg, name: name}}, err
	case name == stdioName:
		name = stdinDescription
		text, err = textfile.ReadAll(cmd.InOrStdin(), name, maxManifestsMiB)
	default:
		text, err = textfile.ReadFile(name, maxManifestsMiB)
	}
	if err != nil {
		return nil, usageErrorf("read configuration file: %w", err)
	}
	if len(bytes.TrimSpace(text)) == 0 {
		return nil, usageErrorf("%s is empty", name)
	}
	sources, err := config.FindSources(text)
	if err != nil {
		return nil, usageErrorf("invalid manifests in %s:\n%w", name, err)
	}

	var errs []error
	for _, source := range sources {
		cfg := namedConfig{name: name}
		if source.ConfigMap != "" {
			cfg.name = printer.Sprintf("%s of ConfigMap %s in %s", config.ConfigMapKey, source.ConfigMap, name)
		}
		if cfg.Config, err = config.Parse(source.Text); err != nil {
			errs = append(errs, usageErrorf("invalid configuration in %s:\n%w", cfg.name, err))
		}
		configs = append(configs, cfg)
	}
	if len(errs) > 0 {
		return nil, usageErrorf("%w", errors.Join(errs...))
	}
	return configs, nil
}
