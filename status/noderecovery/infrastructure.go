package noderecovery

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kubeapi"
)

// An InfrastructureSource is a resource with an object for each Node's machine.
type InfrastructureSource struct {
	Name      string // what messages call it
	Resource  schema.GroupVersionResource
	Namespace string // empty: all
	// ProviderID is the field of the object that equals the Node's spec.providerID; empty: Annotation.
	ProviderID document.FieldPath
	// Annotation is the key of the Node's annotation that has the object's namespace/name.
	Annotation string
	// EndsWithNode: the object goes after its Node. Whoever has written it ends the machine when the Node is deleted,
	// by a finalizer of the Node. So the object exists whether or not the machine lives.
	EndsWithNode bool
	// Open makes the way to the cluster that has the objects. It is called in each pass, so that a changed kubeconfig
	// counts; nil: the Nodes' own cluster.
	Open func() (*kubeapi.Client, error)
}

// proofMachines is how many other objects are asked for until one shows that a cluster is the one that had the missing
// one. A 404 from the wrong cluster looks just the same.
const proofMachines = 3

// An infrastructureAnswer is whether a Node's machine exists, and what shows it.
type infrastructureAnswer struct {
	state InfrastructureState
	why   string
	group string // of InfrastructureEndsWithNode: the API group of the object
}

func cannotConfirm(format string, args ...any) infrastructureAnswer {
	return infrastructureAnswer{state: InfrastructureUnknown, why: fmt.Sprintf(format, args...)}
}

// A way leads to an API server that knows of machines. For the rest of a pass it is given up when nobody answers: a
// cluster out of reach must not take so long for each Node that nothing is done about any.
type way struct {
	open   func() (*kubeapi.Client, error)
	client *kubeapi.Client
	err    error
}

func (w *way) begin() { w.client, w.err = nil, nil }

func (w *way) to() (*kubeapi.Client, error) {
	if w.client == nil && w.err == nil {
		w.client, w.err = w.open()
	}
	return w.client, w.err
}

// failed takes in why a request failed, and returns it.
func (w *way) failed(err error) error {
	var failure *kubeapi.Error
	if errors.As(err, &failure) && failure.Retryable() {
		w.err = err
	}
	return err
}

// An infrastructure knows the objects that stand for Nodes' machines, as far as it has seen them. It is not safe for
// concurrent use.
type infrastructure struct {
	machines  way                                        // to Cluster API's Machines
	elsewhere bool                                       // these are in another cluster
	refs      map[types.NamespacedName]infrastructureRef // of the Machines that were seen
	sources   []*source
}

func newInfrastructure(own *kubeapi.Client, machines func() (*kubeapi.Client, error),
	sources []InfrastructureSource) *infrastructure {
	ownClient := func() (*kubeapi.Client, error) { return own, nil }
	i := &infrastructure{machines: way{open: machines}, elsewhere: machines != nil,
		refs: map[types.NamespacedName]infrastructureRef{}}
	if machines == nil {
		i.machines.open = ownClient
	}
	for _, s := range sources {
		next := &source{InfrastructureSource: s, way: way{open: s.Open}, seen: map[types.NamespacedName]seenObject{}}
		if s.Open == nil {
			next.open = ownClient
		}
		i.sources = append(i.sources, next)
	}
	return i
}

// learn begins a pass: it lists the sources' objects, so that one that is missing later is known to have been there.
// What it returns is why some were not, for people.
func (i *infrastructure) learn(ctx context.Context) (problems []string) {
	i.machines.begin()
	if i.elsewhere {
		if _, _, err := i.machinesResource(ctx); err != nil {
			problems = append(problems, fmt.Sprintf("clusterAPI: %v", err))
		}
	}
	for _, s := range i.sources {
		if s.learn(ctx); s.listErr != nil {
			problems = append(problems, fmt.Sprintf("infrastructure %s: %v", s.Name, s.listErr))
		}
	}
	return problems
}

// match takes in which Nodes there are; what stands for none of them is forgotten.
func (i *infrastructure) match(nodes []NodeView) {
	machines := map[types.NamespacedName]bool{}
	for k := range nodes {
		if at, err := machineOf(&nodes[k]); err == nil {
			machines[at] = true
		}
	}
	maps.DeleteFunc(i.refs, func(at types.NamespacedName, _ infrastructureRef) bool { return !machines[at] })
	for _, s := range i.sources {
		s.match(nodes)
	}
}

