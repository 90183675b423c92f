package objects

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/verdict"
)

const (
	// maxOwners bounds the memory and requests for one object.
	maxOwners = 16
	// An owner that exists is read again after a quarter of the time since it was first read, within these bounds. Pod
	// garbage collection usually deletes it within a minute of its Node. Each check also lists the target's objects.
	minOwnerTTL = 10 * time.Second
	maxOwnerTTL = time.Hour
)

// sharedOwnerKinds own the objects of all nodes, and so protect none of them. For example, Node Feature Discovery makes
// a Namespace the owner of its topology objects.
var sharedOwnerKinds = []metav1.GroupKind{{Group: "apps", Kind: "DaemonSet"}, {Kind: "Namespace"}}

// owner is a pod or a Node.
type owner struct {
	kind string
	ref  kube.Ref
	uid  types.UID
}

// ownersToRead returns the owners that protect an object while they exist, or a decision to keep the object.
//
// Whoever can write the object chooses its owners, so they are read only if they are pods or Nodes, which every target
// may read. Any other reference keeps the object. The garbage collector removes the reference, or the whole object, once
// that owner is deleted.
func ownersToRead(obj *metav1.ObjectMeta, node string, ignoredKinds []metav1.GroupKind) ([]owner, verdict.Decision) {
	var owners []owner
	for _, ref := range obj.OwnerReferences {
		isOwnNode := isNode(ref) && ref.Name == node // the sweep checks that Node anyway
		if isOwnNode || hasKind(ref, sharedOwnerKinds) || hasKind(ref, ignoredKinds) {
			continue
		}

		o := owner{kind: ref.Kind, uid: types.UID(truncateName(string(ref.UID)))}
		switch {
		case len(validation.IsDNS1123Subdomain(ref.Name)) > 0: // such as ../secrets/x
		case isNode(ref):
			o.ref = kube.Ref{Resource: kube.Nodes, Name: ref.Name}
		case ref.APIVersion == "v1" && ref.Kind == "Pod" && obj.Namespace != "":
			o.ref = kube.Ref{Resource: kube.Pods, Namespace: obj.Namespace, Name: ref.Name}
		}
		if o.ref.Name == "" {
			message := fmt.Sprintf("the object has an owner reference to %s %s", truncateName(ref.Kind), truncateName(ref.Name))
			return nil, verdict.Keep.Because(verdict.OwnerExists, message)
		}
		owners = append(owners, o)
	}
	if len(owners) > maxOwners {
		return nil, verdict.Keep.Because(verdict.OwnerExists, "the object has too many owners to check")
	}
	return owners, verdict.Decision{}
}

func isNode(ref metav1.OwnerReference) bool { return ref.APIVersion == "v1" && ref.Kind == "Node" }

func hasKind(ref metav1.OwnerReference, kinds []metav1.GroupKind) bool {
	gv, err := schema.ParseGroupVersion(ref.APIVersion)
	return err == nil && slices.Contains(kinds, metav1.GroupKind{Group: gv.Group, Kind: ref.Kind})
}

// truncateName bounds the memory for an untrusted string. The limit exceeds the length of any valid name, so a truncated
// name stays invalid.
func truncateName(s string) string { return strings.Clone(s[:min(len(s), 300)]) }

type ownerState struct {
	exists    bool
	firstRead time.Time
	expires   time.Time // the result is valid for reads that start before this
}

// ownerChecker determines whether owners exist. It is not safe for concurrent use.
type ownerChecker struct {
	client *kube.Client
	cache  map[owner]ownerState

	now      time.Time          // when the current read of the target's objects started
	failures map[string][]error // consecutive failed requests since then, by kind
}

// reset must be called before each read of the target's objects.
func (c *ownerChecker) reset(now time.Time) {
	c.now = now
	c.failures = map[string][]error{}
	maps.DeleteFunc(c.cache, func(_ owner, s ownerState) bool { return now.Sub(s.expires) > maxOwnerTTL })
}

// checkCached returns a decision to keep an object if the cache shows that one of its owners exists, and when to check again.
func (c *ownerChecker) checkCached(owners []owner) (keep verdict.Decision, recheckAfter time.Duration) {
	for _, o := range owners {
		if state := c.cache[o]; state.exists && c.now.Before(state.expires) {
			message := fmt.Sprintf("the object is owned by %s %s, which exists", o.kind, o.ref.Name)
			// The lower bound keeps many owners, which expire at different times, from causing a list each.
			return verdict.Keep.Because(verdict.OwnerExists, message), max(state.expires.Sub(c.now), minOwnerTTL)
		}
	}
	return verdict.Decision{}, 0
}

// check is like checkCached, but keeps an object unless all of its owners are confirmed to be deleted. If an owner cannot be
// read, it also returns the error.
func (c *ownerChecker) check(ctx context.Context, owners []owner) (keep verdict.Decision, recheckAfter time.Duration, err error) {
	for _, o := range owners {
		exists, err := c.exists(ctx, o)
		if err != nil {
			message := fmt.Sprintf("cannot confirm that the owner %s %s is deleted: %v", o.kind, o.ref.Name, err)
			return verdict.Keep.Because(verdict.Unconfirmed, message), 0, err
		}
		if exists {
			break
		}
	}
	keep, recheckAfter = c.checkCached(owners)
	return keep, recheckAfter, nil
}

func (c *ownerChecker) exists(ctx context.Context, o owner) (bool, error) {
	previous, ok := c.cache[o]
	if ok && c.now.Before(previous.expires) {
		return previous.exists, nil
	}
	if errs := c.failures[o.kind]; len(errs) >= maxFailures {
		return false, errs[len(errs)-1]
	}

	obj, err := c.client.GetMetadata(ctx, o.ref)
	if err != nil && !kube.IsNotFound(err) {
		c.failures[o.kind] = append(c.failures[o.kind], err)
		return false, err
	}
	delete(c.failures, o.kind)
	exists := err == nil && obj.UID == o.uid

	firstRead := cmp.Or(previous.firstRead, c.now)
	ttl := maxOwnerTTL // a deleted UID never returns
	if exists {
		ttl = min(max(c.now.Sub(firstRead)/4, minOwnerTTL), maxOwnerTTL)
	}
	c.cache[o] = ownerState{exists: exists, firstRead: firstRead, expires: c.now.Add(ttl)}
	return exists, nil
}
