package app

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/diagnosis/advice"
	"github.com/unstale/unstale/diagnosis/scan"
	"github.com/unstale/unstale/diagnosis/selection"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
)

const nodesFlagUsage = "Limit the command to this `node`, and trust that it was a Node"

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

func (o *targetOptions) parseNodes() error {
	for i, node := range o.nodes {
		o.nodes[i] = trimNodePrefix(node)
		if len(validation.IsDNS1123Subdomain(o.nodes[i])) > 0 {
			return usageErrorf("invalid --node %q: must be the name of one node, as NAME or node/NAME", node)
		}
	}
	return nil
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

// resolveResource returns the resource that an argument names. alternatives holds the presets and targets that the argument could also
// have named. The error may suggest a resource, or one of those.
func resolveResource(api *selection.API, name string, alternatives []string) (kube.APIResource, error) {
	expected := "a resource"
	if len(alternatives) > 0 {
		expected = "a preset, a target or a resource"
	}
	for _, r := range api.Served {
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

func discoverAPI(ctx context.Context, client *kube.Client) (*selection.API, error) {
	served, failed, err := client.PreferredResources(ctx)
	if err != nil {
		return nil, fmt.Errorf("discover API resources: %w", kube.Explain(err))
	}
	return &selection.API{Served: served, Failed: failed}, nil
}

// selectTargets sets c.Targets, restricted to the scope. Without arguments, it selects all targets of --config, or else
// the presets whose resources are installed and the agents' own targets.
func (c *cluster) selectTargets(args []string) error {
	if _, err := labels.Parse(c.opts.labelSelector); err != nil {
		return usageErrorf("invalid --selector: %w", err)
	}
	if err := c.opts.parseNodes(); err != nil {
		return err
	}
	if err := c.checkNamespace(c.Scope.Namespace); err != nil {
		return err
	}

	// Discovery is needed only to tell which resources are installed, or which are cluster-scoped.
	api := &selection.API{}
	var err error
	if c.CoversInstalled() || c.Scope.Namespace != "" {
		if api, err = c.discover(); err != nil {
			return err
		}
	}

	if c.opts.configFile == "" {
		if err := c.readAgents(); len(c.agents.Reports()) == 0 {
			c.releasesErr = errors.Unwrap(err)
		}
		c.Releases = c.opts.readReleases(c.cmd, c.agents.Reports()...)
	}
	c.Merge()
	if c.NamesTargets {
		var named []status.Target
		for _, arg := range args {
			matches, err := c.resolveArgument(arg)
			if err != nil {
				return err
			}
			named = selection.AppendNew(named, matches...)
		}
		c.Targets = named
	}
	if c.opts.removes && c.opts.configFile == "" {
		c.LimitToPresets()
		for _, release := range c.Releases {
			if c.NamesTargets && len(c.Targets) == 0 && len(release.Excluded) > 0 {
				return usageErrorf("%w", errors.New(advice.DescribeExcludedTargets(release)))
			}
		}
	}
	c.Restrict(api)
	for i := range c.Targets {
		c.Targets[i].Trusted = c.Targets[i].Trusted || c.opts.trusted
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

// resolveArgument tries an argument as the name of a target or a preset, and then as the name of an API resource.
func (c *cluster) resolveArgument(arg string) ([]status.Target, error) {
	preset, isPreset := config.FindPreset(arg)
	matches := c.Named(append(preset.TargetNames(), arg))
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
	resource, err := resolveResource(api, arg, slices.Concat(config.PresetNames(), c.cfg.TargetNames(), c.AddedNames()))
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
	matches = slices.DeleteFunc(slices.Clone(c.Targets), func(t status.Target) bool {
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

	if err := checkDiscoverable(resource, c.Scope); err != nil {
		return nil, err
	}
	return nil, usageErrorf("no preset covers %s; generate a configuration, review it, and pass it with --config:\n  %s",
		resource, c.opts.suggestCommand(c.cmd, "init", resource.String()))
}
