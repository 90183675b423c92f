package app

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime/debug"
	"slices"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/diagnosis/advice"
	"github.com/unstale/unstale/diagnosis/selection"
	"github.com/unstale/unstale/internal/duration"
	"github.com/unstale/unstale/internal/phrase"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/liveness"
	"github.com/unstale/unstale/status/undo"
)

// historyMemoryLimit leaves room for the largest selection from a history, and keeps the process under 1 GB.
const historyMemoryLimit = 700 << 20

type undoOptions struct {
	targetOptions
	writeOptions
	createObjects bool
	since         time.Duration
}

func newUndoCommand(global *globalOptions) *cobra.Command {
	o := &undoOptions{targetOptions: targetOptions{globalOptions: global}}
	cmd := &cobra.Command{
		Use:   "undo (--since DURATION | FILE)",
		Short: "Restore removed entries and objects",
		Long: `Restore what agents or a sweep removed. With --since, read the agents' history,
which "kubectl get removals" lists. Otherwise, FILE is the undo file of a sweep,
the log of one or more agents, or - for standard input.

The input is not trusted. Only the resources and paths of the built-in presets
and the agents' targets, or else of --config, are written, and only in the
cluster and the objects that the records came from. Existing data is never
overwritten, so this command is safe to repeat. It prints the content of each
write, and asks for confirmation. Restored entries go back to their field
managers, which takes the verb patch on the main resource, even for entries in
its status.

Deleted objects are created only with --create-objects. Root on any node can
forge one in the history, so --since creates them only after it has shown each
manifest and asked. With --yes, or for more than ten objects, it writes them to
an undo file instead, which you can review and then restore.

The exit code is 1 if anything could not be restored.`,
		Example: `  unstale undo --since 12h --node worker-7
  unstale undo unstale-undo-20260701T120000Z.jsonl`,
		Args: cobra.MaximumNArgs(1),
		RunE: o.run,
	}
	o.addConfigFlag(cmd)
	o.addAllNamespacesFlag(cmd)
	o.writeOptions.addFlags(cmd)
	flags := cmd.Flags()
	flags.Func("since", "Restore what the agents removed within this `duration`, such as 30m, 12h or 2d", o.parseSince)
	flags.BoolVar(&o.createObjects, "create-objects", false, "Allow deleted objects to be created again")
	o.addNodesFlag(cmd, "Restore only the entries and objects of this `node`")
	return cmd
}

func (o *undoOptions) parseSince(text string) (err error) {
	o.since, err = duration.Parse(text)
	return err
}

