package scan

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/diagnosis/storage"
	"github.com/unstale/unstale/diagnosis/stuck"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/liveness"
	"github.com/unstale/unstale/status/objects"
)

// concurrency limits the resources that are searched at once. Each list holds one object in memory.
const concurrency = 32

// searchedForMentions holds the built-in resources that controllers create for single nodes, besides ConfigMaps.
var searchedForMentions = sets.New("deployments.apps", "jobs.batch")

// Scope limits a scan. The zero value covers the whole cluster.
type Scope struct {
	// Namespace, if set, also excludes cluster-scoped resources, except for the volumes of the claims in scope.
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
	// Node, if set, limits the result to this name, whether or not it is or was a Node's. Discovery then
	// needs as little evidence as Find does.
	Node string
	// Resources is the result of kube.Client.PreferredResources.
	Resources []kube.APIResource
	// Unreadable has the API groups and resources that are already known to belong in Result.NotChecked.
	Unreadable map[string]error
	// Exclude lists the resources that are not searched. Their targets are still evaluated.
	Exclude []kube.APIResource
	// Targets must already be restricted to the scope.
	Targets []status.Target
	// ReportOnly lists those of all built-in presets.
	ReportOnly []ReportOnly
	// Tracker is loaded by Cluster. The deletions that it already knows count as evidence.
	Tracker *liveness.Tracker
	// Reports holds the SweepReports with a recent heartbeat, which show whose agents are running.
	Reports []*v1alpha1.SweepReport
	// OnProgress is optionally called, concurrently, with the number of resources that have been searched.
	OnProgress func(done, total int)
}

type search struct {
	Options
	client *kube.Client
	nodes  Nodes
	result *Result
	// byName finds a node of the result by its name or alias. The map does not change while resources are searched.
	byName    map[string]*Node
	existing  map[string]string         // see existingNames
	evaluated map[string]evaluations    // by resource
	copies    map[targetObject][]string // see mergeCopies

	mu      sync.Mutex // guards checked and result
	checked sets.Set[string]
}

// Cluster first collects the evidence: targets, pods, storage and Nodes. It then lists each other resource once, for both
// discovery and the mentions of deleted nodes. A resource that cannot be read is reported in Result.NotChecked. Cluster
// fails if the Nodes cannot be listed, a target is invalid or ctx is done.
func Cluster(ctx context.Context, client *kube.Client, opts Options) (*Result, error) {
	s := &search{
		Options:   opts,
		client:    client,
		evaluated: map[string]evaluations{},
		checked:   sets.New[string](),
		// Empty lists are encoded as [] rather than null.
		result: &Result{Targets: []Target{}, Storage: []storage.Finding{}, PossiblyStale: []Guess{}, NotChecked: []NotChecked{}},
	}
	for name, err := range opts.Unreadable {
		s.recordRead(name, err)
	}

	var found *stuck.Result
	var items []Item
	group, groupCtx := errgroup.WithContext(ctx)
	group.Go(func() error {
		found = stuck.Find(groupCtx, client, s.Namespace, s.LabelSelector, time.Now())
		return nil
	})
	group.Go(func() (err error) {
		items, err = s.evaluateTargets(groupCtx)
		return err
	})
	if err := group.Wait(); err != nil {
		return nil, err
	}
	for _, list := range found.Lists {
		// Nodes alone do not make a scan: without any other resource, it has checked nothing that they leave behind.
		if list.Err != nil || list.Resource.GroupVersionResource != kube.Nodes {
			s.recordRead(list.Resource.String(), list.Err)
		}
	}
	if err := s.addNodes(ctx, items, found); err != nil {
		return nil, err
	}
	if err := s.searchResources(ctx); err != nil {
		return nil, err
	}

	result := s.result
	result.ExistingNodes, result.ReadyNodes, result.Complete = len(s.nodes), found.ReadyNodes, found.Complete
	for _, node := range result.Nodes {
		slices.SortFunc(node.Mentions, func(a, b Mention) int {
			return cmp.Or(cmp.Compare(a.Resource, b.Resource), cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Name, b.Name))
		})
		node.addBlocks()
		node.MachineTerminating = node.isMachineTerminating(result.HungDeletions)
	}
	if s.Node == "" {
		result.BrieflyNotReady, result.UnsuitedClaims = found.BrieflyNotReady, found.UnsuitedClaims
		result.Nodes = slices.DeleteFunc(result.Nodes, func(n *Node) bool { return !n.NeedsAttention() && len(n.Mentions) == 0 })
	}
	slices.SortFunc(result.Nodes, compareNodes)
	result.HungDeletions = selectDeletions(result.HungDeletions, result.Nodes, s.Node != "")
	slices.SortStableFunc(result.PossiblyStale, func(a, b Guess) int {
		return cmp.Or(cmp.Compare(a.Resource, b.Resource), cmp.Compare(a.Location, b.Location))
	})
	slices.SortFunc(result.NotChecked, func(a, b NotChecked) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Reason, b.Reason))
	})
	result.NotChecked = slices.CompactFunc(result.NotChecked, func(a, b NotChecked) bool { return a.Name == b.Name })
	for _, failed := range result.NotChecked {
		s.checked.Delete(failed.Name)
	}
	result.Checked = sets.List(s.checked)
	return result, ctx.Err()
}

