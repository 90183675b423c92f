package status

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kubeapi"
	"github.com/unstale/unstale/test/apiserver"
)

// How the objects of certain nodes are listed.
func TestAim(t *testing.T) {
	names := func(n int) []string {
		var all []string
		for i := range n {
			all = append(all, fmt.Sprintf("n%d", i))
		}
		return all
	}
	long := strings.Repeat("n", 64)
	for name, test := range map[string]struct {
		in    NodeNameSource
		nodes []string
		want  string
		can   bool
	}{
		"by a label": {NodeNameSource{Label: "e/l"}, []string{"a", "b", long}, "e/l in (a,b) ", true},
		"by a label's path": {NodeNameSource{Field: document.FieldPath{"metadata", "labels", "e/l"}}, []string{"a"},
			"e/l in (a) ", true},
		"by their name": {NodeNameSource{Name: true}, []string{"a", long}, " metadata.name=a;" + " metadata.name=" +
			long, true},
		"by their name's path": {NodeNameSource{Field: document.FieldPath{"metadata", "name"}}, []string{"a"},
			" metadata.name=a", true},
		"nothing": {NodeNameSource{Label: "l"}, nil, "", true},
		"by an annotation": {NodeNameSource{Field: document.FieldPath{"metadata", "annotations", "a"}}, []string{"a"},
			"", false},
		"by a field":           {NodeNameSource{Field: document.FieldPath{"spec", "nodeName"}}, []string{"a"}, "", false},
		"by no label":          {NodeNameSource{Label: "-"}, []string{"a"}, "", false},
		"too many for names":   {NodeNameSource{Name: true}, names(maxSelectors + 1), "", false},
		"too many for a label": {NodeNameSource{Label: "l"}, names(maxSelectors*nodesPerSelector + 1), "", false},
		"most for one selector": {NodeNameSource{Label: "l"}, names(nodesPerSelector), "l in (" +
			strings.Join(sorted(names(nodesPerSelector)), ",") + ") ", true},
	} {
		o := &Objects{NodeName: test.in}
		aimed, can := o.selectNodes(kubeapi.Listing{Page: 7}, test.nodes)
		var got []string
		for _, l := range aimed {
			if got = append(got, l.Selector+" "+l.Fields); l.Page != 7 {
				t.Errorf("%s: the listing is another one: %+v", name, l)
			}
		}
		if can != test.can || can && strings.Join(got, ";") != test.want {
			t.Errorf("%s: %q, %v", name, strings.Join(got, ";"), can)
		}
	}
	if aimed, can := (&Objects{NodeName: NodeNameSource{Label: "l"}}).selectNodes(kubeapi.Listing{},
		names(maxSelectors*nodesPerSelector)); !can || len(aimed) != maxSelectors {
		t.Errorf("%d requests, %v", len(aimed), can)
	}
}

func sorted(names []string) []string { slices.Sort(names); return names }

// lists are the selectors of the lists of objects that were asked for, and forgets them.
func (s *scene) lists() string {
	s.Helper()
	var all []string
	for _, r := range s.proxy.Matching("LIST widgets." + s.target.Resource.Group) {
		text := "all"
		if at := r.Query.Get("labelSelector") + r.Query.Get("fieldSelector"); at != "" {
			text = at
		}
		all = append(all, text)
	}
	s.proxy.Reset()
	return strings.Join(all, "; ")
}