func (o *undoOptions) run(cmd *cobra.Command, args []string) error {
	hasFile := len(args) > 0
	if hasFile == cmd.Flags().Changed("since") || (!hasFile && o.since <= 0) {
		return usageErrorf("pass either --since with a positive duration, to restore what agents removed, or the undo file of a sweep")
	}
	if err := o.parseNodes(); err != nil {
		return err
	}
	cfg, err := o.loadConfig(cmd)
	if err != nil {
		return err
	}

	filter := &recordFilter{namespace: o.scope().Namespace}
	for _, node := range o.nodes {
		filter.nodes = append(filter.nodes, selection.NodeMatcher(liveness.NewTracker(nil, nil), node)) // an empty Tracker sends no request
	}
	var input *undoInput
	if hasFile {
		if input, err = o.readFile(cmd, args[0], filter.selects); err != nil {
			return err
		}
	}
	client, err := o.apiClient(cmd)
	if err != nil {
		return err
	}
	reports, reportsErr := client.FindReports(cmd.Context(), "") // undo works without them
	selected := selection.Selection{Config: describeConfig(cfg, o.configFile)}
	if o.configFile == "" {
		selected.Releases = o.readReleases(cmd, reports...)
	}
	if !hasFile {
		debug.SetMemoryLimit(min(debug.SetMemoryLimit(-1), historyMemoryLimit)) // or the heap grows to twice what is in use
		history, warnings := advice.ChooseHistory(cfg.Report.Name, selected.Releases)
		if input, err = o.readHistory(cmd.Context(), client, history, reports, filter); err != nil {
			return err
		}
		if o.configFile != "" {
			warnings = o.findTargetsOutsideConfig(cmd, cfg, reports)
		}
		input.warnings = append(warnings, input.warnings...)
	}

	input.warnings = append(filter.describeLeftOut(), input.warnings...)
	if len(input.records) == 0 {
		// Include the malformed input, which may be the records that the user is looking for.
		err := usageErrorf("%s has no matching undo records", input.name)
		for _, warning := range slices.Concat(input.problems.Messages(), input.warnings) {
			err = usageErrorf("%w\n%s", err, warning)
		}
		return err
	}
	var missingNodes []string
	for i, matches := range filter.nodes {
		if !slices.ContainsFunc(input.records, func(r status.UndoRecord) bool { return matches(r.Node) }) {
			missingNodes = append(missingNodes, o.nodes[i])
		}
	}
	var missingErr error
	if len(missingNodes) > 0 {
		missingErr = fmt.Errorf("%s has no undo record of %s", input.name, phrase.List(missingNodes, 10))
		input.warnings = append(input.warnings, missingErr.Error())
	}

	clusterUID, err := client.ClusterUID(cmd.Context())
	if err != nil {
		return fmt.Errorf("identify the cluster: %w", err)
	}
	targets, sources := selected.Restorable(config.PresetOnlyReports)
	nodes := liveness.NewTracker(client, nil)
	loadNodes := sync.OnceFunc(func() { nodes.Load(cmd.Context()) }) // if this fails, no Node counts as live, which errs toward the warning
	isLive := func(node string) bool {
		loadNodes()
		return nodes.Lookup(node).Node != ""
	}
	input.records = slices.DeleteFunc(input.records, func(r status.UndoRecord) bool {
		isLeftOut := !hasFile && advice.IsLock(targets, &r) && isLive(r.Node)
		if isLeftOut {
			input.warnings = append(input.warnings, "left out the lock of "+r.Node+", because that Node is back, and might never release it")
		}
		return isLeftOut
	})
	plan := undo.NewPlan(cmd.Context(), client, input.records, undo.Options{
		ClusterUID:         clusterUID,
		Targets:            targets,
		CreateObjects:      o.createObjects || !hasFile, // reviewObjects decides about those of the history
		UnconfirmedObjects: input.unconfirmedObjects,
	})
	review := printer.Undo{Header: o.newHeader("Undo", client.Config().Host)}
	review.AgentConfigurations = sources
	review.Warnings = slices.Concat(input.problems.Messages(), input.warnings, advice.WarnOfAgents(plan, reports, reportsErr, client.Now(), isLive))
	if !hasFile {
		o.reviewObjects(cmd, plan, &review)
		plan.LimitOutput()
	}
	review.Changes, review.Skipped = plan.Changes(), plan.Skipped
	return o.confirmAndApply(cmd, plan, &review, input.problems.Count, missingErr)
}

// recordFilter applies --node and --namespace to undo records, and counts those that it leaves out.
type recordFilter struct {
	nodes     []func(name string) bool // one for each --node
	namespace string

	ofOtherNodes, outsideNamespace int
}

func (f *recordFilter) selects(record *status.UndoRecord) bool {
	switch {
	case len(f.nodes) > 0 && !slices.ContainsFunc(f.nodes, func(matches func(string) bool) bool { return matches(record.Node) }):
		f.ofOtherNodes++
	case f.namespace != "" && record.Object.Namespace != f.namespace:
		f.outsideNamespace++
	default:
		return true
	}
	return false
}

func (f *recordFilter) describeLeftOut() (warnings []string) {
	if f.outsideNamespace > 0 {
		warnings = append(warnings, fmt.Sprintf("left out %s outside the namespace %s; to include all namespaces, pass -A",
			phrase.Count(f.outsideNamespace, "record"), f.namespace))
	}
	if f.ofOtherNodes > 0 {
		warnings = append(warnings, fmt.Sprintf("left out %s of other nodes, because of --node", phrase.Count(f.ofOtherNodes, "record")))
	}
	return warnings
}

type undoInput struct {
	name     string
	records  []status.UndoRecord
	problems undo.Problems
	warnings []string // unlike problems, these do not affect the exit code

	unconfirmedObjects sets.Set[types.UID]
}

func (o *undoOptions) readFile(cmd *cobra.Command, name string, selects func(*status.UndoRecord) bool) (*undoInput, error) {
	in := cmd.InOrStdin()
	if name == stdioName {
		// Standard input gets used up, so read the confirmation from the terminal. If there is none, confirm tells the
		// user to pass --yes.
		o.terminal, _ = os.Open("/dev/tty")
		name = stdinDescription
	} else {
		file, err := os.Open(name)
		if err != nil {
			return nil, usageErrorf("read the undo records: %w", err)
		}
		defer file.Close()
		in = file
	}
	file, err := undo.Read(in)
	if err != nil {
		return nil, usageErrorf("read the undo records in %s: %w", name, err)
	}
	if file.IsEmpty {
		return nil, usageErrorf("%s is empty; pass the undo file of a sweep, or the log of agents as kubectl prints it", name)
	}

	input := &undoInput{name: name, problems: file.Problems}
	if file.ForeignLines > 0 {
		input.warnings = append(input.warnings, fmt.Sprintf("ignored %s that no agent has logged, beginning with line %d",
			phrase.Count(file.ForeignLines, "line"), file.FirstForeignLine))
	}
	if len(file.Records) == 0 && file.Problems.Count == 0 {
		input.warnings = append(input.warnings,
			"this log has no removals; with a selector, kubectl logs needs --tail=-1, and after a crash --previous; to read the history, pass --since instead")
	}
	input.records = slices.DeleteFunc(file.Records, func(r status.UndoRecord) bool { return !selects(&r) })
	if slices.ContainsFunc(input.records, isObjectWithoutContent) {
		input.warnings = append(input.warnings,
			"a log does not have the content of deleted objects; to restore those, pass --since and --create-objects instead")
	}
	return input, nil
}