func (s *search) recordRead(name string, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case err == nil:
		s.checked.Insert(name)
	case apierrors.IsForbidden(err):
		s.result.NotChecked = append(s.result.NotChecked, NotChecked{Name: name, Reason: ReasonForbidden})
	default:
		s.result.NotChecked = append(s.result.NotChecked, NotChecked{Name: name, Reason: err.Error()})
	}
}

// addNodes creates the nodes of the result from the evidence, and counts the items of the targets.
func (s *search) addNodes(ctx context.Context, items []Item, found *stuck.Result) error {
	for _, item := range items {
		if item.IsLock && item.Reason == verdict.NodeExists {
			found.AddLock(s.Tracker.Lookup(item.Key).Node, item.Lock())
		}
	}
	g := groupByNode(evidence{
		items:     items,
		targets:   s.Targets,
		found:     found,
		existing:  s.nodes,
		deletions: s.Tracker.DeletedNodes(),
		lookup:    s.Tracker.Lookup,
	}, s.Node)
	if g.only != nil {
		items = slices.DeleteFunc(items, func(item Item) bool { return g.nodeOf(item.Key) != g.only })
	}

	targets := map[string]*Target{}
	for i := range s.result.Targets {
		targets[s.result.Targets[i].Name] = &s.result.Targets[i]
	}
	for _, item := range items {
		targets[item.Target].Add(item.Class, item.Entries)
		s.result.Add(item.Class, item.Entries)
	}
	// This changes the class of some items, so it follows the counting and precedes their assignment.
	if err := s.evaluateWithNodeFlag(ctx, items, g.exactNames); err != nil {
		return err
	}

	s.result.Storage = append(s.result.Storage, g.assignStorage()...)
	items, s.copies = mergeCopies(items, s.ReportOnly)
	s.result.PossiblyStale = append(s.result.PossiblyStale, g.assignItems(items)...)
	g.assignSelectors()
	s.result.Nodes, s.byName = g.result()
	s.existing = existingNames(s.nodes, found)
	s.addSignsOfLife(found)
	return nil
}

