package advice

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/diagnosis/selection"
	"github.com/unstale/unstale/internal/phrase"
	"github.com/unstale/unstale/status"
)

// ConfigFlag returns the flag that selects the configuration of a release, or words for it if that flag is unknown or would fail.
func ConfigFlag(r *selection.Release) string {
	if !r.IsRead() {
		return "their configuration with --config"
	}
	return "--config=" + r.Source
}

// configFlagOrError is like ConfigFlag, but also says why the configuration could not be read. It must end a sentence.
func configFlagOrError(r *selection.Release) string {
	if r.Err == nil {
		return ConfigFlag(r)
	}
	return ConfigFlag(r) + ", or fix this error: " + r.Err.Error()
}

// DescribeUnknownTargets returns the warning for Release.Unknown.
func DescribeUnknownTargets(r *selection.Release) string {
	return fmt.Sprintf("the agents have targets that this command does not know (%s); pass %s", phrase.List(r.Unknown, 3), configFlagOrError(r))
}

// DescribeExcludedTargets returns the warning for Release.Excluded.
func DescribeExcludedTargets(r *selection.Release) string {
	return fmt.Sprintf("this sweep covers only the built-in presets; to sweep the agents' own targets (%s), pass %s", phrase.List(r.Excluded, 3), ConfigFlag(r))
}

// UnknownTargets returns a warning for each release with targets that the command does not know. fresh is as Adviser.Reports.
func UnknownTargets(s *selection.Selection, fresh []*v1alpha1.SweepReport) (warnings []string) {
	for _, r := range s.Releases {
		if len(r.Unknown) > 0 && (isRunning(r, fresh) || r.Source != "") { // any other report may be a leftover
			warnings = append(warnings, DescribeUnknownTargets(r))
		}
	}
	return warnings
}

func isRunning(r *selection.Release, fresh []*v1alpha1.SweepReport) bool {
	return slices.ContainsFunc(fresh, func(report *v1alpha1.SweepReport) bool { return report.Name == r.Report.Name })
}

// CheckUnreviewedSweep is for a sweep with --yes and without --config. It fails if that could remove what the agents have been told
// to leave. reportsErr says why the SweepReports could not be read.
func CheckUnreviewedSweep(releases []*selection.Release, fresh []*v1alpha1.SweepReport, reportsErr error) error {
	const unknown = "cannot read the agents' limits, such as reportOnly, which a sweep with --yes must obey; omit --yes to review the plan, pass "
	if reportsErr != nil {
		return fmt.Errorf(unknown+"--config, or fix this error: %w", reportsErr)
	}
	for _, r := range releases {
		isUninstalled := !isRunning(r, fresh) && (r.IsSourceGone || r.Source == "")
		if !isUninstalled && (r.Err != nil || !r.IsRead() && len(r.Unknown) > 0) {
			return errors.New(unknown + configFlagOrError(r))
		}
	}
	if err := checkNotPaused(releases, fresh); err != nil {
		return fmt.Errorf("%w; to sweep anyway, omit --yes and review the plan", err)
	}
	return nil
}

// checkNotPaused fails if any agents are paused, or are about to be.
func checkNotPaused(releases []*selection.Release, fresh []*v1alpha1.SweepReport) error {
	paused := sets.New[string]()
	for _, r := range releases {
		if r.Paused {
			paused.Insert(r.Report.Name)
		}
	}
	for _, report := range fresh {
		if report.Status.IsAnyAgentPaused() {
			paused.Insert(report.Name)
		}
	}
	if paused.Len() == 0 {
		return nil
	}
	return fmt.Errorf("agents of SweepReport %s are paused, so someone may have stopped removals on purpose", strings.Join(sets.List(paused), ", "))
}

// CheckAgentTargets is for a command that has found nothing. It fails if the command may have missed what the agents cover.
func CheckAgentTargets(s *selection.Selection, fresh []*v1alpha1.SweepReport) error {
	if !s.NamesTargets && len(UnknownTargets(s, fresh)) > 0 {
		return errors.New("the result is incomplete, because not all targets of the agents were checked")
	}
	for _, r := range s.Releases {
		// Under the name of a preset's target, the agents can have a copy that covers more.
		if s.CoversEverything() && !r.IsRead() && r.Report.Status.Stale > 0 && isRunning(r, fresh) {
			return fmt.Errorf("the result is incomplete, because the agents of SweepReport %s report stale state; pass %s", r.Report.Name, configFlagOrError(r))
		}
	}
	return nil
}

// CheckInstalled fails if the cluster serves the resource of no target, and a typo could be the cause. state returns the
// state of an element of s.Targets.
func CheckInstalled(s *selection.Selection, state func(i int) status.State) error {
	var own []string
	var source string
	for i, target := range s.Targets {
		if state(i) != status.NotInstalled {
			return nil
		}
		if !target.FromPreset {
			own, source = append(own, target.Resource.GroupResource().String()), s.ConfigOf(target.Name).Source
		}
	}
	if len(own) == 0 || s.CoversInstalled() {
		return nil
	}
	return fmt.Errorf("no target was checked, because the cluster does not serve %s; check the context, and the spelling in %s",
		strings.Join(own, ", "), source)
}
