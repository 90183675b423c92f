package app

import (
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/spf13/cobra"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/undo"
)

type undoOptions struct {
	targetOptions
	writeOptions
	createObjects bool
	node          string
	resource      string
}

func newUndoCommand(global *globalOptions) *cobra.Command {
	o := &undoOptions{targetOptions: targetOptions{globalOptions: global}}
	cmd := &cobra.Command{
		Use:   "undo FILE",
		Short: "Restore removed entries and objects",
		Long: `Restore what a sweep or an agent removed. FILE is an undo file, an agent's log, or - for standard input.

The input is not trusted. Only the resources and paths of the built-in presets, or of --config, are written, and only
in the cluster and the objects that the records came from. Existing data is never overwritten, so this command is safe
to repeat. It prints the content of each write, and asks for confirmation.

Objects are created only with --create-objects. Logs do not include the content of deleted objects, so those that an
agent deleted cannot be restored.

The exit code is 1 if anything could not be restored.`,
		Example: `  unstale undo unstale-undo-20260701T120000Z.jsonl
  kubectl logs -n unstale POD | unstale undo - --node worker-7 --dry-run`,
		Args: cobra.ExactArgs(1),
		RunE: o.run,
	}
	o.addConfigFlag(cmd)
	o.addNamespaceFlag(cmd)
	o.writeOptions.addFlags(cmd)
	flags := cmd.Flags()
	flags.BoolVar(&o.createObjects, "create-objects", false, "Allow deleted objects to be created again")
	flags.StringVar(&o.node, "node", "", "Restore only the entries and objects of this node")
	flags.StringVar(&o.resource, "resource", "", "Restore only the records of this resource, such as gpupools.acme.io")
	registerCompletion(cmd, "node", o.completeNodes)
	return cmd
}

func (o *undoOptions) run(cmd *cobra.Command, args []string) error {
	cfg, err := o.loadConfig()
	if err != nil {
		return err
	}
	records, malformed, err := readRecords(cmd, args[0])
	if err != nil {
		return usageErrorf("read the undo records: %w", err)
	}
	if args[0] == stdioName {
		o.terminal, _ = os.Open("/dev/tty") // if this fails, confirm tells the user to pass --yes
	}
	client, err := o.newClient(cmd)
	if err != nil {
		return err
	}
	if records, err = o.filterRecords(cmd, client, records); err != nil {
		return err
	}
	if len(records) == 0 {
		return usageErrorf("%w", errors.Join(append([]error{fmt.Errorf("%s has no matching undo records", args[0])}, malformed...)...))
	}
	ctx := cmd.Context()
	clusterUID, err := client.ClusterUID(ctx)
	if err != nil {
		return fmt.Errorf("identify the cluster: %w", err)
	}

	plan := undo.NewPlan(ctx, client, records, undo.Options{ClusterUID: clusterUID, Targets: restorableTargets(cfg), CreateObjects: o.createObjects})
	result := &printer.UndoSummary{Undo: printer.Undo{Header: o.newHeader("Undo", client.Config().Host), Changes: plan.Changes}}
	for _, err := range malformed {
		result.Warnings = append(result.Warnings, err.Error())
	}
	out, format := o.planOutput(cmd, false)
	if err := errors.Join(ctx.Err(), printer.Print(out, format, &result.Undo)); err != nil {
		return err
	}
	result.Attempted = slices.DeleteFunc(slices.Clone(plan.Changes), func(c *undo.Change) bool { return c.State != undo.Pending })
	if len(result.Attempted) > 0 && !o.isDryRun() {
		question := fmt.Sprintf("Restore %s in context %s?", printer.Count(len(result.Attempted), "item"), document.Printable(result.Context))
		if approved, err := o.confirm(cmd, question); !approved {
			return err
		}
		plan.Apply(ctx)
	}
	if !o.isDryRun() && (len(result.Attempted) > 0 || o.output.IsStructured()) {
		if err := printer.Print(cmd.OutOrStdout(), o.output, result); err != nil {
			return err
		}
	}
	if failed := plan.Count(undo.Failed) + len(malformed); failed > 0 {
		return fmt.Errorf("%s cannot be restored", printer.Count(failed, "item"))
	}
	return nil
}

// readRecords reads the undo records in a file, or in standard input if name is "-". See undo.Read for the results.
func readRecords(cmd *cobra.Command, name string) (records []status.UndoRecord, malformed []error, err error) {
	if name == stdioName {
		return undo.Read(cmd.InOrStdin())
	}
	file, err := os.Open(name)
	if err != nil {
		return nil, nil, err
	}
	defer file.Close()
	return undo.Read(file)
}

// filterRecords applies --node, --resource and --namespace.
func (o *undoOptions) filterRecords(cmd *cobra.Command, client *kube.Client, records []status.UndoRecord) ([]status.UndoRecord, error) {
	var resource kube.APIResource
	if o.resource != "" {
		api, err := lazyDiscovery(cmd.Context(), client)()
		if err != nil {
			return nil, err
		}
		if resource, err = api.resolve(o.resource, nil); err != nil {
			return nil, err
		}
	}
	node := trimNodePrefix(o.node)
	namespace := o.scope().Namespace
	return slices.DeleteFunc(records, func(r status.UndoRecord) bool {
		otherNode := node != "" && r.Node != node
		otherNamespace := namespace != "" && r.Object.Namespace != namespace
		otherResource := o.resource != "" && r.Object.Ref().Resource.GroupResource() != resource.GroupResource()
		return otherNode || otherNamespace || otherResource
	}), nil
}

// restorableTargets returns the targets that may have removed something. It excludes targets that a preset defines as
// report-only. It includes targets that the user has set to Report, because that is the first step after an incident.
func restorableTargets(cfg *config.Config) []status.Target {
	return slices.DeleteFunc(cfg.StatusTargets(), func(t status.Target) bool {
		preset, _ := presetForTarget(t.Name)
		isReportOnlyEntry := func(e config.EntryTarget) bool { return e.Name == t.Name && e.Mode == status.Report }
		isReportOnlyObject := func(o config.ObjectTarget) bool { return o.Name == t.Name && o.Mode == status.Report }
		reportOnlyInPreset := slices.ContainsFunc(preset.Entries, isReportOnlyEntry) || slices.ContainsFunc(preset.Objects, isReportOnlyObject)
		return t.Mode == status.Report && reportOnlyInPreset
	})
}