// addSignsOfLife looks for signs that the machines of Unknown and deleted nodes are on.
func (s *search) addSignsOfLife(found *stuck.Result) {
	var reporting []string
	for _, n := range found.All() {
		if n.Ready.Reports() {
			reporting = append(reporting, n.Name)
		}
	}
	var agents []string // the Tracker is more cautious, and also counts the agents that might be running
	for _, report := range s.Reports {
		agents = append(agents, report.Status.RunningAgents()...)
	}
	isReporting, hasAgent := s.Tracker.Matcher(reporting...), s.Tracker.Matcher(agents...)

	for _, n := range s.result.Nodes {
		switch n.State {
		case stuck.Unknown:
			n.AgentRuns = slices.ContainsFunc(s.Reports, func(r *v1alpha1.SweepReport) bool { return r.Status.VouchesFor(n.Name, n.Ready.Since) })
		case stuck.Deleted, stuck.NotFound:
			names := append([]string{n.Name}, n.Aliases...)
			for _, finding := range n.Storage { // a volume can be on several machines
				names = append(names, finding.Nodes...)
			}
			n.AgentRuns = slices.ContainsFunc(names, hasAgent)
			n.ControlPlane = s.Tracker.Lookup(n.Name).WasControlPlane
			n.HasControlPlaneRole = n.ControlPlane
			if i := slices.IndexFunc(names, isReporting); i >= 0 {
				n.RenamedTo = s.Tracker.Lookup(names[i]).Node
			} else if ip, err := netip.ParseAddr(n.Name); err == nil {
				if owner := found.ByAddress[ip]; slices.Contains(reporting, owner) {
					n.RenamedTo = owner
				} else {
					n.AddressOf = owner
				}
			}
		}
	}
}

// isSearched reports whether a resource is listed for mentions or for discovery.
func (s *search) isSearched(r kube.APIResource) bool {
	isExcluded := func(excluded kube.APIResource) bool { return excluded.GroupResource() == r.GroupResource() }
	isCovered := func(e *evaluation) bool { return e.coversAllObjects(s.Scope) }
	switch {
	case !s.Includes(r), slices.ContainsFunc(s.Exclude, isExcluded):
		return false
	// Per-node objects can be numerous and large, and their target has already attributed each of them to a node.
	case s.Node == "" && slices.ContainsFunc(s.evaluated[r.String()], isCovered):
		return false
	case r.IsCustom():
		return r.Group != v1alpha1.SweepReports.Group
	case r.String() == "daemonsets.apps": // for those of kured's locks that its preset does not match
		return s.Node != ""
	}
	return traitsOf(r).isDiscovered || (searchedForMentions.Has(r.String()) && len(s.byName) > 0)
}

func (s *search) searchResources(ctx context.Context) error {
	resources := slices.DeleteFunc(slices.Clone(s.Resources), func(r kube.APIResource) bool { return !s.isSearched(r) })
	matcher, names := s.newMatcher(), newNodeNames(s.nodes, s.Tracker)
	locations := make([][]Location, len(resources))
	done := 0
	var group errgroup.Group
	group.SetLimit(concurrency)
	for i, resource := range resources {
		group.Go(func() error {
			mentions := &mentionSearch{matcher: matcher, resource: resource, found: map[*Node][]Mention{}}
			t := newTally(names, resource, s.evaluated[resource.String()])
			t.reportOnly = ReportOnlyFor(s.ReportOnly, resource)
			var err error
			if s.Node == "" {
				locations[i], err = s.searchForAll(ctx, t, mentions)
			} else {
				locations[i], err = s.searchForNode(ctx, t, mentions)
			}
			s.recordRead(resource.String(), err)

			s.mu.Lock()
			defer s.mu.Unlock()
			s.result.HungDeletions = append(s.result.HungDeletions, t.hungDeletions(time.Now())...)
			for node, found := range mentions.found {
				node.Mentions = append(node.Mentions, found...)
			}
			if done++; s.OnProgress != nil {
				s.OnProgress(done, len(resources))
			}
			return ctx.Err()
		})
	}
	if err := group.Wait(); err != nil {
		return err
	}

	if slices.ContainsFunc(locations, func(l []Location) bool { return len(l) > 0 }) {
		// The names may be those of nodes that have joined in the meantime.
		if _, err := ReadNodes(ctx, s.Tracker); err != nil {
			return err
		}
	}
	owners := lazyStorageOwners(ctx, s.client, s.Namespace)
	for i, resource := range resources {
		if s.Node == "" {
			s.addGuesses(resource, locations[i])
		} else {
			s.addGuessesOfNode(resource, locations[i], owners)
		}
	}
	return nil
}

