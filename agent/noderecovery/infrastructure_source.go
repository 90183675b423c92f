package noderecovery

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
)

// maxClusterProbes limits the objects that are read to rule out that a NotFound came from the wrong cluster.
const maxClusterProbes = 3

// source is an InfrastructureSource with its observed state.
type source struct {
	InfrastructureSource
	connection
	name       string         // for messages
	listed     []sourceObject // result of the last list, until matchNodes
	listErr    error          // error of the last list
	generation int            // number of successful lists
	// seen holds the objects that have matched a Node. A deleted object stays until its Node is deleted too.
	seen            map[types.NamespacedName]sourceObject
	listHadObjects  bool // the last successful list was not empty
	listMatchedNode bool // at least one object of that list matched a Node
}

// sourceObject is what a source remembers of an object.
type sourceObject struct {
	name            types.NamespacedName
	uid, providerID string
	// firstGeneration and lastGeneration are the values of source.generation when the object was first and last observed.
	firstGeneration, lastGeneration int
}

// refresh lists the source's objects into s.listed, or sets s.listErr.
func (s *source) refresh(ctx context.Context) {
	s.listed = nil
	s.reconnect()
	if s.err != nil {
		s.listErr = s.err
		return
	}

	var objects []sourceObject
	collection := kube.Ref{Resource: s.Resource, Namespace: s.Namespace}
	err := kube.Each(ctx, s.client, collection, metav1.ListOptions{Limit: pageSize}, func(raw *json.RawMessage) error {
		object, err := s.parseObject(*raw)
		objects = append(objects, object)
		return err
	})

	s.listErr = s.recordError(err)
	switch {
	case err == nil:
		s.listed = objects
	case ctx.Err() == nil: // finding the cause may take more requests
		target := &status.Target{Resource: s.Resource, Namespace: s.Namespace}
		s.listErr = kube.Explain(status.DiagnoseNotServed(ctx, s.client, target, err), s.rule())
	}
}

func (s *InfrastructureSource) rule() kube.Rule {
	return kube.Allow(s.Namespace, s.Resource.Group, s.Resource.Resource, "get", "list")
}

// matchNodes moves the listed objects that belong to a Node into s.seen, so that their deletion can be recognized later.
func (s *source) matchNodes(nodes []NodeView) {
	if s.listErr != nil {
		return
	}

	providerIDs := map[string]bool{}
	for i := range nodes {
		if id := nodes[i].ProviderID; id != "" {
			providerIDs[id] = true
		}
	}
	maps.DeleteFunc(s.seen, func(_ types.NamespacedName, o sourceObject) bool { return !providerIDs[o.providerID] })

	s.generation++
	s.listHadObjects = len(s.listed) > 0
	s.listMatchedNode = false
	for _, o := range s.listed {
		if providerIDs[o.providerID] {
			s.listMatchedNode = true
			s.observeObject(o)
		}
	}
	s.listed = nil
}

// observeObject records that an object exists as of the latest list. An object with another UID counts as new.
func (s *source) observeObject(o sourceObject) {
	o.firstGeneration = s.generation
	o.lastGeneration = s.generation
	if prev, seen := s.seen[o.name]; seen && prev.uid == o.uid {
		o.firstGeneration = prev.firstGeneration
	}
	s.seen[o.name] = o
}

// parseObject leaves the provider ID empty if its field is missing or not a string.
func (s *source) parseObject(raw json.RawMessage) (sourceObject, error) {
	metadata, err := kube.DecodeMetadata(raw)
	if err != nil {
		return sourceObject{}, err
	}
	if metadata.Name == "" || metadata.UID == "" {
		return sourceObject{}, errors.New("an object has no name or UID")
	}

	object := sourceObject{name: types.NamespacedName{Namespace: metadata.Namespace, Name: metadata.Name}, uid: string(metadata.UID)}
	if value, err := document.Lookup(raw, s.ProviderID); err == nil && value != nil {
		_ = json.Unmarshal(value, &object.providerID)
	}
	return object, nil
}

// checkNode reads the object that represents the Node's machine. NotFound confirms a deletion only if the object was
// observed before, and the client still points at the same cluster.
func (s *source) checkNode(ctx context.Context, n *NodeView) machineStatus {
	name, found, err := s.objectFromProviderID(n)
	switch {
	case err != nil:
		return cannotConfirm("%s: %w", s.name, err)
	case !found:
		return machineStatus{state: InfrastructureNone}
	case s.err != nil:
		return cannotConfirm("%s: %w", s.name, s.err)
	}

	var body json.RawMessage
	err = getObject(ctx, s.client, objectRef(s.Resource, name), &body)
	if kube.IsNotFound(err) {
		if !s.verifyCluster(ctx, s.seen[name]) {
			return cannotConfirm("%s %s not found, and no previously listed object remains to verify the cluster", s.name, name)
		}
		return machineStatus{state: InfrastructureDeleted, message: fmt.Sprintf("%s %s was deleted", s.name, name)}
	}
	if err != nil {
		return cannotConfirm("%s: %w", s.name, s.recordError(err))
	}

	object, err := s.parseObject(body)
	switch {
	case err != nil:
		return cannotConfirm("%s %s: %w", s.name, name, err)
	case object.providerID != n.ProviderID:
		return cannotConfirm("%s %s now refers to another machine, %q", s.name, name, object.providerID)
	}
	s.observeObject(object)
	return machineStatus{state: InfrastructureExists, message: fmt.Sprintf("%s %s exists", s.name, name)}
}

// objectFromProviderID returns an error if it finds no object, unless the last list proves that the Node has none.
func (s *source) objectFromProviderID(n *NodeView) (name types.NamespacedName, found bool, err error) {
	if n.ProviderID == "" {
		return name, false, nil
	}

	// Several objects match if the provider ID has moved. The most recently observed one wins.
	for _, o := range s.seen {
		if o.providerID == n.ProviderID && (!found || o.lastGeneration > s.seen[name].lastGeneration) {
			name = o.name
			found = true
		}
	}
	switch {
	case found:
		return name, true, nil
	case s.listErr != nil:
		return name, false, s.listErr
	case !s.listHadObjects: // the client may point at the wrong cluster
		return name, false, errors.New("no objects found, so the cluster cannot be verified")
	case !s.listMatchedNode: // the configured field is probably wrong
		return name, false, fmt.Errorf("no object's %s matches a Node's providerID; check match.providerID", s.ProviderID)
	}
	return name, false, nil
}

// verifyCluster reports whether the client still points at the cluster that held the missing object, which a kubeconfig
// change could alter. The proof is a second object that was listed together with it, and still has the same UID.
func (s *source) verifyCluster(ctx context.Context, missing sourceObject) bool {
	tried := 0
	for name, other := range s.seen {
		// An object that first appeared after the missing one was last seen could itself be from the wrong cluster.
		if name == missing.name || other.lastGeneration < s.generation || other.firstGeneration > missing.lastGeneration {
			continue
		}
		current, err := s.client.GetMetadata(ctx, objectRef(s.Resource, name))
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
