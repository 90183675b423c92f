package app

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/spf13/cobra"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/diagnosis/scan"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/liveness"
	"github.com/unstale/unstale/status/sweep"
)

const nodesFlagUsage = "Limit the command to this `node`, and trust that it was a Node"

// targetOptions holds the flags that select targets.
type targetOptions struct {
	*globalOptions
	configFile    string
	allNamespaces bool
	labelSelector string
	trusted       bool
	nodes         []string
	removes       bool // the command is a sweep
}

func (o *targetOptions) addConfigFlag(cmd *cobra.Command) {
	fallback := "the built-in presets and the agents' own targets"
	if o.removes {
		fallback = "the built-in presets"
	}
	cmd.Flags().StringVar(&o.configFile, "config", "", configFlagUsage+". Defaults to "+fallback)
}

func (o *targetOptions) addAllNamespacesFlag(cmd *cobra.Command) {
	cmd.Flags().BoolVarP(&o.allNamespaces, "all-namespaces", "A", false, "Include all namespaces, which is the default. Overrides --namespace")
}

func (o *targetOptions) addScopeFlags(cmd *cobra.Command) {
	o.addAllNamespacesFlag(cmd)
	cmd.Flags().StringVarP(&o.labelSelector, "selector", "l", "", "Limit the command to objects that match this label `selector`")
}

func (o *targetOptions) addFlags(cmd *cobra.Command) {
	o.addConfigFlag(cmd)
	o.addScopeFlags(cmd)
	cmd.Flags().BoolVar(&o.trusted, "trusted", false, "Treat every name as a node name, as if all targets set trusted: true")
}

func (o *targetOptions) addNodesFlag(cmd *cobra.Command, usage string) {
	// A StringSlice would turn an empty value, as from an unset shell variable, into no limit at all.
	cmd.Flags().StringArrayVar(&o.nodes, "node", nil, usage+". Can be repeated")
	registerCompletion(cmd, "node", completeNames(o.nodeNames))
}

// parseNodes validates the values of --node, and reduces them to names.
func (o *targetOptions) parseNodes() error {
	for i, node := range o.nodes {
		o.nodes[i] = trimNodePrefix(node)
		if len(validation.IsDNS1123Subdomain(o.nodes[i])) > 0 {
			return usageErrorf("invalid --node %q: must be the name of one node, as NAME or node/NAME", node)
		}
	}
	return nil
}

// nodeMatcher returns a function that reports whether a key is a node's name, an alias, or a truncated form.
func nodeMatcher(tracker *liveness.Tracker, node string) func(key string) bool {
	isAlias := tracker.Matcher(node)
	return func(key string) bool { return isAlias(key) || (&status.Item{Node: key}).IsTruncationOf(node) }
}

// scope returns the scope that the flags select. It ignores the namespace of the kubeconfig context, because the state
// of a node is spread over all namespaces.
func (o *targetOptions) scope() scan.Scope {
	if o.allNamespaces {
		return scan.Scope{LabelSelector: o.labelSelector}
	}
	return scan.Scope{Namespace: o.overrides.Context.Namespace, LabelSelector: o.labelSelector}
}

// loadConfig loads the configuration in --config. Without that flag, it returns one with all presets.
func (o *targetOptions) loadConfig(cmd *cobra.Command) (*config.Config, error) {
	if o.configFile == "" {
		return config.ForPresets(config.PresetNames()...)
	}
	return o.readConfig(cmd, o.configFile)
}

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

// resolve returns the resource that an argument names. alternatives holds the presets and targets that the argument could also
// have named. The error may suggest a resource, or one of those.
func (a *apiResources) resolve(name string, alternatives []string) (kube.APIResource, error) {
	expected := "a resource"
	if len(alternatives) > 0 {
		expected = "a preset, a target or a resource"
	}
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
	return kube.APIResource{}, usageErrorf("%s is not %s of this cluster%s", printer.Quote(name), expected, suggestion)
}

func discoverAPI(ctx context.Context, client *kube.Client) (*apiResources, error) {
	served, failed, err := client.PreferredResources(ctx)
	if err != nil {
		return nil, fmt.Errorf("discover API resources: %w", kube.Explain(err))
	}
	return &apiResources{served: served, failed: failed}, nil
}

// selectTargets sets c.targets, restricted to the scope. Without arguments, it selects all targets of --config, or else
// the presets whose resources are installed and the agents' own targets.
func (c *cluster) selectTargets(args []string) error {
	if _, err := labels.Parse(c.opts.labelSelector); err != nil {
		return usageErrorf("invalid --selector: %w", err)
	}
	if err := c.opts.parseNodes(); err != nil {
		return err
	}
	scope := c.opts.scope()
	if err := c.checkNamespace(scope.Namespace); err != nil {
		return err
	}

	// Discovery is needed only to tell which resources are installed, or which are cluster-scoped.
	onlyInstalled := len(args) == 0 && c.opts.configFile == ""
	api := &apiResources{}
	var err error
	if onlyInstalled || scope.Namespace != "" {
		if api, err = c.discover(); err != nil {
			return err
		}
	}

	targets := c.cfg.StatusTargets()
	if c.opts.configFile == "" {
		_ = c.refreshAgents(c.cmd.Context()) // a later refresh reports the error
		c.agentConfigs = c.opts.readAgentConfigs(c.cmd, c.agents.Reports()...)
		merged := addAgentTargets(targets, c.agentConfigs)
		targets, c.agentTargets, c.omittedTargets = merged.all, merged.added, merged.omitted
	}
	if targets, err = c.resolveArguments(args, targets); err != nil {
		return err
	}
	if c.opts.removes && c.opts.configFile == "" {
		if targets, err = c.limitSweep(targets, len(args) > 0); err != nil {
			return err
		}
	}

	targets, outside := restrictToScope(targets, scope, api)
	if len(args) > 0 {
		for _, name := range outside {
			c.addWarning(fmt.Errorf("target %s was skipped, because it is outside namespace %s", name, scope.Namespace))
		}
	}
	if onlyInstalled {
		targets = c.selectInstalled(targets, api)
	}
	for _, target := range targets {
		target.Trusted = target.Trusted || c.opts.trusted
		target.Nodes = c.opts.nodes
		c.targets = append(c.targets, target)
	}
	return nil
}

