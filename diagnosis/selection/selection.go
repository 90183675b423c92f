// Package selection decides which targets a command of the CLI covers. It does no I/O.
package selection

import (
	"fmt"
	"slices"
	"time"

	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/diagnosis/scan"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/liveness"
)

// Config is what a command needs to know about a configuration.
type Config struct {
	// Source is the value of --config that selects it. It is empty for the presets.
	Source                  string
	Targets                 []status.Target
	GracePeriod             time.Duration
	Paused, MayEnforceLocks bool
}

// Selection holds the targets of one command. Call Merge, then LimitToPresets for a sweep without --config, and then Restrict.
type Selection struct {
	Config Config
	// Releases is empty with --config.
	Releases []*Release
	// NamesTargets is true if the command has arguments. Nodes and Scope are the values of its flags.
	NamesTargets bool
	Nodes        []string
	Scope        scan.Scope

	Targets []status.Target
	// Outside names the targets that can have no objects in Scope.
	Outside []string
	// Unserved says, by resource or group, why targets of presets cannot be checked.
	Unserved map[string]error

	added map[string]addedTarget // by name
}

// API is the result of API discovery.
type API struct {
	Served []kube.APIResource
	// Failed holds the groups whose discovery failed.
	Failed map[string]error
}

// find returns the resource of a target, and whether the cluster serves it in any version.
func (a *API) find(target *status.Target) (kube.APIResource, bool) {
	for _, resource := range a.Served {
		if resource.GroupResource() == target.Resource.GroupResource() {
			return resource, true
		}
	}
	return kube.APIResource{}, false
}

// MayServe is false if the cluster is known not to serve a resource.
func (a *API) MayServe(resource schema.GroupResource) bool {
	return a.Failed[resource.Group] != nil || slices.ContainsFunc(a.Served, func(r kube.APIResource) bool { return r.GroupResource() == resource })
}

// CoversInstalled is true if nobody has chosen the targets, so that the command covers the presets whose resources are installed.
func (s *Selection) CoversInstalled() bool { return !s.NamesTargets && s.Config.Source == "" }

// CoversEverything is true if no argument or flag limits the command.
func (s *Selection) CoversEverything() bool {
	return !s.NamesTargets && len(s.Nodes) == 0 && s.Scope == (scan.Scope{})
}

// Restrict limits the targets to the scope and the nodes, and applies CoversInstalled. api can be empty unless that is true, or the
// scope has a namespace.
func (s *Selection) Restrict(api *API) {
	candidates := s.Targets
	s.Targets, s.Unserved = nil, map[string]error{}
	for _, target := range candidates {
		target.Nodes = s.Nodes
		resource, served := api.find(&target)
		isInScope := (!served || s.Scope.Includes(resource)) && target.Restrict(s.Scope.Namespace, s.Scope.LabelSelector)
		switch version := target.Resource.Version; {
		case !isInScope:
			s.Outside = append(s.Outside, target.Name)
		case !s.CoversInstalled() || !target.FromPreset: // it may have a typo, so its state is shown
			s.Targets = append(s.Targets, target)
		case !served && api.Failed[target.Resource.Group] == nil: // after a failure, the resource may exist
		case !served && target.ReportOnly: // nothing would be removed, so an aggregated API that is down must not fail a sweep
			s.Unserved[target.Resource.Group] = api.Failed[target.Resource.Group]
		case served && version != resource.Version && !slices.Contains(resource.OtherVersions, version):
			s.Unserved[resource.String()] = fmt.Errorf("its preset needs version %s, which is not served", version)
		default:
			s.Targets = append(s.Targets, target)
		}
	}
}

// Target returns the selected target with the given name, which must exist.
func (s *Selection) Target(name string) *status.Target {
	return &s.Targets[indexOf(s.Targets, name)]
}

// ConfigOf returns the configuration that a target comes from.
func (s *Selection) ConfigOf(target string) *Config {
	if added, ok := s.added[target]; ok {
		return &added.release.Config
	}
	return &s.Config
}

// AddedSources returns the configurations from which the command has taken targets without being told to.
func (s *Selection) AddedSources() (sources []string) {
	for _, target := range s.Targets {
		if cfg := s.ConfigOf(target.Name); cfg != &s.Config && !slices.Contains(sources, cfg.Source) {
			sources = append(sources, cfg.Source)
		}
	}
	return sources
}

// AppendNew appends the targets whose names are not in the list yet.
func AppendNew(list []status.Target, targets ...status.Target) []status.Target {
	for _, target := range targets {
		if indexOf(list, target.Name) < 0 {
			list = append(list, target)
		}
	}
	return list
}

func indexOf(targets []status.Target, name string) int {
	return slices.IndexFunc(targets, func(t status.Target) bool { return t.Name == name })
}

// NodeMatcher returns a function that reports whether a key is a node's name, an alias, or a truncated form.
func NodeMatcher(tracker *liveness.Tracker, node string) func(key string) bool {
	isAlias := tracker.Matcher(node)
	return func(key string) bool { return isAlias(key) || (&status.Item{Node: key}).IsTruncationOf(node) }
}
