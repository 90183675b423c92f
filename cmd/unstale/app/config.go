package app

import (
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/status/kube"
)

const (
	configMapPrefix = "configmap:"
	configFlagUsage = "A configuration `file`, or configmap:NAMESPACE/NAME for that of the agents"
)

// parseConfigMap returns the ConfigMap that a value such as configmap:NAMESPACE/NAME stands for, or false for any other form.
func parseConfigMap(source string) (kube.Ref, bool) {
	path, hasPrefix := strings.CutPrefix(source, configMapPrefix)
	namespace, name, _ := strings.Cut(path, "/")
	isValid := len(validation.IsDNS1123Label(namespace)) == 0 && len(validation.IsDNS1123Subdomain(name)) == 0
	return kube.Ref{Resource: corev1.SchemeGroupVersion.WithResource("configmaps"), Namespace: namespace, Name: name}, hasPrefix && isValid
}

var errNoConfigMap = errors.New("no ConfigMap")

func (o *globalOptions) readConfig(cmd *cobra.Command, source string) (*config.Config, error) {
	if !strings.HasPrefix(source, configMapPrefix) {
		cfg, err := config.Load(source)
		if err != nil {
			return nil, usageErrorf("%w", err)
		}
		return cfg, nil
	}

	data, err := o.readConfigMap(cmd, source)
	if err != nil {
		return nil, err
	}
	cfg, err := config.Parse(data)
	if err != nil {
		return nil, usageErrorf("invalid configuration in %s:\n%w", source, err)
	}
	return cfg, nil
}

func (o *globalOptions) readConfigMap(cmd *cobra.Command, source string) ([]byte, error) {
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
		return nil, usageErrorf("namespace %s has %w %s; the chart gives it the name of the agents' DaemonSet or Deployment\n"+
			"If you have uninstalled the chart, see docs/tasks/uninstall.md#undo-removals-afterward", ref.Namespace, errNoConfigMap, ref.Name)
	} else if err != nil {
		return nil, fmt.Errorf("read the configuration: %w", kube.Explain(err))
	}
	text, ok := configMap.Data[config.ConfigMapKey]
	if !ok {
		return nil, usageErrorf("%s has no key %s", source, config.ConfigMapKey)
	}
	return []byte(text), nil
}
