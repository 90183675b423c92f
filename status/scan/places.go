package scan

import (
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"k8s.io/apimachinery/pkg/types"
)

// Nodes are when the cluster's Nodes were created, by their names.
type Nodes map[string]time.Time

// numbered reports whether most Nodes have a digit in their name. A name without one is then a word that also stands
// elsewhere, such as default.
func (n Nodes) numbered() bool {
	with := 0
	for name := range n {
		if hasDigit(name) {
			with++
		}
	}
	return 2*with > len(n)
}

func hasDigit(name string) bool { return strings.ContainsAny(name, "0123456789") }

// A Place is where the objects of a resource have entries of nodes.
type Place struct {
	// Path of the map or list: status.nodes. A step that is different in each object is *. Empty: the objects
	// themselves are named after nodes.
	Path string
	// NodeField is the field of each item of a list that has the node's name. Empty: the keys of a map, or the strings
	// of a list, are names.
	NodeField string
	// Ambiguous: another field of the items names nodes too, so it is not known whose an item is.
	Ambiguous bool
	// Object is the only one that has entries there; zero: several have.
	Object types.NamespacedName
	// Entries is how many there are in all objects, Existing how many distinct names of existing Nodes.
	Entries, Existing int
	// Stale are the names that are no Node's, sorted, and StaleEntries how many entries have one.
	Stale        []string
	StaleEntries int

	entries map[string]int
}

// Names reports whether an entry of this place has that name.
func (p *Place) Names(node string) bool { return p.entries[node] > 0 }

// maxPlaces is how many places of one resource are looked at. Real definitions have up to 300.
const maxPlaces = 2000

// A search gathers what the objects of one resource say, and finds the places in it.
type search struct {
	nodes    Nodes
	numbered bool
	spots    map[spot]*names
}

func newSearch(nodes Nodes) *search {
	return &search{nodes: nodes, numbered: nodes.numbered(), spots: map[spot]*names{}}
}

// isNode reports whether a string is the name of an existing Node, and can be nothing else.
func (s *search) isNode(text string) bool {
	_, exists := s.nodes[text]
	return exists && (!s.numbered || hasDigit(text))
}

// A spot is a path and a nodeField, as a Place has them.
type spot struct{ path, field string }

// names are the strings that stand at a spot.
type names struct {
	entries  map[string]int // of each distinct name
	unknown  int            // distinct names that are no Node's
	twice    bool           // a Node stands twice in one map or list
	older    int            // objects that are older than the Node of their name
	object   types.NamespacedName
	severals bool // more than one object has entries here
}

// An object is what the search looks at of a custom resource.
type object struct {
	Metadata struct {
		Namespace         string    `json:"namespace"`
		Name              string    `json:"name"`
		CreationTimestamp time.Time `json:"creationTimestamp"`
		Finalizers        []string  `json:"finalizers"`
		OwnerReferences   []struct {
			Kind string `json:"kind"`
		} `json:"ownerReferences"`
	} `json:"metadata"`
	Status any `json:"status"`

	size int64 // bytes
}

// add takes in one object.
func (s *search) add(o *object) {
	name := types.NamespacedName{Namespace: o.Metadata.Namespace, Name: o.Metadata.Name}
	if o.mayEndWithNode() {
		s.see(spot{}, name, []string{name.Name})
		if n := s.spots[spot{}]; n != nil && o.Metadata.CreationTimestamp.Before(s.nodes[name.Name]) {
			n.older++
		}
	}
	s.walk(o.Status, "status", false, name)
}

// mayEndWithNode reports whether the object can be a mere record of a node. Inventories of machines have finalizers, or
// belong to something else.
func (o *object) mayEndWithNode() bool {
	for _, owner := range o.Metadata.OwnerReferences {
		if !slices.Contains([]string{"Node", "DaemonSet", "Namespace"}, owner.Kind) {
			return false
		}
	}
	return len(o.Metadata.Finalizers) == 0
}

// fieldName is what API fields are called. Other keys of a map are data: names of nodes, images, zones.
var fieldName = regexp.MustCompile(`^[a-z][A-Za-z]*$`)

// walk looks at a value of the status and at all below it. Below data only lists count: what else stands there is about
// one entry.
func (s *search) walk(value any, path string, belowData bool, of types.NamespacedName) {
	switch value := value.(type) {
	case map[string]any:
		if !belowData {
			s.see(spot{path, ""}, of, slices.Collect(maps.Keys(value)))
		}
		for key, v := range value {
			if fieldName.MatchString(key) && !s.isNode(key) {
				s.walk(v, path+"."+key, belowData, of)
			} else {
				s.walk(v, path+".*", true, of)
			}
		}
	case []any:
		fields := map[string][]string{}
		for _, item := range value {
			collect(item, "", fields)
		}
		for field, found := range fields {
			s.see(spot{path, field}, of, found)
		}
	}
}

// collect adds the strings of a list's item to those that other items have in the same field; "" is the item itself.
func collect(value any, field string, into map[string][]string) {
	switch value := value.(type) {
	case string:
		into[field] = append(into[field], value)
	case map[string]any:
		for key, v := range value {
			if fieldName.MatchString(key) {
				collect(v, strings.TrimPrefix(field+"."+key, "."), into)
			}
		}
	}
}

// see takes in the strings that stand in one map or list of an object.
func (s *search) see(at spot, of types.NamespacedName, found []string) {
	n := s.spots[at]
	if n == nil {
		if len(s.spots) == maxPlaces {
			return
		}
		n = &names{entries: map[string]int{}, object: of}
		s.spots[at] = n
	}
	here := map[string]bool{}
	for _, name := range found {
		_, exists := s.nodes[name]
		switch isNode := s.isNode(name); {
		case name == "" || exists && !isNode || n.unknown > len(s.nodes):
			continue // it says nothing; or this can be no place any more, and need not be remembered
		case isNode && here[name]:
			n.twice = true
		case !isNode && n.entries[name] == 0:
			n.unknown++
		}
		here[name] = true
		n.entries[name]++
		n.severals = n.severals || n.object != of
	}
}

// otherFields reports whether the items of a list name existing Nodes in another field too, and whether they say there
// where something runs: then an item belongs to that.
func (s *search) otherFields(at spot) (ambiguous, runs bool) {
	for other, n := range s.spots {
		if other.path == at.path && other.field != at.field && len(n.entries) > n.unknown {
			ambiguous, runs = true, runs || n.twice
		}
	}
	return ambiguous, runs
}

// places returns those that were found, sorted by path: where at least two existing Nodes stand, and at least half of
// the distinct names are existing Nodes.
//
// A Node that stands twice in a list, or an object that was there before its Node, says where something runs, or which
// machines there are.
func (s *search) places() []Place {
	var places []Place
	for at, n := range s.spots {
		existing := len(n.entries) - n.unknown
		if existing < 2 || existing < n.unknown || n.twice || 2*n.older > existing {
			continue
		}
		ambiguous, runs := s.otherFields(at)
		if runs {
			continue
		}
		p := Place{Ambiguous: ambiguous, Path: at.path, NodeField: at.field, Existing: existing, entries: n.entries}
		if !n.severals {
			p.Object = n.object
		}
		for name, entries := range n.entries {
			p.Entries += entries
			if _, exists := s.nodes[name]; !exists {
				p.Stale, p.StaleEntries = append(p.Stale, name), p.StaleEntries+entries
			}
		}
		slices.Sort(p.Stale)
		places = append(places, p)
	}
	slices.SortFunc(places, func(a, b Place) int {
		return strings.Compare(a.Path+" "+a.NodeField, b.Path+" "+b.NodeField)
	})
	return places
}
