package noderecovery

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
)

// source is an InfrastructureSource with its observed state.
type source struct {
	InfrastructureSource
	connection
	listed     []sourceObject // result of the last list, until matchNodes
	listErr    error          // error of the last list
	generation int            // number of successful lists
	seen       map[types.NamespacedName]seenObject
	nonEmpty   bool // the last list had objects
	matched    bool // at least one of them matched a Node
}

// seenObject records an object that matched a Node.
type seenObject struct {
	uid, providerID string
	first, last     int // generations in which it was first and last observed
}

// sourceObject is a seenObject with its name.
type sourceObject struct {
	types.NamespacedName
	seenObject
}

// refresh lists the source's objects into s.listed, or sets s.listErr.
func (s *source) refresh(ctx context.Context) {
	s.reset()
	client, err := s.getClient()
	if err == nil {
		s.listed, err = s.listObjects(ctx, client)
	}
	s.listErr = s.recordError(err)
	if client != nil && err != nil && ctx.Err() == nil {
		s.listErr = s.explainListError(ctx, client, err)
	}
}

// explainListError adds the cause and remedy to a list error.
func (s *source) explainListError(ctx context.Context, client *kube.Client, err error) error {
	target := &status.Target{Resource: s.Resource, Namespace: s.Namespace}
	return kube.Explain(status.DiagnoseNotServed(ctx, client, target, err), s.rule())
}

// listObjects returns all objects of the source. It never returns a partial list.
func (s *source) listObjects(ctx context.Context, client *kube.Client) (objects []sourceObject, err error) {
	add := func(o sourceObject, err error) error {
		objects = append(objects, o)
		return err
	}
	collection := kube.Ref{Resource: s.Resource, Namespace: s.Namespace}
	opts := metav1.ListOptions{Limit: nodePageSize}
	if s.Annotation == "" {
		err = kube.Each(ctx, client, collection, opts, func(raw *json.RawMessage) error { return add(s.parseObject(*raw)) })
	} else {
		err = kube.EachMetadata(ctx, client, collection, opts, func(m *metav1.PartialObjectMetadata) error {
			return add(newSourceObject(m))
		})
	}
	if err != nil {
		return nil, err
	}
	return objects, nil
}

func newSourceObject(m *metav1.PartialObjectMetadata) (sourceObject, error) {
	if m.Name == "" || m.UID == "" {
		return sourceObject{}, errors.New("an object has no name or UID")
	}
	return sourceObject{types.NamespacedName{Namespace: m.Namespace, Name: m.Name}, seenObject{uid: string(m.UID)}}, nil
}

// rule returns the RBAC rule for reading the source.
func (s *InfrastructureSource) rule() kube.Rule {
	return kube.Allow(s.Namespace, s.Resource.Group, s.Resource.Resource, "get", "list")
}

// matchNodes records the listed objects that belong to a Node, and forgets earlier ones whose Node no longer exists.
// It does nothing if the last list failed.
func (s *source) matchNodes(nodes []NodeView) {
	if s.listErr != nil {
		return
	}
	providerIDs := map[string]bool{}
	annotatedNames := map[types.NamespacedName]bool{}
	for k := range nodes {
		if name, ok, _ := s.objectFromAnnotation(&nodes[k]); ok {
			annotatedNames[name] = true
		}
		providerIDs[nodes[k].ProviderID] = true
	}
	delete(providerIDs, "") // empty provider IDs never match
	belongsToNode := func(name types.NamespacedName, o seenObject) bool {
		return annotatedNames[name] || (s.Annotation == "" && providerIDs[o.providerID])
	}
	maps.DeleteFunc(s.seen, func(name types.NamespacedName, o seenObject) bool { return !belongsToNode(name, o) })
	s.generation++
	s.nonEmpty = len(s.listed) > 0
	s.matched = false
	for _, o := range s.listed {
		if belongsToNode(o.NamespacedName, o.seenObject) {
			s.matched = true
			s.observeObject(o)
		}
	}
	s.listed = nil
}

// observeObject records that an object exists in the current generation.
func (s *source) observeObject(o sourceObject) {
	o.first, o.last = s.generation, s.generation
	if prev, seen := s.seen[o.NamespacedName]; seen && prev.uid == o.uid {
		o.first = prev.first
	}
	s.seen[o.NamespacedName] = o.seenObject
}

// parseObject extracts the identity and provider ID from an object's JSON.
func (s *source) parseObject(raw json.RawMessage) (sourceObject, error) {
	var m metav1.PartialObjectMetadata
	if err := json.Unmarshal(raw, &m); err != nil {
		return sourceObject{}, err
	}
	o, err := newSourceObject(&m)
	if s.Annotation == "" {
		if value, err := document.Lookup(raw, s.ProviderID); err == nil && value != nil {
			_ = json.Unmarshal(value, &o.providerID) // non-string values are ignored
		}
	}
	return o, err
}

