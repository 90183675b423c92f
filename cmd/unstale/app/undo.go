package app

import (
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/spf13/cobra"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/diagnosis/scan"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/liveness"
	"github.com/unstale/unstale/status/undo"
)

type undoOptions struct {
	targetOptions
	writeOptions
	createObjects bool
}

func newUndoCommand(global *globalOptions) *cobra.Command {
	o := &undoOptions{targetOptions: targetOptions{globalOptions: global}}
	cmd := &cobra.Command{
		Use:   "undo FILE",
		Short: "Restore removed entries and objects",
		Long: `Restore what a sweep or an agent removed. FILE is an undo file, the log of an
agent, or - for standard input.

The input is not trusted. Only the resources and paths of the built-in presets,
or of --config, are written, and only in the cluster and the objects that the
records came from. Existing data is never overwritten, so this command is safe
to repeat. It prints the content of each write, and asks for confirmation.

Objects are created only with --create-objects. Use that flag only if you trust
the machine that wrote the records. Agents do not log the content of the objects
that they delete, so those cannot be restored.

The exit code is 1 if anything could not be restored.`,
		Example: `  unstale undo unstale-undo-20260701T120000Z.jsonl
  kubectl logs -n unstale POD | unstale undo - --node worker-7 --dry-run`,
		Args: cobra.ExactArgs(1),
		RunE: o.run,
	}
	o.addConfigFlag(cmd)
	o.addAllNamespacesFlag(cmd)
	o.writeOptions.addFlags(cmd)
	flags := cmd.Flags()
	flags.BoolVar(&o.createObjects, "create-objects", false, "Allow deleted objects to be created again")
	o.addNodesFlag(cmd, "Restore only the entries and objects of this `node`")
	return cmd
}

func (o *undoOptions) run(cmd *cobra.Command, args []string) error {
	file := args[0]
	if err := o.parseNodes(); err != nil {
		return err
	}
	cfg, err := o.loadConfig()
	if err != nil {
		return err
	}
	records, problems, err := readRecords(cmd, file)
	if err != nil {
		return usageErrorf("read the undo records: %w", err)
	}
	if file == stdioName {
		// Standard input is used up, so read the confirmation from the terminal. If there is none, confirm tells the
		// user to pass --yes.
		o.terminal, _ = os.Open("/dev/tty")
	}

	client, err := o.newClient(cmd)
	if err != nil {
		return err
	}
	records, missing := undo.Select(records, o.scope().Namespace, o.nodes, func(node string) func(string) bool {
		return nodeMatcher(liveness.NewTracker(client, nil), node)
	})
	for _, node := range missing {
		problems = append(problems, fmt.Errorf("%s has no undo record of %s", file, node))
	}
	if len(records) == 0 {
		// Include the malformed lines, which may be the records that the user is looking for.
		noRecords := fmt.Errorf("%s has no matching undo records", file)
		return usageErrorf("%w", errors.Join(noRecords, errors.Join(problems...)))
	}

	clusterUID, err := client.ClusterUID(cmd.Context())
	if err != nil {
		return fmt.Errorf("identify the cluster: %w", err)
	}
	plan := undo.NewPlan(cmd.Context(), client, records, undo.Options{
		ClusterUID:    clusterUID,
		Targets:       restorableTargets(cfg),
		CreateObjects: o.createObjects,
	})
	return o.confirmAndApply(cmd, plan, o.newHeader("Undo", client.Config().Host), problems)
}

// confirmAndApply returns nil if the user declines. Otherwise, it returns an error if a change cannot be restored or the
// input has problems.
func (o *undoOptions) confirmAndApply(cmd *cobra.Command, plan *undo.Plan, header printer.Header, problems []error) error {
	for _, err := range problems {
		header.Warnings = append(header.Warnings, err.Error())
	}
	// The changes are shared with the plan, so the result reflects their states after Apply.
	result := &printer.UndoSummary{Undo: printer.Undo{Header: header, Changes: plan.Changes}}
	for _, change := range plan.Changes {
		if change.State == undo.Pending {
			result.Attempted = append(result.Attempted, change)
		}
	}

	out, format := o.planOutput(cmd)
	if err := errors.Join(cmd.Context().Err(), printer.Print(out, format, &result.Undo)); err != nil {
		return err
	}

	shouldApply := !o.isDryRun() && len(result.Attempted) > 0
	if shouldApply {
		var restored status.Tally
		for _, change := range result.Attempted {
			restored.Add(max(len(change.Entries), 1), change.Path == "")
		}
		question := fmt.Sprintf("Restore %s in context %s?", printer.Describe(restored), header.Context)
		approved, err := o.confirm(cmd, question)
		if err != nil || !approved {
			return err
		}
		plan.Apply(cmd.Context())
	}

	// Outside a dry run, the plan above was text. Print the requested JSON or YAML now, even if nothing was applied.
	needsStructuredResult := !o.isDryRun() && o.output.IsStructured()
	if shouldApply || needsStructuredResult {
		if err := printer.Print(cmd.OutOrStdout(), o.output, result); err != nil {
			return err
		}
	}
	if failed := plan.Count(undo.Failed) + len(problems); failed > 0 {
		return fmt.Errorf("%s cannot be undone", printer.Count(failed, "removal"))
	}
	return nil
}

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

// restorableTargets returns the targets that undo may write to. It excludes those that their preset only reports, because
// they never remove anything. It keeps a target that the user has made report-only, perhaps after an incident.
func restorableTargets(cfg *config.Config) []status.Target {
	builtin := reportOnlyTargets()
	return slices.DeleteFunc(cfg.StatusTargets(), func(t status.Target) bool {
		return t.ReportOnly && slices.ContainsFunc(builtin, func(r scan.ReportOnly) bool { return r.Name == t.Name })
	})
}
