package app

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/spf13/cobra"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/scan"
)

// targetOptions holds the flags that select targets.
type targetOptions struct {
	*globalOptions
	configFile    string
	allNamespaces bool
	labelSelector string
	trusted       bool
}

func (o *targetOptions) addConfigFlag(cmd *cobra.Command) {
	cmd.Flags().StringVar(&o.configFile, "config", "", "Path to a configuration `file`. Defaults to the built-in presets")
}

func (o *targetOptions) addNamespaceFlag(cmd *cobra.Command) {
	cmd.Flags().BoolVarP(&o.allNamespaces, "all-namespaces", "A", false, "Include all namespaces, which is the default. Overrides --namespace")
}

func (o *targetOptions) addScopeFlags(cmd *cobra.Command) {
	o.addNamespaceFlag(cmd)
	cmd.Flags().StringVarP(&o.labelSelector, "selector", "l", "", "Limit the command to objects that match this label `selector`")
}

func (o *targetOptions) addFlags(cmd *cobra.Command) {
	o.addConfigFlag(cmd)
	o.addScopeFlags(cmd)
	cmd.Flags().BoolVar(&o.trusted, "trusted", false, "Treat every name as a node name, as if all targets set trusted: true")
}

// scope returns the scope that the flags select. It ignores the namespace of the kubeconfig context, because the state
// of a node is spread over all namespaces.
func (o *targetOptions) scope() scan.Scope {
	if o.allNamespaces {
		return scan.Scope{LabelSelector: o.labelSelector}
	}
	return scan.Scope{Namespace: o.overrides.Context.Namespace, LabelSelector: o.labelSelector}
}

// loadConfig loads --config, or returns all presets if it is not set. Unlike for an agent, the mode defaults to
// Enforce, because the user confirms each sweep.
func (o *targetOptions) loadConfig() (cfg *config.Config, err error) {
	if o.configFile == "" {
		cfg, err = presetConfig(presetNames()...)
	} else {
		cfg, err = config.Load(o.configFile)
	}
	if err != nil {
		return nil, usageErrorf("%w", err)
	}
	cfg.Mode = cmp.Or(cfg.Mode, status.Enforce)
	return cfg, nil
}

// apiResources is the result of API discovery.
type apiResources struct {
	served []kube.APIResource
	failed map[string]error // by API group
}

// find returns the served resource of a target.
func (a *apiResources) find(t *status.Target) (kube.APIResource, bool) {
	i := slices.IndexFunc(a.served, func(r kube.APIResource) bool { return r.GroupResource() == t.Resource.GroupResource() })
	if i < 0 {
		return kube.APIResource{}, false
	}
	return a.served[i], true
}

// resolve returns the resource that a command-line argument names. If there is none, the error suggests the most
// similar name among the resources and alternatives.
func (a *apiResources) resolve(name string, alternatives []string) (kube.APIResource, error) {
	for _, r := range a.served {
		if r.HasName(name) {
			return r, nil
		}
		alternatives = append(alternatives, r.Resource)
	}
	suggestion := ""
	if nearest := suggestName(name, alternatives); nearest != "" {
		suggestion = "; did you mean " + nearest + "?"
	}
	return kube.APIResource{}, usageErrorf("%s is not a preset, a target or a resource of this cluster%s", printer.Quote(name), suggestion)
}

// lazyDiscovery returns a function that performs API discovery on its first call, and caches the result.
func lazyDiscovery(ctx context.Context, client *kube.Client) func() (*apiResources, error) {
	return sync.OnceValues(func() (*apiResources, error) {
		served, failed, err := client.PreferredResources(ctx)
		if err != nil {
			return nil, fmt.Errorf("discover API resources: %w", kube.Explain(err))
		}
		return &apiResources{served, failed}, nil
	})
}

// selectTargets sets c.targets to the targets that the arguments name, within the scope.
func (c *cluster) selectTargets(args []string, onUncovered uncoveredResourceFunc) error {
	if _, err := labels.Parse(c.opts.labelSelector); err != nil {
		return usageErrorf("invalid --selector: %w", err)
	}
	configured := c.cfg.StatusTargets()
	var selected []status.Target
	if len(args) == 0 {
		selected = configured
	}
	for _, arg := range args {
		matches, err := c.resolveArgument(arg, configured, onUncovered)
		if err != nil {
			return err
		}
		selected = append(selected, matches...)
	}

	scope := c.opts.scope()
	onlyInstalled := len(args) == 0 && c.opts.configFile == ""
	if scope.Namespace != "" {
		// Ignore other errors, because a user who is limited to the namespace may not be allowed to get it.
		if _, err := c.client.GetRaw(c.cmd.Context(), kube.Ref{Resource: kube.Namespaces, Name: scope.Namespace}); kube.IsNotFound(err) {
			return usageErrorf("namespace %s does not exist", scope.Namespace)
		}
	}
	api := &apiResources{}
	if onlyInstalled || scope.Namespace != "" {
		var err error
		if api, err = c.discover(); err != nil {
			return err
		}
	}
	seen := sets.New[string]()
	for _, target := range selected {
		switch resource, served := api.find(&target); {
		case seen.Has(target.Name): // selected by several arguments
		case onlyInstalled && !served && api.failed[target.Resource.Group] == nil: // not installed
		case served && !scope.Includes(resource), !target.Restrict(scope.Namespace, scope.LabelSelector):
			if len(args) > 0 {
				c.warnings = append(c.warnings, fmt.Sprintf("target %s was skipped, because it is outside namespace %s", target.Name, scope.Namespace))
			}
		default:
			target.Trusted = target.Trusted || c.opts.trusted
			c.targets = append(c.targets, target)
		}
		seen.Insert(target.Name)
	}
	return nil
}

// resolveArgument returns the targets of a preset, a target name or a resource. For a resource without a preset, it
// returns the result of onUncovered.
func (c *cluster) resolveArgument(arg string, configured []status.Target, onUncovered uncoveredResourceFunc) ([]status.Target, error) {
	filter := func(match func(*status.Target) bool) []status.Target {
		return slices.DeleteFunc(slices.Clone(configured), func(t status.Target) bool { return !match(&t) })
	}
	preset, isPreset := findPreset(arg)
	matches := filter(func(t *status.Target) bool {
		return t.Name == arg || (isPreset && slices.Contains(targetNames(preset), t.Name))
	})
	if len(matches) > 0 || (isPreset && c.opts.configFile == "") { // a preset may have only kernel tables
		return matches, nil
	}

	api, err := c.discover()
	if err != nil {
		return nil, err
	}
	resource, err := api.resolve(arg, append(presetNames(), c.cfg.TargetNames()...))
	if err != nil {
		return nil, err
	}
	matches = filter(func(t *status.Target) bool { return t.Resource.GroupResource() == resource.GroupResource() })
	switch {
	case len(matches) > 0:
		return matches, nil
	case resource.GroupVersionResource == kube.Nodes:
		return nil, usageErrorf("only agents remove Nodes; see docs/concepts/node-recovery.md")
	case c.opts.configFile != "":
		return nil, usageErrorf("%s has no target for %s", c.opts.configFile, resource)
	}
	return onUncovered(c, resource)
}