// checkNode determines whether the Node's machine exists by reading the object that represents it. The state is
// InfrastructureNone if the source has no object for the Node.
func (s *source) checkNode(ctx context.Context, n *NodeView) machineStatus {
	name, ok, result := s.objectForNode(n)
	if !ok {
		return result
	}
	client, err := s.getClient()
	if err != nil {
		return cannotConfirm("%s: %v", s.Name, err)
	}
	var body json.RawMessage
	err = getObject(ctx, client, objectRef(s.Resource, name), &body)
	prev, seen := s.seen[name]
	switch {
	case kube.IsNotFound(err):
		switch {
		case s.DeletedWithNode: // its finalizer may have been removed while the machine is running
			return cannotConfirm("%s %s not found, although it should outlive the Node", s.Name, name)
		case !seen:
			return cannotConfirm("%s %s not found, and it was never observed", s.Name, name)
		case !s.verifyCluster(ctx, client, name):
			return cannotConfirm("%s %s not found, and no previously listed object remains to verify the cluster", s.Name, name)
		}
		return machineStatus{state: InfrastructureDeleted, message: fmt.Sprintf("%s %s was deleted", s.Name, name)}
	case err != nil:
		return cannotConfirm("%s: %v", s.Name, s.recordError(err))
	}
	o, err := s.parseObject(body)
	switch {
	case err != nil:
		return cannotConfirm("%s %s: %v", s.Name, name, err)
	case s.Annotation == "" && o.providerID != n.ProviderID:
		return cannotConfirm("%s %s now refers to another machine, %q", s.Name, name, o.providerID)
	case seen && prev.uid != o.uid && s.Annotation != "":
		return cannotConfirm("%s %s was recreated with a different UID", s.Name, name)
	}
	s.observeObject(o)
	state := InfrastructureExists
	if s.DeletedWithNode {
		state = InfrastructureDeletedWithNode
	}
	return machineStatus{state, fmt.Sprintf("%s %s exists", s.Name, name), s.Resource.Group}
}

// objectFromAnnotation returns the name of the object that the Node's annotation refers to. If the annotation is missing
// or invalid, ok is false and result holds the outcome of the check.
func (s *source) objectFromAnnotation(n *NodeView) (name types.NamespacedName, ok bool, result machineStatus) {
	text, ok := n.Annotations[s.Annotation]
	if s.Annotation == "" || !ok {
		return name, false, result
	}
	name.Namespace, name.Name, ok = strings.Cut(text, "/")
	// The namespace is empty for a cluster-scoped object.
	validNamespace := name.Namespace == "" || len(validation.IsDNS1123Label(name.Namespace)) == 0
	validName := len(validation.IsDNS1123Subdomain(name.Name)) == 0
	if !ok || !validNamespace || !validName {
		return name, false, cannotConfirm("%s: the Node's annotation %s is %q, not a valid namespace/name", s.Name, s.Annotation,
			text)
	}
	return name, true, result
}

// objectForNode returns the name of the object that represents the Node's machine. If there is none, found is false and
// result holds the outcome of the check: InfrastructureNone, or InfrastructureUnknown if the absence is inconclusive.
func (s *source) objectForNode(n *NodeView) (key types.NamespacedName, found bool, result machineStatus) {
	if s.Annotation != "" {
		return s.objectFromAnnotation(n)
	}
	if n.ProviderID == "" {
		return key, false, result
	}
	latestGeneration := 0
	for name, o := range s.seen { // prefer the most recently observed object
		if o.providerID == n.ProviderID && (!found || o.last > latestGeneration) {
			key = name
			found = true
			latestGeneration = o.last
		}
	}
	switch {
	case found:
	case s.listErr != nil:
		result = cannotConfirm("%s: %v", s.Name, s.listErr)
	case s.nonEmpty && !s.matched:
		result = cannotConfirm("%s: no object's %s matches a Node's providerID; check match.providerID", s.Name,
			s.ProviderID)
	case s.DeletedWithNode && n.hasFinalizerOf(s.Resource.Group): // the object may have been force-deleted
		result = cannotConfirm("%s: the Node has a finalizer but no matching object", s.Name)
	case !s.nonEmpty:
		result = cannotConfirm("%s: no objects found, so the cluster cannot be verified", s.Name)
	}
	return key, found, result
}

// verifyCluster rules out that a NotFound came from the wrong cluster, for example after a kubeconfig change. It
// reports whether another object that was listed together with the missing one still exists with the same UID.
func (s *source) verifyCluster(ctx context.Context, client *kube.Client, missing types.NamespacedName) bool {
	tried := 0
	for name, other := range s.seen {
		inLatestList := other.last >= s.generation
		listedWithMissing := other.first <= s.seen[missing].last
		if name == missing || !inLatestList || !listedWithMissing {
			continue
		}
		if current, err := client.GetMetadata(ctx, objectRef(s.Resource, name)); err == nil && string(current.UID) == other.uid {
			return true
		}
		tried++
		if tried == maxClusterProbes {
			break
		}
	}
	return false
}
