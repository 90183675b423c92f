package advice

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/diagnosis/selection"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/liveness"
	"github.com/unstale/unstale/status/sweep"
)

// planCase has two targets, lock and keys, in each of which the deleted node gone-1 has a stale entry. Both are enforced, and no agents run.
type planCase struct {
	*Plan
	lock, keys *status.TargetReport
	lockIsSlow bool
}

func newPlanCase() *planCase {
	c := &planCase{Plan: &Plan{
		Selection: &selection.Selection{
			Config:  selection.Config{Source: "a.yaml", GracePeriod: time.Minute, MayEnforceLocks: true},
			Targets: []status.Target{{Name: "lock", Lock: true, GracePeriod: time.Hour}, {Name: "keys", FromPreset: true}},
		},
		Planned: &sweep.Plan{},
		Tracker: liveness.NewTracker(nil, nil),
	}}
	c.Adviser = &Adviser{HasNoAgents: true, Target: func(name string) Target {
		return Target{Argument: name, SweptOnlyByName: name == "lock" && c.lockIsSlow}
	}}
	for _, target := range c.Targets {
		finding := verdict.Finding{Key: "gone-1", Class: v1alpha1.Stale, Verdict: verdict.Remove, Entries: 1}
		report := status.TargetReport{Target: target.Name, Resources: []status.ResourceReport{{Findings: []verdict.Finding{finding}}}}
		report.Mode, report.State, report.Stale = status.Enforce, status.OK, 1
		c.Planned.Reports = append(c.Planned.Reports, report)
	}
	c.lock, c.keys = &c.Planned.Reports[0], &c.Planned.Reports[1]
	return c
}

func (c *planCase) skipLock() {
	c.IsSweep, c.lockIsSlow, c.Skipped, c.Planned.Reports = true, true, c.Planned.Reports[:1], c.Planned.Reports[1:]
}

func (c *planCase) addAgents(paused bool) *selection.Release {
	report := &v1alpha1.SweepReport{}
	report.Name, report.Status.Targets = "main", []v1alpha1.TargetStatus{{Name: "other"}}
	report.Status.Paused, report.Status.Nodes = paused, map[string]v1alpha1.AgentStatus{"live-1": {Paused: paused}}
	c.Adviser.HasNoAgents, c.Adviser.Reports = false, []*v1alpha1.SweepReport{report}
	return &selection.Release{Report: report}
}

func TestPlanWarnings(t *testing.T) {
	const (
		conditions = "before a sweep releases the lock of lock"
		release    = "if agents enforce lock, they can release"
		skips      = "a sweep skips lock for gone-1 unless you pass that target, whose grace period is 1h0m0s"
		presets    = "this plan uses the built-in presets"
		paused     = "agents of SweepReport main are paused"
	)
	for name, tc := range map[string]struct {
		change func(*planCase)
		want   []string // the start of each warning
	}{
		"stale lock":                             {func(*planCase) {}, []string{conditions}},
		"live lock":                              {func(c *planCase) { c.addAgents(false); c.lock.Stale, c.lock.Resources = 0, nil }, nil},
		"agents":                                 {func(c *planCase) { c.addAgents(false) }, []string{conditions, release}},
		"holder that running agents do not know": {func(c *planCase) { c.addAgents(false); c.lock.Stale = 0 }, nil},
		"holder that stopped agents may know":    {func(c *planCase) { c.Adviser.HasNoAgents, c.lock.Stale = false, 0 }, []string{release}},
		"holder in the control plane": {func(c *planCase) {
			c.addAgents(false)
			c.Tracker.AddDeletions(&v1alpha1.SweepReportStatus{DeletedNodes: []v1alpha1.DeletedNode{{Name: "gone-1", ControlPlane: true, DeletionTime: metav1.Now()}}})
		}, []string{conditions}},
		"not enforced": {
			func(c *planCase) { c.lock.Mode, c.keys.Mode = status.Report, status.Report },
			[]string{conditions, "with this configuration, agents and sweeps with --yes remove nothing from lock, keys;"},
		},
		"lock that may not be enforced": {
			func(c *planCase) {
				c.lock.Mode, c.keys.Mode, c.Config.MayEnforceLocks = status.Report, status.Report, false
			},
			[]string{conditions, "with this configuration, agents may not release", "with this configuration, agents and sweeps with --yes remove nothing from keys;"},
		},
		"paused configuration and agents": {
			func(c *planCase) { c.addAgents(true); c.keys.Mode, c.Config.Paused = status.Report, true },
			[]string{conditions, release, "a.yaml is paused"},
		},
		"plan of a slow lock": {
			func(c *planCase) { c.lockIsSlow, c.Releases = true, []*selection.Release{c.addAgents(true)} },
			[]string{conditions, release, paused, skips, presets},
		},
		"plan that names a slow lock": {func(c *planCase) { c.lockIsSlow, c.NamesTargets = true, true }, []string{conditions}},
		"sweep that skips an unverified lock": {
			func(c *planCase) { c.lock.Stale = 0; c.skipLock() },
			[]string{"a sweep skips lock for gone-1 unless you pass that target and --node"},
		},
		"everything in a sweep": {func(c *planCase) {
			r := c.addAgents(true)
			r.Adapted, r.Excluded, c.Releases = []string{"copy"}, []string{"own"}, []*selection.Release{r}
			c.NamesTargets, c.Outside, c.Shortened, c.Nodes = true, []string{"far"}, c.Targets[:1], []string{"gone-1", "gone-2"}
			c.Adviser.Warnings, c.Unserved = []string{"outdated"}, map[string]error{"widgets": errors.New("down")}
			c.Planned.OverLimit = []sweep.OverLimit{{Message: "too many"}, {Message: "too many"}}
			c.lock.State = status.Forbidden
			c.skipLock()
		}, []string{
			"the agents have adapted copy", "this sweep covers only the built-in presets", "target far was skipped", "with --node, the sweep of lock waits for 1m0s",
			"outdated", "skipped lock (Forbidden)", skips, "too many", "widgets was not checked: down", release, paused, "found no state of gone-2", presets,
		}},
	} {
		t.Run(name, func(t *testing.T) {
			c := newPlanCase()
			tc.change(c)
			if got := c.Warnings(); !slices.EqualFunc(got, tc.want, strings.HasPrefix) {
				t.Errorf("got %q, want warnings that start with %q", got, tc.want)
			}
		})
	}
}