// Where a label or the name tells an object's node, nothing is listed while nothing is in doubt, and only a departed
// node's objects are when it is; also those that are younger than the last whole list. The whole list comes again in
// its time.
func TestObjectsOfCertainNodes(t *testing.T) {
	for name, test := range map[string]struct {
		in     NodeNameSource
		object string // of NODE
		at     string // the selector of NODE's
	}{
		"by a label": {NodeNameSource{Label: "example.com/node"}, "of-NODE , labels: {example.com/node: NODE}}",
			"example.com/node in (NODE)"},
		"by their name": {NodeNameSource{Name: true}, "NODE ", "metadata.name=NODE"},
	} {
		t.Run(name, func(t *testing.T) {
			s := newObjectScene(t, 3, test.in)
			of := func(text, node string) string { return strings.TrimSpace(strings.ReplaceAll(text, "NODE", node)) }
			object := func(node string) { s.object(of(test.object, node)) }
			a, b := s.existing[0], s.existing[1]
			object(a)
			object(b)
			object(s.existing[2])
			s.sweeper.WholeInterval = time.Hour
			step := func(want string, departed ...string) TargetReport {
				t.Helper()
				s.tick(s.target.GracePeriod/(minChecks-1) + 1)
				report := s.sweeper.Sweep(t.Context(), departed...)
				s.state(report, OK)
				s.equal("lists", s.lists(), want)
				if report.FromMemory != (want == "") {
					t.Errorf("from memory: %v", report.FromMemory)
				}
				return report
			}
			s.proxy.Reset()
			step("all")
			s.equal("nothing to do", s.verdicts(step("")),
				"KEEP0=Keep/NodeExists KEEP1=Keep/NodeExists KEEP2=Keep/NodeExists")

			// One leaves, and its Node goes.
			s.server.DeleteNode(t, a)
			aimed := of(test.at, a)
			for range minChecks - 1 {
				s.equal("waits", s.verdicts(step(aimed, a)),
					"KEEP0=Wait/Waiting KEEP1=Keep/NodeExists KEEP2=Keep/NodeExists")
			}
			s.equal("gone", s.verdicts(step(aimed)),
				"KEEP0=Remove/NodeGone KEEP1=Keep/NodeExists KEEP2=Keep/NodeExists")

			// It is written again, and one of a node that nobody has heard of, which only a whole list finds.
			object(a)
			object("stranger")
			s.equal("written again", s.verdicts(step(aimed)),
				"KEEP0=Wait/Waiting KEEP1=Keep/NodeExists KEEP2=Keep/NodeExists")
			s.tick(time.Hour)
			s.equal("a whole list", s.verdicts(step("all")),
				"KEEP0=Wait/Waiting KEEP1=Keep/NodeExists KEEP2=Keep/NodeExists stranger=Wait/Waiting")
			s.equal("only its agent left",
				s.verdicts(step(strings.Replace(of(test.at, a+",stranger"), "="+a+",", "="+a+"; metadata.name=", 1),
					b)),
				"KEEP0=Wait/Waiting KEEP1=Keep/NodeExists KEEP2=Keep/NodeExists stranger=Wait/Waiting")
		})
	}
}

// A list of certain nodes' objects that fails proves nothing, and the departed are looked for again; where the resource
// is gone, all is listed anew.
func TestObjectsOfCertainNodesFail(t *testing.T) {
	s := newObjectScene(t, 2, NodeNameSource{Name: true}, "KEEP0", "KEEP1")
	s.sweeper.WholeInterval = time.Hour
	s.sweeper.Sweep(t.Context())
	s.server.DeleteNode(t, s.existing[0])
	s.tick(answerFresh)
	s.wait()
	for name, test := range map[string]struct {
		fault *apiserver.Fault
		want  State
	}{
		"cut short": {&apiserver.Fault{Cut: true, CutAfter: 100}, Unavailable},
		"429":       {apiserver.Refuse(429, metav1.StatusReasonTooManyRequests, "busy"), Unavailable},
		"500":       {apiserver.Refuse(500, metav1.StatusReasonInternalError, "down"), Unavailable},
	} {
		s.proxy.SetFault(apiserver.On("LIST widgets."+s.target.Resource.Group, test.fault))
		if report := s.sweeper.Sweep(t.Context(), s.existing[0]); report.State != test.want || report.Removed() != 0 ||
			len(report.Resources) != 0 {
			t.Errorf("%s: %s (%s)", name, report.State, report.Message)
		}
	}
	s.proxy.SetFault(apiserver.On("LIST widgets."+s.target.Resource.Group,
		apiserver.Refuse(403, metav1.StatusReasonForbidden, "no")))
	s.state(s.sweeper.Sweep(t.Context()), Forbidden)
	s.proxy.SetFault(nil)
	s.proxy.Reset()
	report := s.sweeper.Sweep(t.Context())
	s.equal("lists", s.lists(), "all")
	s.equal("verdicts", s.verdicts(report), "KEEP0=Remove/NodeGone KEEP1=Keep/NodeExists")
	s.equal("left", s.objects(), "KEEP1")
}