// searchForAll returns the locations with names that no target has evaluated, even if it could not read everything.
func (s *search) searchForAll(ctx context.Context, t *tally, mentions *mentionSearch) ([]Location, error) {
	err := s.list(ctx, t.resource, t.add, mentions)
	switch {
	case err != nil:
	case t.incomplete:
		err = errTooLarge
	case t.hasShortenedFinalizers():
		err = errors.New("finalizers that may hold a truncated or hashed node name")
	}
	return slices.DeleteFunc(t.locations(scanQuery), func(l Location) bool { return len(l.Entries) == 0 }), err
}

// searchForNode returns all locations if one has the name in Options.Node, even if it could not read everything.
func (s *search) searchForNode(ctx context.Context, t *tally, mentions *mentionSearch) ([]Location, error) {
	err := s.list(ctx, t.resource, func(raw *json.RawMessage) error {
		if s.result.Nodes[0].State.IsGone() {
			_ = t.add(raw) // beyond the limits of discovery, the name is still found as a mention
		}
		return nil
	}, mentions)
	locations := t.locations(whyQuery(s.Node))
	if !slices.ContainsFunc(locations, func(l Location) bool { return l.wanted != nil }) {
		return nil, err
	}
	return locations, err
}

// list reads a resource once. It passes custom resources and ConfigMaps to discover, and all objects to mentions.
func (s *search) list(ctx context.Context, resource kube.APIResource, discover func(*json.RawMessage) error, mentions *mentionSearch) error {
	return s.each(ctx, s.client, resource, !resource.IsCustom(), func(raw *json.RawMessage) error {
		if traitsOf(resource).isDiscovered {
			if err := discover(raw); err != nil {
				return err
			}
		}
		return mentions.add(*raw)
	})
}

func (s *search) addGuesses(resource kube.APIResource, locations []Location) {
	for _, location := range locations {
		guess := Guess{Resource: resource.String(), Location: location.Describe(resource)}
		for _, name := range location.PossiblyStale {
			if o := s.Tracker.Lookup(name); !o.Exists() {
				guess.Names = append(guess.Names, name)
				guess.Entries += location.Entries[name]
			}
		}
		if guess.Entries > 0 {
			s.result.PossiblyStale = append(s.result.PossiblyStale, guess)
		}
	}
}

// addGuessesOfNode adds the locations that have exactly the name in Options.Node. It calls owners only for a guess about
// whole objects.
func (s *search) addGuessesOfNode(resource kube.APIResource, locations []Location, owners func() *objects.StorageOwners) {
	if o := s.Tracker.Lookup(s.Node); o.Exists() || o.PrefixOf != "" || o.AmbiguousIP {
		return // the name may be that of an existing Node
	}
	for i := range locations {
		if l := &locations[i]; l.needsStorageCheck() && l.Entries[s.Node] > 0 {
			l.StorageRisk, l.StorageCheckFailed = storageRisk(owners(), resource, l.wantedObjects(resource)...)
		}
	}
	// init generates the targets of all locations at once.
	spared, others := false, sets.New[string]()
	for _, location := range locations {
		if location.Unsupported(resource) == "" {
			spared = spared || (location.wanted != nil && location.wanted.spared)
			others.Insert(location.PossiblyStale...).Delete(s.Node)
		}
	}
	for _, location := range locations {
		if entries := location.Entries[s.Node]; entries > 0 {
			location.Object = onlyObject(location.wanted.allObjects)
			s.result.PossiblyStale = append(s.result.PossiblyStale, Guess{
				Resource:      resource.String(),
				Location:      location.Describe(resource),
				Names:         []string{s.Node},
				Entries:       entries,
				Objects:       location.wantedObjects(resource),
				IsWholeObject: location.isObject(),
				MayLoseData:   location.mayLoseData(),
				OtherNames:    len(others),
				Manual:        location.manualStep(resource, s.Node, spared),
			})
		}
	}
}

var errTooLarge = errors.New("too large to read completely")
