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
	name       string         // for messages
	listed     []sourceObject // result of the last list, until matchNodes
	listErr    error          // error of the last list
	generation int            // number of successful lists
	// seen holds the objects that have matched a Node. A deleted object stays until its Node is deleted too.
	seen            map[types.NamespacedName]seenObject
	listHadObjects  bool // the last successful list was not empty
	listMatchedNode bool // at least one object of that list matched a Node
}

// seenObject records an object that matched a Node.
type seenObject struct {
	uid, providerID string
	// firstGeneration and lastGeneration are the values of source.generation when the object was first and last observed.
	firstGeneration, lastGeneration int
}

// sourceObject is a seenObject with its name.
type sourceObject struct {
	types.NamespacedName
	seenObject
}

// matchesByProviderID reports whether objects are matched with Nodes by provider ID rather than by a Node annotation.
func (s *source) matchesByProviderID() bool { return s.Annotation == "" }

// refresh creates a new client and lists the source's objects into s.listed. If either step fails, it sets s.listErr.
func (s *source) refresh(ctx context.Context) {
	s.reset()
	client, err := s.getClient()
	if err == nil {
		s.listed, err = s.listObjects(ctx, client)
	}
	s.listErr = s.recordError(err)

	// explainListError may send more requests to find the cause, so it needs a client and a live context.
	if err != nil && client != nil && ctx.Err() == nil {
		s.listErr = s.explainListError(ctx, client, err)
	}
}

// explainListError adds the cause and remedy to a list error, such as a resource that is not served or a missing RBAC rule.
func (s *source) explainListError(ctx context.Context, client *kube.Client, err error) error {
	target := &status.Target{Resource: s.Resource, Namespace: s.Namespace}
	diagnosed := status.DiagnoseNotServed(ctx, client, target, err)
	return kube.Explain(diagnosed, s.rule())
}

// listObjects returns all objects of the source. It requests only their metadata, unless it needs their provider IDs. It
// never returns a partial list.
func (s *source) listObjects(ctx context.Context, client *kube.Client) ([]sourceObject, error) {
	collection := kube.Ref{Resource: s.Resource, Namespace: s.Namespace}
	opts := metav1.ListOptions{Limit: nodePageSize}
	var objects []sourceObject
	var err error
	if s.matchesByProviderID() {
		err = kube.Each(ctx, client, collection, opts, func(raw *json.RawMessage) error {
			object, err := s.parseObject(*raw)
			objects = append(objects, object)
			return err
		})
	} else {
		err = kube.EachMetadata(ctx, client, collection, opts, func(metadata *metav1.PartialObjectMetadata) error {
			object, err := newSourceObject(metadata)
			objects = append(objects, object)
			return err
		})
	}
	if err != nil {
		return nil, err
	}
	return objects, nil
}

// newSourceObject returns an object's name and UID, without its provider ID. It fails if either is missing.
func newSourceObject(m *metav1.PartialObjectMetadata) (sourceObject, error) {
	if m.Name == "" || m.UID == "" {
		return sourceObject{}, errors.New("an object has no name or UID")
	}
	return sourceObject{
		NamespacedName: types.NamespacedName{Namespace: m.Namespace, Name: m.Name},
		seenObject:     seenObject{uid: string(m.UID)},
	}, nil
}

// rule returns the RBAC rule for reading the source.
func (s *InfrastructureSource) rule() kube.Rule {
	return kube.Allow(s.Namespace, s.Resource.Group, s.Resource.Resource, "get", "list")
}

// matchNodes matches s.listed, the last list of objects, with the Nodes, and then discards that list. It adds each
// object that belongs to a Node to s.seen, so that the source can later recognize the object's deletion. It removes an
// object from s.seen once no Node refers to the object. matchNodes does nothing if the list failed.
func (s *source) matchNodes(nodes []NodeView) {
	if s.listErr != nil {
		return
	}

	// Collect the provider IDs or object names that the Nodes refer to. Only one of the two maps is filled.
	providerIDs := map[string]bool{}
	annotatedNames := map[types.NamespacedName]bool{}
	for i := range nodes {
		node := &nodes[i]
		if s.matchesByProviderID() {
			if node.ProviderID != "" {
				providerIDs[node.ProviderID] = true
			}
		} else if name, found, _ := s.objectFromAnnotation(node); found {
			annotatedNames[name] = true
		}
	}
	belongsToNode := func(name types.NamespacedName, o seenObject) bool {
		return annotatedNames[name] || providerIDs[o.providerID]
	}
	maps.DeleteFunc(s.seen, func(name types.NamespacedName, o seenObject) bool { return !belongsToNode(name, o) })

	s.generation++
	s.listHadObjects = len(s.listed) > 0
	s.listMatchedNode = false
	for _, o := range s.listed {
		if belongsToNode(o.NamespacedName, o.seenObject) {
			s.listMatchedNode = true
			s.observeObject(o)
		}
	}
	s.listed = nil
}

