package scan

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/liveness"
	"github.com/unstale/unstale/status/sweep"
	"github.com/unstale/unstale/status/verdict"
)

// Scope limits a scan. The zero value covers the whole cluster.
type Scope struct {
	// Namespace, if set, also excludes cluster-scoped resources.
	Namespace     string `json:"namespace,omitempty"`
	LabelSelector string `json:"labelSelector,omitempty"`
}

// Includes reports whether objects of the resource can be in scope.
func (s Scope) Includes(resource kube.APIResource) bool {
	return s.Namespace == "" || resource.Namespaced
}

// Options configures a scan of the cluster.
type Options struct {
	Scope
	// Resources and FailedGroups are the results of kube.Client.PreferredResources.
	Resources    []kube.APIResource
	FailedGroups map[string]error
	// Targets must already be restricted to the scope. Other custom resources are searched heuristically.
	Targets []status.Target
	// Tracker must have been loaded for Targets.
	Tracker *liveness.Tracker
	// OnResource is optionally called before the resource at the given index is read.
	OnResource func(index int)
}

// Result summarizes the stale state in a cluster. Its JSON format is stable.
type Result struct {
	// Nodes is the number of existing Nodes.
	Nodes int `json:"nodes"`
	// ResourceTypes is the number of resource types that were read completely.
	ResourceTypes int `json:"resourceTypes"`
	// DeletedNodes lists the names that have entries but no Node, except unverified ones.
	DeletedNodes []string `json:"deletedNodes"`
	// Findings lists targets before discovered locations. Both are sorted by descending number of stale entries.
	Findings   []Finding    `json:"findings"`
	NotChecked []NotChecked `json:"notChecked"`
}

// Finding counts the entries of deleted nodes in one target, or at one discovered location.
type Finding struct {
	// Target is empty for a discovered location.
	Target string `json:"target,omitempty"`
	// Resource is the plural name and the API group.
	Resource string `json:"resource"`
	// Location describes the objects and the path for display.
	Location string `json:"location"`
	Entries  int    `json:"entries"`
	// Stale counts the entries of deleted nodes, including blocked ones.
	Stale int `json:"stale"`
	// Blocked counts the stale entries that are kept because of an annotation, an owner, a finalizer or a deployment tool.
	Blocked int `json:"blocked,omitempty"`
	// Unverified counts the entries whose names were never observed as Nodes. They are not part of Stale.
	Unverified int `json:"unverified,omitempty"`
	// Names and ExistingNames count the distinct names at a discovered location.
	Names         int `json:"names,omitempty"`
	ExistingNames int `json:"existingNames,omitempty"`
	// HasStatus is true if the resource has a status subresource, without which entries cannot be removed.
	HasStatus bool `json:"hasStatus"`
}

// NotChecked identifies a kind or API group that could not be read completely.
type NotChecked struct {
	Name   string `json:"name"`
	Reason string `json:"reason"`
}

// ReasonForbidden is the NotChecked reason for a lack of RBAC permissions.
const ReasonForbidden = "forbidden"

// Cluster evaluates the targets and searches all other custom resources. A resource that cannot be read is
// reported in Result.NotChecked. Cluster fails if the Nodes cannot be listed, a target is invalid or ctx is done.
func Cluster(ctx context.Context, client *kube.Client, opts Options) (*Result, error) {
	s, err := newSearch(ctx, client, opts)
	if err != nil {
		return nil, err
	}
	result := &Result{Nodes: len(s.nodes), Findings: []Finding{}}
	deleted := sets.New[string]()
	for i, resource := range opts.Resources {
		if opts.OnResource != nil {
			opts.OnResource(i)
		}
		failures := len(s.notChecked)
		locations, checked := s.discoverLocations(ctx, resource)
		for _, l := range locations {
			if len(l.Stale) > 0 {
				deleted.Insert(l.Stale...)
				result.Findings = append(result.Findings, Finding{
					Resource: resource.String(), Location: l.Describe(resource), Entries: l.Entries, Stale: l.StaleEntries,
					Names: l.Existing + len(l.Stale), ExistingNames: l.Existing, HasStatus: resource.HasStatus,
				})
			}
		}
		for _, target := range opts.Targets {
			if target.Resource.GroupResource() != resource.GroupResource() {
				continue
			}
			finding, err := s.evaluateTarget(ctx, target, resource, deleted)
			if err != nil {
				return nil, err
			}
			checked = true
			if finding.Stale+finding.Unverified > 0 {
				result.Findings = append(result.Findings, finding)
			}
		}
		if checked && len(s.notChecked) == failures {
			result.ResourceTypes++
		}
	}
	rank := func(f Finding) int {
		if f.Target != "" {
			return 0
		}
		return 1
	}
	slices.SortStableFunc(result.Findings, func(a, b Finding) int {
		return cmp.Or(cmp.Compare(rank(a), rank(b)), cmp.Compare(b.Stale, a.Stale), strings.Compare(a.Location, b.Location))
	})
	result.DeletedNodes, result.NotChecked = sets.List(deleted), s.notChecked
	return result, ctx.Err()
}

// Reference is a discovered location that contains a node's name.
type Reference struct {
	Resource string `json:"resource"`
	Location string `json:"location"`
}

// NodeResult is the result of Node.
type NodeResult struct {
	// Nodes holds all existing Nodes.
	Nodes      Nodes
	References []Reference
	NotChecked []NotChecked
}