// Random histories: with lists of certain nodes' objects no object of an existing node ever goes, and in the end the
// same are gone as with whole lists only.
func TestAimedAndWholeListsEndAlike(t *testing.T) {
	for seed := range uint64(3) {
		random := rand.New(rand.NewPCG(seed, 6))
		s := newObjectScene(t, 1, NodeNameSource{Label: "example.com/node"})
		s.sweeper.WholeInterval = time.Hour
		names := make([]string, 5)
		exists := map[string]bool{s.existing[0]: true}
		for i := range names {
			names[i] = apiserver.Unique("random")
		}
		made, departed, nodeOf := 0, map[string]bool{}, map[string]string{}
		write := func(name, node string) {
			s.server.Apply(t, s.target.Namespace,
				fmt.Sprintf("apiVersion: %s/v1\nkind: Widget\nmetadata: {name: %s, labels: {example.com/node: "+
					"%s}}\nspec: {n: %d}\n",
					s.target.Resource.Group, name, node, made))
			nodeOf[name], made = node, made+1
		}
		there := func() []string { return strings.Fields(s.objects()) }
		sweep := func() {
			before := there()
			report := s.sweeper.Sweep(t.Context(), slices.Collect(maps.Keys(departed))...)
			s.state(report, OK)
			after := there()
			for _, name := range before {
				if exists[nodeOf[name]] && !slices.Contains(after, name) {
					t.Fatalf("seed %d: %s of %s is gone, and its Node exists", seed, name, nodeOf[name])
				}
			}
		}
		write("anchor", s.existing[0])
		for range 60 {
			switch node := names[random.IntN(len(names))]; random.IntN(6) {
			case 0:
				if !exists[node] {
					s.server.CreateNodes(t, node)
					exists[node] = true
					delete(departed, node)
				}
			case 1:
				if exists[node] {
					s.server.DeleteNode(t, node)
					delete(exists, node)
					departed[node] = true
				}
			case 2, 3:
				write(fmt.Sprint("o", random.IntN(8)), node) // also one that moves from node to node
			case 4:
				s.tick(time.Duration(random.IntN(90)) * time.Second)
				sweep()
			case 5:
				departed[node] = true
				sweep()
			}
		}
		s.tick(time.Hour)
		s.settle()
		for _, name := range there() {
			if !exists[nodeOf[name]] {
				t.Errorf("seed %d: %s of %s is left", seed, name, nodeOf[name])
			}
		}
		for node := range exists {
			if node != s.existing[0] {
				s.server.DeleteNode(t, node)
			}
		}
	}
}

// An API group that disappears in the middle: of the list, so that nothing is decided; of the deletions, so that the
// pass ends.
func TestAnAPIGroupDisappears(t *testing.T) {
	s := newObjectScene(t, 1, NodeNameSource{Name: true}, "KEEP0", "gone-a", "gone-b", "gone-c")
	deleted := 0
	s.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
		if strings.HasPrefix(apiserver.Class(r), "DELETE widgets.") {
			if deleted++; deleted == 2 {
				s.server.Uninstall(t, s.target.Resource)
			}
		}
		return nil
	})
	report := s.sweep()
	s.state(report, NotInstalled)
	if deleted != 2 || report.Removed() != 1 {
		t.Errorf("%d deletions tried, %d removed", deleted, report.Removed())
	}
	s.equal("verdicts", s.verdicts(report),
		"gone-a=Remove/NodeGone gone-b=Keep/Unconfirmed gone-c=Remove/NodeGone KEEP0=Keep/NodeExists")
	s.state(s.sweep(), NotInstalled)

	s = newObjectScene(t, 1, NodeNameSource{Name: true}, "KEEP0", "gone")
	for i := range objectsPage {
		s.object(fmt.Sprint("gone-", i))
	}
	s.proxy.SetFault(func(r *http.Request) *apiserver.Fault {
		if r.URL.Query().Has("continue") && strings.HasPrefix(apiserver.Class(r), "LIST widgets") {
			s.server.Uninstall(t, s.target.Resource)
		}
		return nil
	})
	report = s.sweeper.Sweep(t.Context())
	s.state(report, NotInstalled)
	if len(report.Resources) != 0 {
		t.Errorf("decided on %d", len(report.Resources))
	}
}
