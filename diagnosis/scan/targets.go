package scan

import (
	"context"
	"errors"
	"slices"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/sweep"
)

// evaluateTargets loads the Nodes, and returns the items of all targets. The only live ones among them are locks, and those that
// may belong to Options.Node.
func (s *search) evaluateTargets(ctx context.Context) (items []Item, err error) {
	if s.nodes, err = ReadNodes(ctx, s.Tracker); err != nil {
		return nil, err
	}

	s.result.Targets = make([]Target, len(s.Targets))
	itemsByTarget := make([][]Item, len(s.Targets))
	var group errgroup.Group
	group.SetLimit(concurrency / 4) // a target holds all of its items in memory
	for i, target := range s.Targets {
		group.Go(func() (err error) {
			itemsByTarget[i], err = s.evaluateTarget(ctx, target, &s.result.Targets[i])
			return err
		})
	}
	if err := group.Wait(); err != nil {
		return nil, err
	}

	items = slices.Concat(itemsByTarget...)
	if !slices.ContainsFunc(items, func(item Item) bool { return item.Class != v1alpha1.Live }) {
		return items, nil
	}
	// Only a list that follows the targets shows that a name does not belong to a node that has just joined.
	if s.nodes, err = ReadNodes(ctx, s.Tracker); err != nil {
		return nil, err
	}
	for i := range items {
		item := &items[i]
		if o := s.Tracker.Lookup(item.Key); o.Exists() && item.Class != v1alpha1.Live {
			item.Class = v1alpha1.Live
			item.Verdict, item.Reason, item.Message = verdict.Keep, verdict.NodeExists, "the Node exists"
		}
	}
	return items, nil
}

// evaluateTarget fails only if the target is invalid. A failed read is recorded in summary, and as not checked.
func (s *search) evaluateTarget(ctx context.Context, target status.Target, summary *Target) ([]Item, error) {
	isAlias, existing := s.Tracker.Matcher(s.Node), s.Tracker.Lookup(s.Node).Node
	returnsLive := func(name string) bool {
		return target.Lock || (s.Node != "" && (isAlias(name) || (existing != "" && s.Tracker.Lookup(name).Node == existing)))
	}
	// Discovery must learn which objects have been evaluated, and which names that it would not recognize as a Node's.
	omitLive := func(name string) bool {
		return target.Objects == nil && !returnsLive(name) && s.Tracker.Lookup(name).Node != ""
	}
	reconciler, err := sweep.NewReconciler(s.client, s.Tracker, target, sweep.Options{AllFindings: true, OmitLive: omitLive})
	if err != nil {
		return nil, err
	}
	report := reconciler.Inspect(ctx)
	*summary = Target{Name: target.Name, Mode: report.Mode, State: report.State, Message: report.Message}
	if s.Node == "" && !target.Lock {
		summary.Live = report.Live
	}
	resource := report.Resource.String()
	switch report.State {
	case status.NotInstalled:
	case status.OK:
		s.recordRead(resource, nil)
	case status.Forbidden:
		s.recordRead(resource, errors.New(ReasonForbidden))
	default:
		s.recordRead(resource, errors.New(report.Message))
	}

	kind := resource
	if i := slices.IndexFunc(s.Resources, func(r kube.APIResource) bool { return r.GroupResource() == report.Resource }); i >= 0 {
		kind = s.Resources[i].Kind
	}
	var items []Item
	for _, r := range report.Resources {
		for _, finding := range r.Findings {
			if finding.Class == v1alpha1.Live && !returnsLive(finding.Key) {
				continue
			}
			items = append(items, Item{
				Target: target.Name,
				Object: Object{
					Resource:    resource,
					Kind:        kind,
					Namespace:   r.Namespace,
					Name:        r.Name,
					Terminating: r.Terminating || finding.Reason == verdict.DeletionInProgress,
				},
				Finding: finding,
				IsLock:  target.Lock,
				Kept:    r.Kept,
			})
		}
	}

	evaluation := newEvaluation(target, &report, s.nodes)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.evaluated[resource] = append(s.evaluated[resource], evaluation)
	s.result.Live += summary.Live
	return items, nil
}

// namesNodesExactly reports whether the keys of a target are the names of Nodes, and not their hostname labels.
func namesNodesExactly(target *status.Target) bool {
	return target.Trusted && (target.Objects == nil || !slices.Contains(target.Objects.NodeName.Path(), corev1.LabelHostname))
}

// evaluateWithNodeFlag finds out what a sweep with --node would do with the unverified items whose key is the exact name
// of a deleted Node, or Options.Node. It reads their targets again, because something else may keep them.
func (s *search) evaluateWithNodeFlag(ctx context.Context, items []Item, deletedNodes sets.Set[string]) error {
	type id struct{ namespace, name, path, key string }
	for _, target := range s.Targets {
		unverified, names := map[id]*Item{}, sets.New[string]()
		for i, item := range items {
			mayBePassed := deletedNodes.Has(item.Key) || item.Key == s.Node
			if item.Target == target.Name && item.Reason == verdict.UnknownName && mayBePassed {
				unverified[id{item.Namespace, item.Name, item.Path, item.Key}] = &items[i]
				names.Insert(item.Key)
			}
		}
		if len(names) == 0 {
			continue
		}
		target.Nodes = sets.List(names)
		reconciler, err := sweep.NewReconciler(s.client, s.Tracker, target, sweep.Options{AllFindings: true})
		if err != nil {
			return err
		}
		report := reconciler.Inspect(ctx)
		if report.State.Failed() {
			s.recordRead(report.Resource.String(), errors.New(report.Message))
		}
		for _, r := range report.Resources {
			for _, f := range r.Findings {
				switch item := unverified[id{r.Namespace, r.Name, f.Path, f.Key}]; {
				case item == nil:
				case deletedNodes.Has(f.Key) && f.Class != v1alpha1.Unverified:
					item.Finding, item.NeedsNodeFlag = f, true
					item.Terminating = item.Terminating || f.Reason == verdict.DeletionInProgress
				default:
					item.IfNode = f.Verdict.Because(f.Reason, f.Message)
				}
			}
		}
	}
	return nil
}
