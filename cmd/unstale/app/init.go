package app

import (
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/diagnosis/scan"
	"github.com/unstale/unstale/status/kube"
)

func newInitCommand(global *globalOptions) *cobra.Command {
	o := &targetOptions{globalOptions: global}
	var output printer.Format
	cmd := &cobra.Command{
		Use:   "init RESOURCE...",
		Short: "Generate a configuration for resources without a preset",
		Long: `Search custom resources for node names, and print one configuration for the
locations that have them. Its comments list the fields that got no target, and
the names without a Node. Those names are only possibly stale: they could be the
nodes of another cluster, or history that is kept on purpose. The targets are
therefore never trusted.

If an owner has one object on each node, the target ignores that owner, and
selects the objects by the labels that they share.

Objects with a providerID, such as Karpenter's NodeClaims, get no target,
because deleting one terminates its machine. There is also no target for a kind
that is found to own claims or volumes, or for what a preset only reports.

If any object of a custom resource contains "pvc-" and a UUID, the usual name of
a volume, no generated target deletes objects of that kind, because a storage
driver can erase data when its object is deleted.

For configmaps, only labels are searched. Each target is limited to one label in
one namespace, because all products share that resource.

--namespace and --selector limit the search, but not the generated targets. This
command changes nothing.`,
		Example: `  unstale init gpupools.acme.io gpunodes.acme.io >unstale.yaml
  unstale sweep --config unstale.yaml --node worker-7`,
		Args:              cobra.MinimumNArgs(1),
		ValidArgsFunction: completeNames(o.customResourceNames),
		RunE:              func(cmd *cobra.Command, args []string) error { return runInit(cmd, args, o, output) },
	}
	o.addScopeFlags(cmd)
	addManifestOutputFlag(cmd, &output)
	return cmd
}

func runInit(cmd *cobra.Command, resourceNames []string, o *targetOptions, output printer.Format) error {
	client, err := o.apiClient(cmd)
	if err != nil {
		return err
	}
	api, err := discoverAPI(cmd.Context(), client)
	if err != nil {
		return err
	}
	var resources []kube.APIResource
	for _, name := range resourceNames {
		resource, err := resolveResource(api, name, nil)
		if err != nil {
			return err
		}
		if err := checkDiscoverable(resource, o.scope()); err != nil {
			return err
		}
		if !slices.ContainsFunc(resources, func(r kube.APIResource) bool { return r.String() == resource.String() }) {
			resources = append(resources, resource)
		}
	}

	var results []scan.FindResult
	for _, resource := range resources {
		found, err := scan.Find(cmd.Context(), client, resource, o.scope(), reportOnlyTargets())
		if err != nil {
			return err
		}
		if !slices.ContainsFunc(found.Locations, func(l scan.Location) bool { return l.Unsupported(resource) == "" }) {
			// Even the examples in an empty configuration would lead to the removal that the preset avoids.
			if reported := scan.ReportOnlyFor(reportOnlyTargets(), resource); len(reported) > 0 {
				return usageErrorf("unstale generates no target for %s. The preset %s covers it, and has a manual step for what it only reports: %s",
					resource, reported[0].Preset, scan.FillManualStep(reported[0].ManualStep, "NODE", "NAME"))
			}
			fmt.Fprintf(cmd.ErrOrStderr(), "Warning: no target was generated for %s. The comments in the YAML output say why.\n", resource)
		} else if found.IsPartlyCovered() {
			fmt.Fprintf(cmd.ErrOrStderr(), "Warning: the targets leave out some node names in %s. The comments in the YAML output say which.\n", resource)
		}
		results = append(results, found)
	}
	return printer.Manifests(cmd.OutOrStdout(), output, printer.GeneratedConfig(results, o.scope()))
}

func checkDiscoverable(resource kube.APIResource, scope scan.Scope) error {
	switch {
	case scan.IsOffLimits(resource):
		return usageErrorf("unstale generates no targets for %s, because removing them is not safe", resource)
	case !scope.Includes(resource):
		return usageErrorf("%s is cluster-scoped; omit --namespace", resource)
	}
	return nil
}