// observeObject records in s.seen that an object exists as of the latest list. An object that was recreated with another
// UID counts as new.
func (s *source) observeObject(o sourceObject) {
	o.firstGeneration = s.generation
	o.lastGeneration = s.generation
	if prev, seen := s.seen[o.NamespacedName]; seen && prev.uid == o.uid {
		o.firstGeneration = prev.firstGeneration
	}
	s.seen[o.NamespacedName] = o.seenObject
}

// parseObject extracts the name and UID from an object's JSON, and the provider ID if the source matches by it. The
// provider ID stays empty if its field is missing or not a string.
func (s *source) parseObject(raw json.RawMessage) (sourceObject, error) {
	var metadata metav1.PartialObjectMetadata
	if err := json.Unmarshal(raw, &metadata); err != nil {
		return sourceObject{}, err
	}
	object, err := newSourceObject(&metadata)
	if err != nil {
		return sourceObject{}, err
	}

	if s.matchesByProviderID() {
		value, err := document.Lookup(raw, s.ProviderID)
		if err == nil && value != nil {
			_ = json.Unmarshal(value, &object.providerID)
		}
	}
	return object, nil
}

// checkNode determines whether the Node's machine exists by reading the object that represents it. The state is
// InfrastructureNone if the source has no object for the Node, and InfrastructureUnknown if the check is inconclusive.
func (s *source) checkNode(ctx context.Context, n *NodeView) machineStatus {
	name, found, err := s.objectForNode(n)
	if err != nil {
		return cannotConfirm("%s: %v", s.name, err)
	}
	if !found {
		return noMachineObject
	}

	client, err := s.getClient()
	if err != nil {
		return cannotConfirm("%s: %v", s.name, err)
	}
	var body json.RawMessage
	err = getObject(ctx, client, objectRef(s.Resource, name), &body)
	if kube.IsNotFound(err) {
		return s.checkMissingObject(ctx, client, name)
	}
	if err != nil {
		return cannotConfirm("%s: %v", s.name, s.recordError(err))
	}
	return s.checkExistingObject(n, name, body)
}

// checkMissingObject interprets a NotFound response for a Node's object. The machine counts as deleted only if all of
// the following hold. Otherwise, the result is inconclusive.
//   - The source has observed the object before.
//   - The client still points at the same cluster.
func (s *source) checkMissingObject(ctx context.Context, client *kube.Client, name types.NamespacedName) machineStatus {
	if _, seen := s.seen[name]; !seen {
		return cannotConfirm("%s %s not found, and it was never observed", s.name, name)
	}
	if !s.verifyCluster(ctx, client, name) {
		return cannotConfirm("%s %s not found, and no previously listed object remains to verify the cluster", s.name, name)
	}
	return machineStatus{state: InfrastructureDeleted, message: fmt.Sprintf("%s %s was deleted", s.name, name)}
}

// checkExistingObject interprets the JSON body of a Node's object. If the object still represents the Node's machine,
// checkExistingObject records the object in s.seen and reports that the machine exists. Otherwise, the result is
// inconclusive.
func (s *source) checkExistingObject(n *NodeView, name types.NamespacedName, body json.RawMessage) machineStatus {
	object, err := s.parseObject(body)
	if err != nil {
		return cannotConfirm("%s %s: %v", s.name, name, err)
	}
	// Check that the object still represents the same machine. A source that matches by annotation has no provider ID
	// to compare, so compare the object's UID instead.
	if s.matchesByProviderID() {
		if object.providerID != n.ProviderID {
			return cannotConfirm("%s %s now refers to another machine, %q", s.name, name, object.providerID)
		}
	} else if prev, seen := s.seen[name]; seen && prev.uid != object.uid {
		return cannotConfirm("%s %s was recreated with a different UID", s.name, name)
	}
	s.observeObject(object)
	return machineStatus{state: InfrastructureExists, message: fmt.Sprintf("%s %s exists", s.name, name)}
}

