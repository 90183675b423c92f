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

// Includes reports whether objects of the resource can be in scope. A scope with a namespace excludes cluster-scoped
// resources.
func (s Scope) Includes(resource kube.APIResource) bool {
	return s.Namespace == "" || resource.Namespaced
}

// isSelectedBy reports whether a target selects every object of its resource that is in scope.
func (s Scope) isSelectedBy(target *status.Target) bool {
	return target.Namespace == s.Namespace && target.LabelSelector == s.LabelSelector && len(target.Names) == 0
}

// Options configures a scan of the cluster.
type Options struct {
	Scope
	// Resources and FailedGroups are the results of kube.Client.PreferredResources.
	Resources    []kube.APIResource
	FailedGroups map[string]error
	// Targets must already be restricted to the scope. Other custom resources are searched heuristically.
	Targets []status.Target
	// Tracker is loaded by Cluster and Node.
	Tracker *liveness.Tracker
	// OnResource is optionally called before the resource at the given index is read.
	OnResource func(index int)
	// OnTargetHint is optionally called for a target that was read completely, but that appears to be misconfigured.
	OnTargetHint func(target, hint string)
}

// Cluster evaluates the targets and storage, and searches all other custom resources. A resource that cannot be read is
// reported in Result.NotChecked. Cluster fails if the Nodes cannot be listed, a target is invalid or ctx is done.
func Cluster(ctx context.Context, client *kube.Client, opts Options) (*Result, error) {
	s, err := newSearch(ctx, client, opts)
	if err != nil {
		return nil, err
	}
	s.recordSkipped()

	result := &Result{Nodes: len(s.nodes), Findings: []Finding{}}
	result.Storage = s.checkStorage(ctx, allNodes)
	deletedNodes := sets.New[string]()
	for _, finding := range result.Storage {
		if finding.NodesDeleted() {
			deletedNodes.Insert(finding.Nodes...)
		}
	}

	for i, resource := range opts.Resources {
		if opts.OnResource != nil {
			opts.OnResource(i)
		}
		findings, err := s.scanResource(ctx, resource, deletedNodes)
		if err != nil {
			return nil, err
		}
		result.Findings = append(result.Findings, findings...)
	}

	slices.SortStableFunc(result.Findings, compareFindings)
	result.DeletedNodes = sets.List(deletedNodes)
	result.Counts = s.total.Counts
	result.FailedTargets = s.failedTargets
	result.Coverage = s.coverage(scanExclusions)
	return result, ctx.Err()
}

// scanResource returns the findings of a resource's targets, and of what they did not evaluate. It adds the names of
// deleted nodes to deletedNodes, and fails only if a target is invalid.
func (s *search) scanResource(ctx context.Context, resource kube.APIResource, deletedNodes sets.Set[string]) ([]Finding, error) {
	var findings []Finding
	var evaluated evaluations
	for _, target := range s.Targets {
		if target.Resource.GroupResource() != resource.GroupResource() {
			continue
		}
		report, err := s.planTarget(ctx, target, resource)
		if err != nil {
			return nil, err
		}
		evaluated = append(evaluated, newEvaluation(target, &report, s.nodes))
		finding := summarizeReport(target, resource, &report, deletedNodes)
		if finding.Total() > finding.Live {
			findings = append(findings, finding)
		}
	}

	for _, location := range s.discoverLocations(ctx, resource, evaluated) {
		if len(location.Entries) == 0 {
			continue
		}
		deletedNodes.Insert(location.Deleted...)
		counts := location.count(deletedNodes)
		s.total.Merge(&v1alpha1.Result{Counts: counts})
		findings = append(findings, Finding{
			Resource:      resource.String(),
			Location:      location.Describe(resource),
			Counts:        counts,
			Names:         location.Existing + len(location.Entries),
			ExistingNames: location.Existing,
			HasStatus:     resource.HasStatus,
		})
	}
	return findings, nil
}

// scanExclusions is Coverage.NeverSearched for Cluster.
var scanExclusions = []string{
	"other built-in resources, such as Pods, ConfigMaps and Endpoints",
	"spec, labels and annotations other than spec.nodeName and the hostname label, unless a target covers them",
	"node names in single fields, inside longer names, or nested in list items or map entries, unless a target covers them",
	"the names of objects that have finalizers or owners, unless a target covers them",
	"the status and finalizers of per-node objects that a target covers",
	"locations that discovery does not recognize as per-node, such as one with fewer than two existing Nodes; try why NODE",
	"volumes that are restricted to a zone, to a node pool, or by a driver's own node IDs",
}