// Node searches for a node's name in the locations that no target covers.
func Node(ctx context.Context, client *kube.Client, name string, opts Options) (*NodeResult, error) {
	s, err := newSearch(ctx, client, opts)
	if err != nil {
		return nil, err
	}
	result := &NodeResult{Nodes: s.nodes, References: []Reference{}}
	for _, resource := range opts.Resources {
		locations, _ := s.discoverLocations(ctx, resource)
		for _, l := range locations {
			if l.Contains(name) {
				result.References = append(result.References, Reference{resource.String(), l.Describe(resource)})
			}
		}
	}
	slices.SortFunc(result.References, func(a, b Reference) int { return strings.Compare(a.Location, b.Location) })
	result.NotChecked = s.notChecked
	return result, ctx.Err()
}

// search holds the state that is shared by the resources of one scan.
type search struct {
	Options
	client     *kube.Client
	nodes      Nodes
	notChecked []NotChecked
}

// newSearch lists the Nodes, and records the API groups whose discovery failed.
func newSearch(ctx context.Context, client *kube.Client, opts Options) (*search, error) {
	nodes, err := ReadNodes(ctx, client)
	if err != nil {
		return nil, err
	}
	s := &search{Options: opts, client: client, nodes: nodes, notChecked: []NotChecked{}}
	for _, group := range slices.Sorted(maps.Keys(opts.FailedGroups)) {
		s.addNotChecked(group, opts.FailedGroups[group])
	}
	return s, nil
}

// addNotChecked records that a kind or API group could not be read completely.
func (s *search) addNotChecked(name string, err error) {
	entry := NotChecked{Name: name, Reason: err.Error()}
	if apierrors.IsForbidden(err) {
		entry.Reason = ReasonForbidden
	}
	if !slices.Contains(s.notChecked, entry) {
		s.notChecked = append(s.notChecked, entry)
	}
}

// discoverLocations returns the locations in a custom resource that no target covers. searched is false if the
// resource was skipped.
func (s *search) discoverLocations(ctx context.Context, resource kube.APIResource) (locations []Location, searched bool) {
	// Also skip a resource whose objects a target covers, because per-node objects can be numerous and large.
	if !resource.IsCustom() || !s.Includes(resource) || resource.Group == v1alpha1.SweepReports.Group || s.isCovered(resource, &Location{}) {
		return nil, false
	}
	locations, complete, err := Find(ctx, s.client, s.nodes, resource, s.Scope)
	if err == nil && !complete {
		err = errors.New("too large to read completely")
	}
	if err != nil {
		s.addNotChecked(resource.Kind, err)
	}
	locations = slices.DeleteFunc(locations, func(l Location) bool { return s.isCovered(resource, &l) })
	for i := range locations {
		locations[i].ExcludeAliases(s.Tracker.Source(nil))
	}
	return locations, true
}

// isCovered reports whether a target covers a location in all objects that have it. A partly covered location counts
// as not covered, because reporting entries twice is better than missing them.
func (s *search) isCovered(resource kube.APIResource, l *Location) bool {
	return slices.ContainsFunc(s.Targets, func(t status.Target) bool {
		// l.Object is empty if the location occurs in several objects.
		coversObjects := (t.Namespace == s.Namespace || t.Namespace == l.Object.Namespace && t.Namespace != "") &&
			(len(t.Names) == 0 || slices.Contains(t.Names, l.Object.Name)) && t.LabelSelector == s.LabelSelector
		coversPath := t.Objects != nil || slices.ContainsFunc(t.Paths, func(p document.EntryPath) bool { return p.Path.String() == l.Path })
		return t.Resource.GroupResource() == resource.GroupResource() && coversObjects && coversPath
	})
}

// blockingReasons holds the reasons that count toward Finding.Blocked.
var blockingReasons = sets.New(verdict.HasFinalizers, verdict.DeletionInProgress, verdict.OwnerExists, verdict.ExternallyManaged, verdict.KeptByAnnotation, verdict.KeepIfMatched)

// evaluateTarget summarizes the plan for a target, and adds the names of its deleted nodes to deleted.
func (s *search) evaluateTarget(ctx context.Context, target status.Target, resource kube.APIResource, deleted sets.Set[string]) (Finding, error) {
	reconciler, err := sweep.NewReconciler(s.client, s.Tracker, target, sweep.Options{AllFindings: true})
	if err != nil {
		return Finding{}, err
	}
	report := reconciler.Plan(ctx)
	if report.State == status.Forbidden {
		s.addNotChecked(resource.Kind, errors.New(ReasonForbidden))
	} else if report.State != status.OK { // NotInstalled means that only another version is served
		s.addNotChecked(resource.Kind, errors.New(report.Message))
	}

	finding := Finding{Target: target.Name, Resource: resource.String(), HasStatus: resource.HasStatus}
	affected := sets.New[types.NamespacedName]()
	for _, r := range report.Resources {
		for _, f := range r.Findings {
			finding.Entries++
			switch {
			case f.Reason == verdict.UnknownName:
				finding.Unverified++
				continue
			case blockingReasons.Has(f.Reason):
				finding.Blocked++
			case f.Verdict == verdict.Keep:
				continue
			}
			finding.Stale++
			affected.Insert(types.NamespacedName{Namespace: r.Namespace, Name: r.Name})
			if _, exists := s.nodes[f.Key]; !exists {
				deleted.Insert(f.Key)
			}
		}
	}
	switch {
	case target.Objects != nil && target.Namespace != "":
		finding.Location = fmt.Sprintf("%s objects in %s", resource.Kind, target.Namespace)
	case target.Objects != nil || len(affected) == 0:
		finding.Location = resource.Kind + " objects"
	case len(affected) == 1:
		finding.Location = resource.Kind + " " + strings.TrimPrefix(affected.UnsortedList()[0].String(), "/")
	default:
		finding.Location = fmt.Sprintf("%d %s", len(affected), resource.Resource)
	}
	return finding, nil
}
