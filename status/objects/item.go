package objects

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/verdict"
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

	if s.target.ReportOnly {
		return item, nil // its owners make no difference
	}

	owners, keep := ownersToRead(obj, node, s.target.Objects.IgnoreOwnerKinds)
	item.Protection = cmp.Or(item.Protection, keep, s.owners.checkCached(owners))
	if len(owners) > 0 || !leaseExpiry.IsZero() {
		// An unexpired Lease is not a Protection, because the Leases of live nodes must count toward maxStale.
		item.CheckBlockers = func(ctx context.Context) (verdict.Decision, error) {
			if s.clock.Now().Before(leaseExpiry) {
				return verdict.Keep.Because(verdict.LeaseNotExpired, "the Lease expires at "+leaseExpiry.UTC().Format(time.RFC3339)), nil
			}
			return s.owners.check(ctx, owners)
		}
	}
	return item, nil
}

// NodeName returns the name of the node that an object belongs to, or "". raw is the JSON of the object.
func NodeName(source *status.NodeNameSource, obj *metav1.ObjectMeta, raw json.RawMessage) string {
	return document.FirstGroup(source.Pattern, nodeField(source.Path(), obj, raw))
}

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
