package app

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/internal/phrase"
	"github.com/unstale/unstale/status/kube"
)

const (
	configMapPrefix = "configmap:"
	// configMapKey is the key of the configuration in the chart's ConfigMap.
	configMapKey    = "unstale.yaml"
	configFlagUsage = "A configuration `file`, or configmap:NAMESPACE/NAME for that of the agents"
	// unnamedConfigFlag stands for the agents' --config in a warning, if their ConfigMap is unknown or the user may not read it.
	unnamedConfigFlag = "their configuration with --config"
)

// parseConfigMap returns the ConfigMap that a value such as configmap:NAMESPACE/NAME stands for, or false for any other form.
func parseConfigMap(source string) (kube.Ref, bool) {
	path, hasPrefix := strings.CutPrefix(source, configMapPrefix)
	namespace, name, _ := strings.Cut(path, "/")
	isValid := len(validation.IsDNS1123Label(namespace)) == 0 && len(validation.IsDNS1123Subdomain(name)) == 0
	return kube.Ref{Resource: corev1.SchemeGroupVersion.WithResource("configmaps"), Namespace: namespace, Name: name}, hasPrefix && isValid
}

// readConfig loads a configuration from a file, or from configmap:NAMESPACE/NAME.
func (o *globalOptions) readConfig(cmd *cobra.Command, source string) (*config.Config, error) {
	if !strings.HasPrefix(source, configMapPrefix) {
		cfg, err := config.Load(source)
		if err != nil {
			return nil, usageErrorf("%w", err)
		}
		return cfg, nil
	}

	ref, ok := parseConfigMap(source)
	if !ok {
		return nil, usageErrorf("invalid configuration %q: must be a file, or configmap:NAMESPACE/NAME", source)
	}
	client, err := o.apiClient(cmd)
	if err != nil {
		return nil, err
	}
	var configMap corev1.ConfigMap
	if err := client.Get(cmd.Context(), ref, &configMap); kube.IsNotFound(err) {
		return nil, usageErrorf("namespace %s has no ConfigMap %s; the chart gives it the name of the agents' DaemonSet or Deployment\n"+
			"If you have uninstalled the chart, see docs/tasks/uninstall.md#undo-removals-afterward", ref.Namespace, ref.Name)
	} else if err != nil {
		return nil, fmt.Errorf("read the configuration: %w", kube.Explain(err))
	}
	text, ok := configMap.Data[configMapKey]
	if !ok {
		return nil, usageErrorf("%s has no key %s", source, configMapKey)
	}
	cfg, err := config.Parse([]byte(text))
	if err != nil {
		return nil, usageErrorf("invalid configuration in %s:\n%w", source, err)
	}
	return cfg, nil
}

// configFlagOf returns the flag that selects the configuration of a report's agents, or "" if the report does not say.
func configFlagOf(report *v1alpha1.SweepReport) string {
	source := report.Annotations[v1alpha1.ConfigAnnotation]
	if _, ok := parseConfigMap(source); !ok {
		return ""
	}
	return "--config=" + source
}

// mayReadConfig reports whether the user may read the ConfigMap in a result of configFlagOf. It asks instead of trying, because any
// agent can write the report that names the ConfigMap.
func (c *cluster) mayReadConfig(configFlag string) bool {
	ref, ok := parseConfigMap(strings.TrimPrefix(configFlag, "--config="))
	if !ok {
		return false
	}
	allowed, err := c.client.IsAllowed(c.cmd.Context(), "get", ref)
	return allowed && err == nil
}

// unknownTargets are the targets of a SweepReport that are neither built in nor in the command's configuration.
type unknownTargets struct {
	names      []string
	configFlag string // see configFlagOf; empty if the user may not read that configuration
}

// findUnknownTargets returns one result for each report that has unknown targets. A command with --config is only
// compared with the report that its configuration names.
func (o *targetOptions) findUnknownTargets(cfg *config.Config, reports []*v1alpha1.SweepReport) (all []unknownTargets) {
	known := sets.New(cfg.TargetNames()...).Insert(v1alpha1.RecoveryTarget)
	for _, report := range reports {
		unknown := unknownTargets{configFlag: configFlagOf(report)}
		for _, target := range report.Status.Targets {
			if _, isPreset := presetForTarget(target.Name); !isPreset && !known.Has(target.Name) {
				unknown.names = append(unknown.names, target.Name)
			}
		}
		isRelevant := o.configFile == "" || report.Name == cfg.Report.Name
		isPassed := unknown.configFlag == "--config="+o.configFile // the agents have not applied its last change yet
		if len(unknown.names) > 0 && isRelevant && !isPassed {
			all = append(all, unknown)
		}
	}
	return all
}

func (u unknownTargets) String() string {
	flag := cmp.Or(u.configFlag, unnamedConfigFlag)
	return fmt.Sprintf("the agents have targets that this command does not know (%s); pass %s", phrase.List(u.names, 3), flag)
}