// checkNamespace fails only if the namespace is known not to exist. A user with access to one namespace may not be allowed to
// get the Namespace.
func (c *cluster) checkNamespace(name string) error {
	if name == "" {
		return nil
	}
	if _, err := c.client.GetRaw(c.cmd.Context(), kube.Ref{Resource: kube.Namespaces, Name: name}); kube.IsNotFound(err) {
		return usageErrorf("namespace %s does not exist", name)
	}
	return nil
}

// restrictToScope returns the targets that can have objects in the scope, limited to it, and the names of the others.
func restrictToScope(targets []status.Target, scope scan.Scope, api *apiResources) (inside []status.Target, outside []string) {
	for _, target := range targets {
		resource, served := api.find(&target)
		if (!served || scope.Includes(resource)) && target.Restrict(scope.Namespace, scope.LabelSelector) {
			inside = append(inside, target)
		} else {
			outside = append(outside, target.Name)
		}
	}
	return inside, outside
}

// selectInstalled leaves out the presets' targets whose resources are not served. It records those that cannot be checked.
func (c *cluster) selectInstalled(targets []status.Target, api *apiResources) (installed []status.Target) {
	for _, target := range targets {
		resource, served := api.find(&target)
		switch version := target.Resource.Version; {
		case !target.FromPreset: // it may have a typo, so its state is shown
			installed = append(installed, target)
		case !served && api.failed[target.Resource.Group] == nil: // after a failure, the resource may exist
		case !served && target.ReportOnly: // nothing would be removed, so an aggregated API that is down must not fail a sweep
			c.unserved[target.Resource.Group] = api.failed[target.Resource.Group]
		case served && version != resource.Version && !slices.Contains(resource.OtherVersions, version):
			c.unserved[resource.String()] = fmt.Errorf("its preset needs version %s, which is not served", version)
		default:
			installed = append(installed, target)
		}
	}
	return installed
}

// resolveArguments returns each configured target that the arguments name once, or all of them if there is no argument.
func (c *cluster) resolveArguments(args []string, configured []status.Target) (named []status.Target, err error) {
	if len(args) == 0 {
		return configured, nil
	}
	for _, arg := range args {
		matches, err := c.resolveArgument(arg, configured)
		if err != nil {
			return nil, err
		}
		for _, target := range matches {
			if !slices.ContainsFunc(named, func(t status.Target) bool { return t.Name == target.Name }) {
				named = append(named, target)
			}
		}
	}
	return named, nil
}

// resolveArgument tries an argument as the name of a target or a preset, and then as the name of an API resource.
func (c *cluster) resolveArgument(arg string, configured []status.Target) ([]status.Target, error) {
	preset, isPreset := config.FindPreset(arg)
	isNamed := func(t status.Target) bool { return t.Name == arg || slices.Contains(preset.TargetNames(), t.Name) }
	matches := slices.DeleteFunc(slices.Clone(configured), func(t status.Target) bool {
		return !isNamed(t) && !slices.ContainsFunc(c.agentTargets[t.Name].originals, isNamed)
	})
	if len(matches) > 0 {
		return matches, nil
	}
	if isPreset && len(preset.TargetNames()) == 0 { // it has only kernel tables, which is not an error
		return nil, nil
	}
	if !isPreset {
		preset, isPreset = config.PresetForTarget(arg)
	}

	api, err := c.discover()
	if err != nil {
		return nil, err
	}
	resource, err := api.resolve(arg, slices.Concat(config.PresetNames(), c.cfg.TargetNames(), slices.Sorted(maps.Keys(c.agentTargets))))
	switch {
	case err == nil:
	case isPreset: // without --config, all presets are configured
		return nil, usageErrorf("%s does not include the preset %s; omit --config to use the built-in presets, or add it to presets there",
			c.opts.configFile, preset.Name)
	case slices.Contains(c.cfg.TargetNames(), arg):
		return nil, usageErrorf("%s is a target that only agents clean up, because it has neither entries nor objects", arg)
	default:
		return nil, err
	}
	matches = slices.DeleteFunc(slices.Clone(configured), func(t status.Target) bool {
		return t.Resource.GroupResource() != resource.GroupResource()
	})
	switch {
	case len(matches) > 0:
		return matches, nil
	case resource.GroupVersionResource == kube.Nodes:
		return nil, usageErrorf("only agents remove Nodes; see docs/concepts/node-recovery.md")
	case c.opts.configFile != "":
		return nil, usageErrorf("%s has no target for %s", c.opts.configFile, resource)
	}

	if err := checkDiscoverable(resource, c.opts.scope()); err != nil {
		return nil, err
	}
	return nil, usageErrorf("no preset covers %s; generate a configuration, review it, and pass it with --config:\n  %s",
		resource, c.opts.suggestCommand(c.cmd, "init", resource.String()))
}

// target returns the selected target with the given name, which must exist.
func (c *cluster) target(name string) *status.Target {
	return &c.targets[slices.IndexFunc(c.targets, func(t status.Target) bool { return t.Name == name })]
}

func (c *cluster) isSweptOnlyByName(target *status.Target) bool {
	cfg, _ := c.configOf(target.Name)
	return sweep.IsSweptOnlyByName(target, cfg.GracePeriod.Duration)
}