// search holds the state that is shared by the resources of one scan.
type search struct {
	Options
	client     *kube.Client
	nodes      Nodes
	names      *nodeNames
	storage    *storage.Inventory
	checked    []Checked
	notChecked []NotChecked

	total         v1alpha1.Result // of all targets
	failedTargets []string
}

// newSearch lists the storage objects and then the Nodes. In this order, a node that joins in the meantime cannot appear
// deleted.
func newSearch(ctx context.Context, client *kube.Client, opts Options) (*search, error) {
	inventory := storage.Read(ctx, client, opts.Namespace, opts.LabelSelector)
	nodes, err := ReadNodes(ctx, opts.Tracker, inventory.AddNode)
	if err != nil {
		return nil, err
	}

	s := &search{
		Options: opts,
		client:  client,
		nodes:   nodes,
		names:   newNodeNames(nodes, opts.Tracker),
		storage: inventory,
		// Empty lists are encoded as [] rather than null.
		checked:    []Checked{},
		notChecked: []NotChecked{},
	}
	for _, group := range slices.Sorted(maps.Keys(opts.FailedGroups)) {
		s.addNotChecked(group, opts.FailedGroups[group])
	}
	if opts.Namespace != "" {
		s.addNotChecked("cluster-scoped resources", errors.New("outside the namespace"))
	}
	if opts.LabelSelector != "" {
		s.addNotChecked("objects that do not match "+opts.LabelSelector, errors.New("outside the selector"))
	}
	return s, nil
}

// recordSkipped adds the parts that a scan does not attempt to its list of what was not checked: the heuristic search if
// there are too few Nodes, and each target whose resource is not installed.
func (s *search) recordSkipped() {
	if !s.nodes.supportDiscovery() {
		s.addNotChecked("custom resources without a target", fmt.Errorf("discovery needs at least %d Nodes", minExistingNodes))
	}
	for _, target := range s.Targets {
		resource := target.Resource.GroupResource()
		served := slices.ContainsFunc(s.Resources, func(r kube.APIResource) bool { return r.GroupResource() == resource })
		switch {
		case served:
		case s.FailedGroups[resource.Group] != nil: // the resource may well be installed; newSearch has recorded the group
			s.failedTargets = append(s.failedTargets, target.Name)
		default:
			s.addNotChecked(resource.String(), errors.New("not installed"))
		}
	}
}

func (s *search) recordRead(resource kube.APIResource, method Method, err error) {
	if err != nil {
		s.addNotChecked(resource.Kind, err)
		return
	}
	s.addChecked(Checked{Resource: resource.String(), Method: method})
}

func (s *search) recordTargetRead(resource kube.APIResource, target *status.Target) {
	checked := Checked{Resource: resource.String(), Method: MethodTarget}
	if !s.isSelectedBy(target) {
		checked.Partial = true
		checked.Namespace = target.Namespace
	}
	s.addChecked(checked)
}

func (s *search) addChecked(checked Checked) {
	if !slices.Contains(s.checked, checked) {
		s.checked = append(s.checked, checked)
	}
}

func (s *search) addNotChecked(name string, err error) {
	entry := NotChecked{Name: name, Reason: err.Error()}
	if apierrors.IsForbidden(err) {
		entry.Reason = ReasonForbidden
	}
	if !slices.Contains(s.notChecked, entry) {
		s.notChecked = append(s.notChecked, entry)
	}
}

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

// discoverLocations searches a third-party resource heuristically. It skips one whose objects a target has all
// attributed to nodes, because per-node objects can be numerous and large.
func (s *search) discoverLocations(ctx context.Context, resource kube.APIResource, evaluated evaluations) []Location {
	if !s.nodes.supportDiscovery() || !isThirdParty(resource) || !s.Includes(resource) {
		return nil
	}
	if slices.ContainsFunc(evaluated, func(e *evaluation) bool { return e.coversAllObjects(s.Scope) }) {
		return nil
	}

	resourceScanner := newScanner(s.names)
	resourceScanner.evaluations = evaluated
	found, err := resourceScanner.scan(ctx, s.client, resource, s.Scope)
	if err == nil && !found.Complete {
		err = errors.New("too large to read completely")
	}
	s.recordRead(resource, MethodDiscovery, err)
	if found.HasShortenedFinalizers {
		s.addNotChecked(resource.Kind, errors.New("finalizers that may hold a truncated or hashed node name"))
	}
	return found.Locations
}
