package app

import (
	"errors"
	"fmt"
	"slices"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/diagnosis/scan"
	"github.com/unstale/unstale/diagnosis/selection"
	"github.com/unstale/unstale/internal/phrase"
	"github.com/unstale/unstale/status"
)

// configOf returns the configuration that a target comes from, and the value of --config for it. That is empty for the presets.
func (c *cluster) configOf(target string) (cfg *config.Config, source string) {
	if added, ok := c.agentTargets[target]; ok {
		return added.agents.cfg, added.agents.source
	}
	return c.cfg, c.opts.configFile
}

// configFlagFor returns the flag that a sweep needs for a target, unless the flags of this command are enough.
func (c *cluster) configFlagFor(target string) string {
	if added, ok := c.agentTargets[target]; ok {
		return added.agents.flag()
	}
	return ""
}

// agentConfigSources returns the configurations from which this command has taken targets without being told to.
func (c *cluster) agentConfigSources() (sources []string) {
	for _, target := range c.targets {
		if added, ok := c.agentTargets[target.Name]; ok && !slices.Contains(sources, added.agents.source) {
			sources = append(sources, added.agents.source)
		}
	}
	return sources
}

// limitSweep applies limitToPresets, and says how to sweep the rest. It fails if the arguments name only the rest.
func (c *cluster) limitSweep(targets []status.Target, namesTargets bool) ([]status.Target, error) {
	limited := limitToPresets(targets, c.agentTargets)
	for _, agents := range c.agentConfigs {
		var copies, others []string
		for _, target := range targets {
			switch {
			case c.agentTargets[target.Name].agents != agents:
			case len(limitToPresets([]status.Target{target}, c.agentTargets)) > 0:
				copies = append(copies, target.Name)
			default:
				others = append(others, target.Name)
			}
		}
		if len(copies) > 0 {
			c.addWarning(fmt.Errorf("the agents have adapted %s, so this sweep removes only what both they and the preset would; "+
				"to use their version alone, pass %s", phrase.List(copies, 3), agents.flag()))
		}
		if len(others) > 0 {
			err := fmt.Errorf("this sweep covers only the built-in presets; to sweep the agents' own targets (%s), pass %s", phrase.List(others, 3), agents.flag())
			if namesTargets && len(limited) == 0 {
				return nil, usageErrorf("%w", err)
			}
			c.addWarning(err)
		}
	}
	c.agentTargets = nil // what remains is part of the presets
	return limited, nil
}

// describeStateInAgentTargets returns a problem for each of the agents' own targets that has state of the nodes in --node. A sweep of
// those nodes has then not finished their cleanup, unless the user has chosen its targets.
func (c *cluster) describeStateInAgentTargets() (problems []string) {
	if c.namesTargets {
		return nil
	}
	for _, agents := range c.agentConfigs {
		api, _ := c.discover() // selectTargets has cached the result
		targets, _ := restrictToScope(agents.ownTargets(), c.opts.scope(), api)
		for i := range targets {
			targets[i].Nodes = c.opts.nodes
		}
		plan, err := c.buildPlan(c.cmd.Context(), slices.DeleteFunc(targets, func(t status.Target) bool { return t.ReportOnly }), planOptions{})
		if err != nil {
			return append(problems, err.Error())
		}
		for _, report := range plan.Reports {
			if problem := describeRemaining(&report, c.opts.nodes); problem != "" {
				problems = append(problems, problem+" (pass "+agents.flag()+")")
			}
		}
	}
	return problems
}

// unknownTargets returns a warning for each release whose agents have targets that this command does not know. It returns none if
// the arguments have selected the targets.
func (c *cluster) unknownTargets() (warnings []string) {
	if c.namesTargets {
		return nil
	}
	if c.opts.configFile != "" {
		return c.opts.findTargetsOutsideConfig(c.cmd, c.cfg, c.freshReports())
	}
	for _, agents := range c.agentConfigs {
		names := c.omittedTargets[agents]
		if agents.cfg == nil {
			names = targetsOutsidePresets(agents.report)
		}
		if len(names) > 0 && (c.areRunning(agents) || agents.source != "") { // any other report may be a leftover
			warnings = append(warnings, agents.describeUnknownTargets(names))
		}
	}
	return warnings
}

func (c *cluster) areRunning(agents *agentConfig) bool {
	return slices.ContainsFunc(c.freshReports(), func(r *v1alpha1.SweepReport) bool { return r.Name == agents.report.Name })
}

// checkAgentTargets fails if a command without --config has found nothing, but may have missed what the agents cover.
func (c *cluster) checkAgentTargets() error {
	if c.opts.configFile != "" {
		return nil
	}
	if len(c.unknownTargets()) > 0 {
		return errors.New("the result is incomplete, because not all targets of the agents were checked")
	}
	coversEverything := !c.namesTargets && len(c.opts.nodes) == 0 && c.opts.scope() == (scan.Scope{})
	for _, agents := range c.agentConfigs {
		// Under the name of a preset's target, the agents can have a copy that covers more.
		if coversEverything && agents.cfg == nil && agents.report.Status.Stale > 0 && c.areRunning(agents) {
			return fmt.Errorf("the result is incomplete, because the agents of SweepReport %s report stale state; pass %s",
				agents.report.Name, agents.flagOrError())
		}
	}
	return nil
}

// warnAboutBuiltinPresets warns if a plan without --config removes state that the agents may leave out on purpose. Call it after the
// other warnings have been added, so that this one is the closest to a sweep's question.
func (c *cluster) warnAboutBuiltinPresets(planned []status.TargetReport) {
	for _, agents := range c.agentConfigs {
		exceedsAgents := func(t status.TargetReport) bool {
			target := c.target(t.Target)
			if !target.FromPreset || t.Mode != status.Enforce || t.Count(verdict.Remove) == 0 {
				return false
			}
			return agents.cfg == nil || !slices.ContainsFunc(agents.cfg.StatusTargets(), func(theirs status.Target) bool { return selection.Covers(&theirs, target) })
		}
		// Even an outdated report shows that someone has chosen targets.
		if len(agents.report.Status.Targets) > 0 && slices.ContainsFunc(planned, exceedsAgents) {
			c.addWarning(fmt.Errorf("this plan uses the built-in presets, so it may include state that the agents of SweepReport %s leave out on purpose; "+
				"to exclude that state, pass %s", agents.report.Name, agents.flagOrError()))
		}
	}
}