func (o *undoOptions) readHistory(
	ctx context.Context, client *kube.Client, report string, reports []*v1alpha1.SweepReport, filter *recordFilter,
) (*undoInput, error) {
	if report == "" {
		return nil, usageErrorf("%s has an empty report.name, so its agents keep no history", o.configFile)
	}
	// The agents date their records as they do their heartbeat. Without one, the earlier clock hides no removal.
	var heartbeat time.Time
	if i := slices.IndexFunc(reports, func(r *v1alpha1.SweepReport) bool { return r.Name == report }); i >= 0 {
		heartbeat = reports[i].Status.LastHeartbeatTime.Time
	}
	since := client.Now().Nearest(heartbeat).Add(-o.since)
	history, err := undo.ReadHistory(ctx, client, report, since, filter.selects)
	if err != nil {
		return nil, fmt.Errorf("read the history: %w", err)
	}

	input := &undoInput{
		name:     fmt.Sprintf("the history of SweepReport %s since %s", report, since.UTC().Format(time.RFC3339)),
		records:  history.Records,
		problems: history.Problems,

		unconfirmedObjects: history.UnconfirmedObjects,
	}
	if !history.PrunedBefore.IsZero() {
		start := history.PrunedBefore.UTC().Format(time.RFC3339)
		input.warnings = append(input.warnings, "the history is full, and begins only at "+start+"; earlier removals may be missing from it")
	}
	if slices.ContainsFunc(input.records, isObjectWithoutContent) {
		input.warnings = append(input.warnings, "the history has no backup of Secrets, and deletes the oldest backups to make room for newer ones")
	}
	if history.Unconfirmed > 0 {
		input.warnings = append(input.warnings, fmt.Sprintf(`left out %s to delete an object or change a Node; "kubectl get removals" lists those as Unconfirmed`,
			phrase.Count(history.Unconfirmed, "attempt")))
	}

	if len(input.records) > 0 || filter.outsideNamespace == 0 {
		input.warnings = append(input.warnings,
			"if an agent has crashed, the last entries that it removed are only in its log; see docs/tasks/undo-removals.md#restore-from-a-log")
	}

	// If there is nothing to restore, and --namespace does not explain that, say where else the removal may be recorded.
	if filter.outsideNamespace > 0 || slices.ContainsFunc(input.records, undo.IsRestorable) {
		return input, nil
	}
	if len(input.records) == 0 && o.configFile == "" && len(reports) == 0 {
		input.warnings = append(input.warnings, "if the agents had another report.name, pass their configuration with --config")
	}
	if history.HasEarlier {
		input.warnings = append(input.warnings, "the history also has earlier records; to include them, pass a longer --since")
	}
	input.warnings = append(input.warnings, "the history does not have the removals of a sweep; to restore those, pass its undo file instead of --since")
	return input, nil
}

// confirmAndApply returns nil if the user declines. Otherwise, it returns an error if a change cannot be restored or the
// input has problems, or else missingErr.
func (o *undoOptions) confirmAndApply(cmd *cobra.Command, plan *undo.Plan, review *printer.Undo, problems int, missingErr error) error {
	// The changes are shared with the plan, so the result reflects their states after Apply.
	result := &printer.UndoSummary{Undo: *review, Attempted: undo.InState(plan.Changes(), undo.Pending)}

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
		question := fmt.Sprintf("Restore %s in context %s?", printer.Describe(restored), review.Context)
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
	if failed := len(undo.InState(plan.Changes(), undo.Failed)) + plan.Skipped + problems; failed > 0 {
		return fmt.Errorf("%s cannot be undone", phrase.Count(failed, "removal"))
	}
	if review.Withheld > 0 {
		return fmt.Errorf("left out %s", phrase.Count(review.Withheld, "deleted object"))
	}
	return missingErr
}
