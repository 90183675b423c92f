package objects

import (
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/document"
)

// newItem requires raw, the JSON of the object, only for Leases and if the node name is outside the metadata.
func (s *Store) newItem(obj *metav1.ObjectMeta, raw json.RawMessage) (*status.Item, error) {
	if obj.Name == "" || obj.UID == "" || obj.ResourceVersion == "" {
		return nil, errors.New("a listed object has no name, uid or resourceVersion")
	}
	value := nodeField(s.field, obj, raw)
	node := truncateName(document.FirstGroup(s.target.Objects.NodeName.Pattern, value))
	inLabel := s.field[0] == "metadata" && s.field[1] == "labels"
	item := &status.Item{
		ID:        obj.Namespace + "/" + obj.Name,
		Node:      node,
		Truncated: inLabel && len(value) >= document.TruncatedLabelLength,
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

	if obj.Namespace == corev1.NamespaceNodeLease && mayHoldNodeLeases(&s.target) {
		var decision verdict.Decision
		item.LeaseExpiry, decision = checkNodeLease(raw)
		item.Protection = cmp.Or(item.Protection, decision)
	}
	if !s.target.ReportOnly { // owners make no difference to such a target
		item.Protection = cmp.Or(item.Protection, checkOwners(obj, node, s.target.Objects.IgnoreOwnerKinds))
	}
	if s.backsUp() && s.undo.Backup.IsTooLarge(item) {
		item.Protection = cmp.Or(item.Protection, s.target.KeepTooLarge(item))
	}
	return item, nil
}

// truncateName bounds the memory for an untrusted string. The limit exceeds the length of any valid name, so a truncated
// name stays invalid.
func truncateName(s string) string { return strings.Clone(s[:min(len(s), 300)]) }

// NodeName returns the name of the node that an object belongs to, or "". raw is the JSON of the object.
func NodeName(source *status.NodeNameSource, obj *metav1.ObjectMeta, raw json.RawMessage) string {
	return document.FirstGroup(source.Pattern, nodeField(source.Path(), obj, raw))
}

// nodeField returns "" if the field, which must satisfy status.CanNameNode, is missing or not a string.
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