// objectForNode returns the name of the object that represents the Node's machine. found is false if the source has no
// object for the Node. It returns an error if it cannot tell.
func (s *source) objectForNode(n *NodeView) (name types.NamespacedName, found bool, err error) {
	if s.matchesByProviderID() {
		return s.objectFromProviderID(n)
	}
	return s.objectFromAnnotation(n)
}

// objectFromAnnotation returns the name of the object that the Node's annotation refers to. found is false if the Node
// lacks the annotation. It returns an error if the annotation is not a valid namespace/name.
func (s *source) objectFromAnnotation(n *NodeView) (key types.NamespacedName, found bool, err error) {
	value, annotated := n.Annotations[s.Annotation]
	if !annotated {
		return types.NamespacedName{}, false, nil
	}

	namespace, name, hasSlash := strings.Cut(value, "/")
	// The namespace is empty for a cluster-scoped object.
	validNamespace := namespace == "" || len(validation.IsDNS1123Label(namespace)) == 0
	validName := len(validation.IsDNS1123Subdomain(name)) == 0
	if !hasSlash || !validNamespace || !validName {
		return types.NamespacedName{}, false,
			fmt.Errorf("the Node's annotation %s is %q, not a valid namespace/name", s.Annotation, value)
	}
	return types.NamespacedName{Namespace: namespace, Name: name}, true, nil
}

// objectFromProviderID returns the name of the object that has the Node's provider ID. If several observed objects have
// that ID, the most recently observed object wins. If none does, the result found is false. The error is then non-nil
// if the last list does not prove that the Node has no object.
func (s *source) objectFromProviderID(n *NodeView) (name types.NamespacedName, found bool, err error) {
	if n.ProviderID == "" {
		return types.NamespacedName{}, false, nil
	}

	// Several objects match if the provider ID has moved. The highest lastGeneration marks the most recently observed one.
	latestGeneration := 0
	for seenName, o := range s.seen {
		if o.providerID != n.ProviderID {
			continue
		}
		if !found || o.lastGeneration > latestGeneration {
			name = seenName
			found = true
			latestGeneration = o.lastGeneration
		}
	}
	if !found {
		return types.NamespacedName{}, false, s.verifyNoObject(n)
	}
	return name, true, nil
}

// verifyNoObject handles a Node whose provider ID matches no observed object. It returns nil if the last list proves
// that the source has no object for the Node. Otherwise, the error explains why the list is inconclusive.
func (s *source) verifyNoObject(n *NodeView) error {
	switch {
	case s.listErr != nil:
		return s.listErr
	case s.listHadObjects && !s.listMatchedNode: // the configured field is probably wrong
		return fmt.Errorf("no object's %s matches a Node's providerID; check match.providerID", s.ProviderID)
	case !s.listHadObjects: // the client may point at the wrong cluster
		return errors.New("no objects found, so the cluster cannot be verified")
	}
	return nil
}

// verifyCluster reports whether the client still points at the cluster that held the missing object. A kubeconfig
// change, for example, could make a NotFound come from the wrong cluster.
//
// The proof is a second object that was listed together with the missing object, and that still exists with the same
// UID. verifyCluster reads at most maxClusterProbes objects.
func (s *source) verifyCluster(ctx context.Context, client *kube.Client, missing types.NamespacedName) bool {
	tried := 0
	for name, other := range s.seen {
		// A generation is the sequence number of a list of the source's objects.
		inLatestList := other.lastGeneration >= s.generation
		// Skip an object that first appeared after the missing object was last seen. The newer object could itself be
		// from the wrong cluster.
		listedWithMissing := other.firstGeneration <= s.seen[missing].lastGeneration
		if name == missing || !inLatestList || !listedWithMissing {
			continue
		}

		current, err := client.GetMetadata(ctx, objectRef(s.Resource, name))
		if err == nil && string(current.UID) == other.uid {
			return true
		}
		tried++
		if tried == maxClusterProbes {
			break
		}
	}
	return false
}
