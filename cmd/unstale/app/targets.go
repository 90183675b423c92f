package app

import (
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

func (o *targetOptions) addAllNamespacesFlag(cmd *cobra.Command) {
	cmd.Flags().BoolVarP(&o.allNamespaces, "all-namespaces", "A", false, "Include all namespaces, which is the default. Overrides --namespace")
}

// addScopeFlags adds --all-namespaces and --selector. --namespace is a global flag.
func (o *targetOptions) addScopeFlags(cmd *cobra.Command) {
	o.addAllNamespacesFlag(cmd)
	cmd.Flags().StringVarP(&o.labelSelector, "selector", "l", "", "Limit the command to objects that match this label `selector`")
}

// addFlags adds all flags that select targets.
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

// loadConfig loads the file in --config. Without that flag, it returns a configuration with all presets.
func (o *targetOptions) loadConfig() (cfg *config.Config, err error) {
	if o.configFile == "" {
		cfg, err = presetConfig(presetNames()...)
	} else {
		cfg, err = config.Load(o.configFile)
	}
	if err != nil {
		return nil, usageErrorf("%w", err)
	}
	return cfg, nil
}

// apiResources is the result of API discovery.
type apiResources struct {
	served []kube.APIResource
	failed map[string]error // the API groups whose discovery failed
}

// find returns the resource of a target, and whether the cluster serves it in any version.
func (a *apiResources) find(target *status.Target) (kube.APIResource, bool) {
	for _, resource := range a.served {
		if resource.GroupResource() == target.Resource.GroupResource() {
			return resource, true
		}
	}
	return kube.APIResource{}, false
}

// resolve returns the resource that a command-line argument names. If no resource matches, the error suggests the most
// similar name. The alternatives are extra names to consider for that suggestion, such as preset names.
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
	err := usageErrorf("%s is not a preset, a target or a resource of this cluster%s", printer.Quote(name), suggestion)
	return kube.APIResource{}, err
}

// discoverAPI lists the resources that the cluster serves, in their preferred versions.
func discoverAPI(ctx context.Context, client *kube.Client) (*apiResources, error) {
	served, failed, err := client.PreferredResources(ctx)
	if err != nil {
		return nil, fmt.Errorf("discover API resources: %w", kube.Explain(err))
	}
	return &apiResources{served: served, failed: failed}, nil
}

// lazyDiscovery returns a function that performs API discovery on its first call, and caches the result.
func lazyDiscovery(ctx context.Context, client *kube.Client) func() (*apiResources, error) {
	return sync.OnceValues(func() (*apiResources, error) { return discoverAPI(ctx, client) })
}

// discoverResource performs API discovery, and returns the resource that a command-line argument names.
func discoverResource(ctx context.Context, client *kube.Client, name string) (kube.APIResource, error) {
	api, err := discoverAPI(ctx, client)
	if err != nil {
		return kube.APIResource{}, err
	}
	return api.resolve(name, nil)
}

// selectTargets sets c.targets to the targets that the arguments name. Without arguments, it selects all targets of
// --config. Without --config either, it selects the presets whose resources are installed.
//
// It restricts each target to --namespace and --selector, and skips targets outside the namespace. It warns about a
// skipped target only if the user named that target.
func (c *cluster) selectTargets(args []string, onUncovered uncoveredResourceFunc) error {
	if _, err := labels.Parse(c.opts.labelSelector); err != nil {
		return usageErrorf("invalid --selector: %w", err)
	}
	targets, err := c.resolveArguments(args, onUncovered)
	if err != nil {
		return err
	}
	scope := c.opts.scope()
	if err := c.checkNamespaceExists(scope.Namespace); err != nil {
		return err
	}

	// Discovery is needed only to tell which resources are installed, or which are cluster-scoped.
	onlyInstalled := len(args) == 0 && c.opts.configFile == ""
	api := &apiResources{}
	if onlyInstalled || scope.Namespace != "" {
		api, err = c.discover()
		if err != nil {
			return err
		}
	}

	for _, target := range targets {
		resource, served := api.find(&target)
		// If the discovery of its group failed, the resource may exist.
		notInstalled := !served && api.failed[target.Resource.Group] == nil
		if onlyInstalled && notInstalled {
			continue
		}

		// A namespace excludes cluster-scoped resources, and targets that are limited to another namespace. If
		// discovery was skipped or did not find the resource, it is not known to be cluster-scoped.
		inScope := !served || scope.Includes(resource)
		if inScope {
			inScope = target.Restrict(scope.Namespace, scope.LabelSelector)
		}
		if !inScope {
			if len(args) > 0 {
				c.addWarning(fmt.Errorf("target %s was skipped, because it is outside namespace %s", target.Name, scope.Namespace))
			}
			continue
		}

		target.Trusted = target.Trusted || c.opts.trusted
		c.targets = append(c.targets, target)
	}
	return nil
}