// ask reports whether the Node's machine exists: it does if anything says so, and is gone only if nothing that knows of
// it is in doubt. others are Nodes whose machines may show that a cluster is the right one.
func (i *infrastructure) ask(ctx context.Context, n *NodeView, others []NodeView) infrastructureAnswer {
	var answers []infrastructureAnswer
	if n.Annotations[machineAnnotation] != "" {
		answers = append(answers, i.askMachine(ctx, n, others))
	}
	for _, s := range i.sources {
		answers = append(answers, s.ask(ctx, n))
	}
	for _, state := range []InfrastructureState{InfrastructureExists, InfrastructureUnknown, InfrastructureEndsWithNode,
		InfrastructureGone} {
		at := slices.IndexFunc(answers, func(a infrastructureAnswer) bool { return a.state == state })
		if at >= 0 {
			return answers[at]
		}
	}
	return infrastructureAnswer{}
}

// A source is an InfrastructureSource with what was seen of it.
type source struct {
	InfrastructureSource
	way
	present []sourceObject // at the last list, until they are matched
	listErr error          // why the last list failed
	lists   int            // how many have not
	seen    map[types.NamespacedName]seenObject
	any     bool // there was any object at the last list
	matched bool // and some of them stood for some Node
}

// A seenObject is an object that stood for a machine when it was seen.
type seenObject struct {
	uid, providerID string
	first, last     int // the lists that it was in
}

// A sourceObject is one object of a source.
type sourceObject struct {
	types.NamespacedName
	seenObject
}

func (s *source) learn(ctx context.Context) {
	s.begin()
	client, err := s.to()
	if err == nil {
		l := kubeapi.Listing{Resource: s.Resource, Namespace: s.Namespace, Full: s.Annotation == "",
			Page: nodesWholePage}
		s.present, err = kubeapi.List(ctx, client, l, s.item)
	}
	if s.listErr = s.failed(err); client != nil && err != nil && ctx.Err() == nil {
		s.listErr = s.explain(ctx, client, err)
	}
}

// explain says what to do about a list that failed.
func (s *source) explain(ctx context.Context, client *kubeapi.Client, err error) error {
	var failure *kubeapi.Error
	switch {
	case !errors.As(err, &failure) || failure.Status == nil && failure.Code != http.StatusNotFound:
		return err
	case failure.ByRBAC():
		return errors.New(failure.Explain(s.rule()))
	}
	_, text := status.StateOf(ctx, client, &status.Target{Resource: s.Resource, Namespace: s.Namespace,
		Objects: &status.Objects{}}, err)
	return errors.New(text)
}

// rule is what reading the source needs.
func (s *InfrastructureSource) rule() kubeapi.Rule {
	return kubeapi.Allow(s.Namespace, s.Resource.Group, s.Resource.Resource, "get", "list")
}

func (s *source) match(nodes []NodeView) {
	if s.listErr != nil {
		return
	}
	ids, names := map[string]bool{}, map[types.NamespacedName]bool{}
	for k := range nodes {
		if name, ok, _ := s.named(&nodes[k]); ok {
			names[name] = true
		}
		ids[nodes[k].ProviderID] = true
	}
	delete(ids, "") // neither a Node's nor an object's says anything
	stands := func(name types.NamespacedName, o seenObject) bool {
		return names[name] || s.Annotation == "" && ids[o.providerID]
	}
	maps.DeleteFunc(s.seen, func(name types.NamespacedName, o seenObject) bool { return !stands(name, o) })
	s.lists++
	s.any, s.matched = len(s.present) > 0, false
	for _, o := range s.present {
		if stands(o.NamespacedName, o.seenObject) {
			s.matched = true
			s.saw(o)
		}
	}
	s.present = nil
}

// saw remembers an object that is there.
func (s *source) saw(o sourceObject) {
	o.first, o.last = s.lists, s.lists
	if was, seen := s.seen[o.NamespacedName]; seen && was.uid == o.uid {
		o.first = was.first
	}
	s.seen[o.NamespacedName] = o.seenObject
}

// item reads one object of the source.
func (s *source) item(d *json.Decoder) (sourceObject, error) {
	var whole json.RawMessage
	if err := d.Decode(&whole); err != nil {
		return sourceObject{}, err
	}
	var head struct {
		Metadata kubeapi.Object `json:"metadata"`
	}
	if err := json.Unmarshal(whole, &head); err != nil {
		return sourceObject{}, err
	}
	m := head.Metadata
	if m.Name == "" || m.UID == "" {
		return sourceObject{}, errors.New("an object has no name or no uid")
	}
	o := sourceObject{types.NamespacedName{Namespace: m.Namespace, Name: m.Name}, seenObject{uid: m.UID}}
	if s.Annotation == "" {
		if value, err := document.Lookup(whole, s.ProviderID); err == nil && value != nil {
			_ = json.Unmarshal(value, &o.providerID) // what is no string is no providerID
		}
	}
	return o, nil
}

