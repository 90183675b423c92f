package objects

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/verdict"
)

const (
	// maxNameLength truncates untrusted strings to bound memory. It exceeds the length of any valid name, so a
	// truncated name stays invalid.
	maxNameLength = 300
	// maxOwners bounds the memory and requests for one object.
	maxOwners = 16
)

// newItem returns the Item for an object, with its node name and the checks that can keep it, such as its finalizers,
// owners and Lease expiry. raw is the object's JSON, which is required only for Leases, and if the node name is outside
// the metadata. It returns an error if the object lacks a field that is needed to delete it safely.
func (s *Store) newItem(obj *metav1.ObjectMeta, raw json.RawMessage) (*status.Item, error) {
	if obj.Name == "" || obj.UID == "" || obj.ResourceVersion == "" {
		return nil, errors.New("an item has no name, uid or resourceVersion")
	}
	value := nodeField(s.field, obj, raw)
	node := truncateName(document.FirstGroup(s.target.Objects.NodeName.Pattern, value))
	// The writer of a label may have shortened a long node name to fit the limit for label values.
	mayBeTruncated := s.nodeLabel() != "" && len(value) >= document.TruncatedLabelLength
	item := &status.Item{
		ID:        obj.Namespace + "/" + obj.Name,
		Node:      node,
		Truncated: mayBeTruncated,
		Object: &corev1.ObjectReference{
			Namespace:       obj.Namespace,
			Name:            obj.Name,
			UID:             obj.UID,
			ResourceVersion: obj.ResourceVersion,
		},
		Paths:      []string{""}, // the empty path stands for the whole object
		Hash:       sha256.Sum256([]byte(string(obj.UID) + " " + obj.ResourceVersion + " " + node)),
		Protection: checkProtection(obj, s.target.Objects),
	}

	// The checks below use cmp.Or, so that the first reason to keep the object is the one that is reported.
	var leaseExpiry time.Time // zero unless the object is a Lease that a kubelet has renewed
	if obj.Namespace == corev1.NamespaceNodeLease && mayHoldNodeLeases(&s.target) {
		var decision verdict.Decision
		leaseExpiry, decision = checkNodeLease(raw)
		item.Protection = cmp.Or(item.Protection, decision)
	}

	owners := s.protectingOwners(obj, node)
	switch {
	case len(owners) > maxOwners:
		tooMany := verdict.Keep.Because(verdict.OwnerExists, "the object has too many owners to check")
		item.Protection = cmp.Or(item.Protection, tooMany)
	case len(owners) > 0 || !leaseExpiry.IsZero():
		item.Protection = cmp.Or(item.Protection, s.owners.checkCached(owners))
		// An unexpired Lease is not a Protection, because the Leases of live nodes must count toward maxStale.
		item.CheckBlockers = func(ctx context.Context) (verdict.Decision, error) {
			return s.checkBlockers(ctx, leaseExpiry, owners)
		}
	}
	return item, nil
}

// protectingOwners returns the owners that protect an object for as long as they exist. It leaves out:
//   - the object's own Node, because the sweep checks that Node anyway;
//   - owners that all nodes share, because those exist long after a node is deleted.
func (s *Store) protectingOwners(obj *metav1.ObjectMeta, node string) []ownerRef {
	var owners []ownerRef
	for _, ref := range obj.OwnerReferences {
		isOwnNode := isNode(ref) && ref.Name == node
		isSharedOwner := outlivesNodes(ref) || hasKind(ref, s.target.Objects.IgnoreOwnerKinds)
		if isOwnNode || isSharedOwner {
			continue
		}
		owners = append(owners, ownerRef{
			ownerKind: ownerKind{apiVersion: truncateName(ref.APIVersion), kind: truncateName(ref.Kind)},
			namespace: obj.Namespace,
			name:      truncateName(ref.Name),
			uid:       truncateName(string(ref.UID)),
		})
	}
	return owners
}

// checkBlockers returns a decision to keep a stale object if it is a Lease that has not expired, or if one of its
// owners may still exist. Otherwise, it returns the zero Decision.
func (s *Store) checkBlockers(ctx context.Context, leaseExpiry time.Time, owners []ownerRef) (verdict.Decision, error) {
	if s.clock.Now().Before(leaseExpiry) {
		message := "the Lease expires at " + leaseExpiry.UTC().Format(time.RFC3339)
		return verdict.Keep.Because(verdict.LeaseNotExpired, message), nil
	}
	return s.owners.check(ctx, owners)
}

// NodeName returns the name of the node that an object belongs to, or "". raw is the JSON of the object.
func NodeName(source *status.NodeNameSource, obj *metav1.ObjectMeta, raw json.RawMessage) string {
	return document.FirstGroup(source.Pattern, nodeField(source.Path(), obj, raw))
}

// truncateName returns the first maxNameLength bytes of s. It copies them, so that s can be garbage collected.
func truncateName(s string) string { return strings.Clone(s[:min(len(s), maxNameLength)]) }

// nodeLabel returns the key of the label that holds the node name, or "" if another field holds it.
func (s *Store) nodeLabel() string {
	if len(s.field) == 3 && s.field[0] == "metadata" && s.field[1] == "labels" {
		return s.field[2]
	}
	return ""
}

// nodeField returns the value of the field that holds the node name, or "" if it is missing or not a string. field must
// satisfy status.CanNameNode. Metadata fields are read from obj, and all others from raw, the JSON of the object.
func nodeField(field document.FieldPath, obj *metav1.ObjectMeta, raw json.RawMessage) string {
	if field[0] != "metadata" {
		return document.LookupString(raw, field)
	}
	switch field[1] {
	case "name":
		return obj.Name
	case "namespace":
		return obj.Namespace
	case "labels":
		return obj.Labels[field[2]]
	case "annotations":
		return obj.Annotations[field[2]]
	case "ownerReferences":
		if i := slices.IndexFunc(obj.OwnerReferences, isNode); i >= 0 {
			return obj.OwnerReferences[i].Name
		}
	}
	return ""
}

func isNode(ref metav1.OwnerReference) bool { return ref.APIVersion == "v1" && ref.Kind == "Node" }

// outlivesNodes reports whether an owner is shared by the objects of all nodes, and so does not protect any of them.
// For example, Node Feature Discovery makes a Namespace the owner of its topology objects.
func outlivesNodes(ref metav1.OwnerReference) bool {
	isDaemonSet := ref.Kind == "DaemonSet" && strings.HasPrefix(ref.APIVersion, "apps/")
	isNamespace := ref.Kind == "Namespace" && ref.APIVersion == "v1"
	return isDaemonSet || isNamespace
}

// hasKind reports whether an owner has one of the kinds, in any version.
func hasKind(ref metav1.OwnerReference, kinds []metav1.GroupKind) bool {
	gv, err := schema.ParseGroupVersion(ref.APIVersion)
	return err == nil && slices.Contains(kinds, metav1.GroupKind{Group: gv.Group, Kind: ref.Kind})
}