// checkNamespaceExists returns a usage error if the API server reports that the namespace does not exist. It accepts an
// empty name. It ignores other errors, because a user with access to only one namespace may not be allowed to get the
// Namespace object.
func (c *cluster) checkNamespaceExists(namespace string) error {
	if namespace == "" {
		return nil
	}
	_, err := c.client.GetRaw(c.cmd.Context(), kube.Ref{Resource: kube.Namespaces, Name: namespace})
	if kube.IsNotFound(err) {
		return usageErrorf("namespace %s does not exist", namespace)
	}
	return nil
}

// resolveArguments returns the targets that the arguments name, or all configured targets if there are no arguments. A
// target that several arguments select is returned once.
func (c *cluster) resolveArguments(args []string, onUncovered uncoveredResourceFunc) ([]status.Target, error) {
	configured := c.cfg.StatusTargets()
	if len(args) == 0 {
		return configured, nil
	}

	var targets []status.Target
	seen := sets.New[string]()
	for _, arg := range args {
		matches, err := c.resolveArgument(arg, configured, onUncovered)
		if err != nil {
			return nil, err
		}
		for _, target := range matches {
			if !seen.Has(target.Name) {
				seen.Insert(target.Name)
				targets = append(targets, target)
			}
		}
	}
	return targets, nil
}

// resolveArgument returns the configured targets that an argument names. It first tries the argument as the name of a
// target or a preset, and then as the name of an API resource.
//
// If no target covers that resource and --config is set, resolveArgument fails. Without --config, it adds the resource
// to c.uncovered and returns the result of onUncovered.
func (c *cluster) resolveArgument(arg string, configured []status.Target, onUncovered uncoveredResourceFunc) ([]status.Target, error) {
	preset, isPreset := findPreset(arg)
	matches := filterTargets(configured, func(t *status.Target) bool {
		return t.Name == arg || (isPreset && slices.Contains(targetNames(preset), t.Name))
	})
	if len(matches) > 0 {
		return matches, nil
	}
	// Without --config, the entry and object targets of all presets are configured. A preset that matched none of them
	// has only kernel tables, which is not an error.
	if isPreset && c.opts.configFile == "" {
		return nil, nil
	}

	api, err := c.discover()
	if err != nil {
		return nil, err
	}
	knownNames := append(presetNames(), c.cfg.TargetNames()...)
	resource, err := api.resolve(arg, knownNames)
	if err != nil {
		return nil, err
	}
	matches = filterTargets(configured, func(t *status.Target) bool {
		return t.Resource.GroupResource() == resource.GroupResource()
	})
	switch {
	case len(matches) > 0:
		return matches, nil
	case resource.GroupVersionResource == kube.Nodes:
		return nil, usageErrorf("only agents remove Nodes; see docs/concepts/node-recovery.md")
	case c.opts.configFile != "":
		return nil, usageErrorf("%s has no target for %s", c.opts.configFile, resource)
	}

	c.uncovered = append(c.uncovered, resource)
	return onUncovered(c, resource)
}

// filterTargets returns a new slice with the targets for which the match function returns true.
func filterTargets(targets []status.Target, match func(*status.Target) bool) []status.Target {
	var matches []status.Target
	for _, target := range targets {
		if match(&target) {
			matches = append(matches, target)
		}
	}
	return matches
}
