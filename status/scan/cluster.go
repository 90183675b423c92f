package scan

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/api/v1alpha1"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/liveness"
	"github.com/unstale/unstale/status/storage"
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

// Cluster evaluates the targets and storage, and searches all other custom resources. A resource that cannot be read is
// reported in Result.NotChecked. Cluster fails if the Nodes cannot be listed, a target is invalid or ctx is done.
func Cluster(ctx context.Context, client *kube.Client, opts Options) (*Result, error) {
	s, err := newSearch(ctx, client, opts)
	if err != nil {
		return nil, err
	}
	s.recordSkipped()
	result := &Result{Nodes: len(s.nodes), Findings: []Finding{}, Storage: s.checkStorage(ctx, "")}
	deleted := sets.New[string]()
	for _, f := range result.Storage {
		if f.NodesDeleted() {
			deleted.Insert(f.Nodes...)
		}
	}
	for i, resource := range opts.Resources {
		if opts.OnResource != nil {
			opts.OnResource(i)
		}
		for _, l := range s.discoverLocations(ctx, resource) {
			deleted.Insert(l.Stale...)
			result.Findings = append(result.Findings, Finding{
				Resource: resource.String(), Location: l.Describe(resource), Entries: l.Entries, Stale: l.StaleEntries,
				Names: l.Existing + len(l.Stale), ExistingNames: l.Existing, Uncertain: l.Uncertain, HasStatus: resource.HasStatus,
			})
		}
		for _, target := range opts.Targets {
			if target.Resource.GroupResource() != resource.GroupResource() {
				continue
			}
			finding, err := s.evaluateTarget(ctx, target, resource, deleted)
			if err != nil {
				return nil, err
			}
			if finding.Stale+finding.Unverified > 0 {
				result.Findings = append(result.Findings, finding)
			}
		}
	}
	slices.SortStableFunc(result.Findings, compareFindings)
	result.DeletedNodes, result.Coverage = sets.List(deleted), s.coverage(scanExclusions)
	return result, ctx.Err()
}

// scanExclusions is Coverage.NeverSearched for Cluster.
var scanExclusions = []string{
	"other built-in resources, such as Pods, ConfigMaps and Endpoints",
	"spec, labels and annotations, unless a target covers them",
}

// search holds the state that is shared by the resources of one scan.
type search struct {
	Options
	client     *kube.Client
	nodes      Nodes
	storage    *storage.Inventory
	checked    []Checked
	notChecked []NotChecked
}

// newSearch lists the storage objects and then the Nodes, and records the API groups whose discovery failed.
func newSearch(ctx context.Context, client *kube.Client, opts Options) (*search, error) {
	inventory := storage.Read(ctx, client, opts.Namespace, opts.LabelSelector)
	nodes, err := visitNodes(ctx, client, inventory.AddNode)
	if err != nil {
		return nil, err
	}
	s := &search{Options: opts, client: client, nodes: nodes, storage: inventory, checked: []Checked{}, notChecked: []NotChecked{}}
	for _, group := range slices.Sorted(maps.Keys(opts.FailedGroups)) {
		s.addNotChecked(group, opts.FailedGroups[group])
	}
	if opts.Namespace != "" {
		s.addNotChecked("cluster-scoped resources", errors.New("outside the namespace"))
	}
	return s, nil
}

// recordSkipped records the parts of a scan that are not attempted.
func (s *search) recordSkipped() {
	if !s.nodes.supportDiscovery() {
		s.addNotChecked("custom resources without a target", fmt.Errorf("discovery needs at least %d Nodes", minExistingNodes))
	}
	for _, t := range s.Targets {
		served := slices.ContainsFunc(s.Resources, func(r kube.APIResource) bool { return r.GroupResource() == t.Resource.GroupResource() })
		if !served && s.FailedGroups[t.Resource.Group] == nil {
			s.addNotChecked(t.Resource.GroupResource().String(), errors.New("not installed"))
		}
	}
}

// recordRead records a resource as checked by the given method, or as not checked if err is not nil.
func (s *search) recordRead(resource kube.APIResource, method Method, err error) {
	if entry := (Checked{Resource: resource.String(), Method: method}); err != nil {
		s.addNotChecked(resource.Kind, err)
	} else if !slices.Contains(s.checked, entry) {
		s.checked = append(s.checked, entry)
	}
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

// coverage summarizes the recorded reads.
func (s *search) coverage(neverSearched []string) Coverage {
	resources := sets.New[string]()
	for _, c := range s.checked {
		resources.Insert(c.Resource)
	}
	return Coverage{ResourceTypes: len(resources), Checked: s.checked, NotChecked: s.notChecked, NeverSearched: neverSearched}
}

// isThirdParty reports whether a resource is a custom resource other than unstale's own.
func isThirdParty(resource kube.APIResource) bool {
	return resource.IsCustom() && resource.Group != v1alpha1.SweepReports.Group
}

// discoverLocations returns the locations in a custom resource that have stale names, and that no target covers.
func (s *search) discoverLocations(ctx context.Context, resource kube.APIResource) []Location {
	if !s.nodes.supportDiscovery() {
		return nil
	}
	if !isThirdParty(resource) || !s.Includes(resource) {
		return nil
	}
	// Skip a resource whose objects a target covers, because per-node objects can be numerous and large.
	if s.isCovered(resource, &Location{}) {
		return nil
	}
	locations, complete, err := Find(ctx, s.client, s.nodes, resource, s.Scope)
	if err == nil && !complete {
		err = errors.New("too large to read completely")
	}
	s.recordRead(resource, MethodDiscovery, err)
	for i := range locations {
		locations[i].ExcludeAliases(s.Tracker.Source(nil))
	}
	return slices.DeleteFunc(locations, func(l Location) bool { return len(l.Stale) == 0 || s.isCovered(resource, &l) })
}

// isCovered reports whether a target covers a location in all objects that have it. A partly covered location counts
// as not covered, because reporting entries twice is better than missing them.
func (s *search) isCovered(resource kube.APIResource, l *Location) bool {
	return slices.ContainsFunc(s.Targets, func(t status.Target) bool {
		// l.Object is empty if the location occurs in several objects.
		coversNamespace := t.Namespace == s.Namespace || (t.Namespace != "" && t.Namespace == l.Object.Namespace)
		coversName := len(t.Names) == 0 || slices.Contains(t.Names, l.Object.Name)
		coversObjects := coversNamespace && coversName && t.LabelSelector == s.LabelSelector
		coversPath := t.Objects != nil || slices.ContainsFunc(t.Paths, l.isSelectedBy)
		return t.Resource.GroupResource() == resource.GroupResource() && coversObjects && coversPath
	})
}