// ask reports whether the source's object for the Node exists; InfrastructureNone: there is none for it.
func (s *source) ask(ctx context.Context, n *NodeView) infrastructureAnswer {
	name, ok, answer := s.objectOf(n)
	if !ok {
		return answer
	}
	client, err := s.to()
	if err != nil {
		return cannotConfirm("%s: %v", s.Name, err)
	}
	body, err := client.Do(ctx, kubeapi.BriefGet(s.Resource, name, false))
	was, seen := s.seen[name]
	switch {
	case kubeapi.NotFound(err):
		switch {
		case s.EndsWithNode: // its finalizer was taken off, say, and the machine runs on
			return cannotConfirm("%s %s is not there, though it should go after the Node", s.Name, name)
		case !seen:
			return cannotConfirm("%s %s is not there, and never was while this agent looked", s.Name, name)
		case !s.proved(ctx, client, name):
			return cannotConfirm("%s %s is not there, but no other object that was there with it shows that this is "+
				"still the cluster that had it", s.Name, name)
		}
		return infrastructureAnswer{state: InfrastructureGone, why: fmt.Sprintf("%s %s is gone", s.Name, name)}
	case err != nil:
		return cannotConfirm("%s: %v", s.Name, s.failed(err))
	}
	o, err := s.item(json.NewDecoder(strings.NewReader(string(body))))
	switch {
	case err != nil:
		return cannotConfirm("%s %s: %v", s.Name, name, err)
	case s.Annotation == "" && o.providerID != n.ProviderID:
		return cannotConfirm("%s %s stands for another machine now, %q", s.Name, name, o.providerID)
	case seen && was.uid != o.uid && s.Annotation != "":
		return cannotConfirm("%s %s is another one of this name now", s.Name, name)
	}
	s.saw(o)
	state := InfrastructureExists
	if s.EndsWithNode {
		state = InfrastructureEndsWithNode
	}
	return infrastructureAnswer{state, fmt.Sprintf("%s %s is there", s.Name, name), s.Resource.Group}
}

// named is the object that a Node's annotation names; false: none, and the answer is given.
func (s *source) named(n *NodeView) (name types.NamespacedName, ok bool, answer infrastructureAnswer) {
	text, has := n.Annotations[s.Annotation]
	if s.Annotation == "" || !has {
		return name, false, answer
	}
	name.Namespace, name.Name, ok = strings.Cut(text, "/")
	if !ok || name.Namespace != "" && len(validation.IsDNS1123Label(name.Namespace)) > 0 ||
		len(validation.IsDNS1123Subdomain(name.Name)) > 0 {
		return name, false, cannotConfirm("%s: the Node's annotation %s is %q, no namespace/name", s.Name, s.Annotation,
			text)
	}
	return name, true, answer
}

// objectOf is the object that stands for the Node; false: there is none to ask for, and the answer is given.
func (s *source) objectOf(n *NodeView) (at types.NamespacedName, found bool, answer infrastructureAnswer) {
	if s.Annotation != "" {
		return s.named(n)
	}
	if n.ProviderID == "" {
		return at, false, answer
	}
	last := 0
	for name, o := range s.seen { // one that is there counts more than one that was
		if o.providerID == n.ProviderID && (!found || o.last > last) {
			at, found, last = name, true, o.last
		}
	}
	switch {
	case found:
	case s.listErr != nil:
		answer = cannotConfirm("%s: %v", s.Name, s.listErr)
	case s.any && !s.matched:
		answer = cannotConfirm("%s: no object's %s is any Node's providerID; is match.providerID right?", s.Name,
			s.ProviderID)
	case s.EndsWithNode && n.heldBy(s.Resource.Group): // its own finalizer was taken off, say
		answer = cannotConfirm("%s: no object stands for the Node, though it has a finalizer", s.Name)
	case !s.any:
		answer = cannotConfirm("%s: there is no object at all, so nothing shows that this is the right cluster", s.Name)
	}
	return at, found, answer
}

// proved reports whether another object that was there together with the missing one still is: then this is the cluster
// that had that.
func (s *source) proved(ctx context.Context, client *kubeapi.Client, missing types.NamespacedName) bool {
	tried := 0
	for name, other := range s.seen {
		if name == missing || other.last < s.lists || other.first > s.seen[missing].last {
			continue
		}
		if now, err := client.Get(ctx, s.Resource, name); err == nil && now.UID == other.uid {
			return true
		}
		if tried++; tried == proofMachines {
			break
		}
	}
	return false
}
