package objects

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/util/validation"
	"k8s.io/client-go/rest"
	"k8s.io/utils/clock"

	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/status/verdict"
)

const (
	// maxOwnerTTL limits how long the state of an owner is cached.
	maxOwnerTTL = time.Hour
	// maxOwnerFailures is the number of failed requests per kind and namespace after which a read gives up on them.
	maxOwnerFailures = 5
)

type ownerKind struct{ apiVersion, kind string }

// ownerRef is an owner reference together with the namespace of the dependent.
type ownerRef struct {
	ownerKind
	namespace, name, uid string
}

func (o ownerRef) String() string { return o.kind + " " + o.name }

// ownerState is the cached result of reading an owner.
type ownerState struct {
	exists    bool
	firstRead time.Time
	expires   time.Time // the result is valid for reads that start no later than this
}

// ownerChecker determines whether the owners of objects exist. It is not safe for concurrent use.
type ownerChecker struct {
	client *kube.Client
	clock  clock.PassiveClock
	cache  map[ownerRef]ownerState

	// The remaining fields are reset for each read.
	now       time.Time
	resources map[ownerKind]discoveryResult
	failures  map[ownerScope][]error // consecutive failed requests
}

// discoveryResult is the outcome of looking up the resource for a kind of owner.
type discoveryResult struct {
	resource kube.APIResource
	err      error
}

// ownerScope groups the owners of one kind in one namespace. Requests for them tend to fail for the same reason.
type ownerScope struct {
	ownerKind
	namespace string
}

// reset must be called before each read of the target's objects. It forgets discovery results and failed requests, and
// drops the cached owners that expired more than maxOwnerTTL ago.
func (c *ownerChecker) reset() {
	c.now = c.clock.Now()
	c.resources = map[ownerKind]discoveryResult{}
	c.failures = map[ownerScope][]error{}
	maps.DeleteFunc(c.cache, func(_ ownerRef, s ownerState) bool { return c.now.Sub(s.expires) > maxOwnerTTL })
}

func keepForOwner(owner ownerRef) verdict.Decision {
	return verdict.Keep.Because(verdict.OwnerExists, "the object is owned by "+owner.String()+", which exists")
}

// checkCached returns a decision to keep the object if the cache shows that one of its owners exists, and otherwise the
// zero Decision. It sends no requests.
func (c *ownerChecker) checkCached(owners []ownerRef) verdict.Decision {
	for _, owner := range owners {
		if state := c.cache[owner]; state.exists && !c.now.After(state.expires) {
			return keepForOwner(owner)
		}
	}
	return verdict.Decision{}
}

// check returns a decision to keep an object, unless all of the object's owners are confirmed to be deleted. In that
// case, it returns the zero Decision.
//
// If an owner cannot be read, check also returns the error.
func (c *ownerChecker) check(ctx context.Context, owners []ownerRef) (verdict.Decision, error) {
	for _, owner := range owners {
		exists, err := c.existsCached(ctx, owner)
		switch {
		case err != nil:
			message := fmt.Sprintf("cannot confirm that the owner %s is deleted: %v", owner, err)
			return verdict.Keep.Because(verdict.Unconfirmed, message), err
		case exists:
			return keepForOwner(owner), nil
		}
	}
	return verdict.Decision{}, nil
}

// existsCached is like exists, but reuses an earlier result until it expires. Errors are not cached.
func (c *ownerChecker) existsCached(ctx context.Context, owner ownerRef) (bool, error) {
	previous, ok := c.cache[owner]
	if ok && !c.now.After(previous.expires) {
		return previous.exists, nil
	}
	exists, err := c.exists(ctx, owner)
	if err != nil {
		return false, err
	}

	firstRead := cmp.Or(previous.firstRead, c.now)
	ttl := maxOwnerTTL // a deleted UID never returns
	if exists {
		// Cache the result for as long as the owner has been known to exist, which backs off exponentially. The first
		// checks are frequent because the pods of a deleted Node follow it within about a minute.
		ttl = min(ttl, c.now.Sub(firstRead))
	}
	c.cache[owner] = ownerState{exists: exists, firstRead: firstRead, expires: c.now.Add(ttl)}
	return exists, nil
}

// exists asks the API server whether an object with the owner's name and UID exists.
//
// Failures are counted for each kind and namespace of owners. After one 403 or maxOwnerFailures consecutive failures,
// exists stops reading such owners, and returns the last error until reset is called.
func (c *ownerChecker) exists(ctx context.Context, owner ownerRef) (bool, error) {
	ref, err := c.resolveOwner(ctx, owner)
	if err != nil {
		return false, err
	}

	scope := ownerScope{ownerKind: owner.ownerKind, namespace: ref.Namespace}
	errs := c.failures[scope]
	if len(errs) >= maxOwnerFailures || slices.ContainsFunc(errs, apierrors.IsForbidden) {
		return false, errs[len(errs)-1]
	}

	obj, err := c.client.GetMetadata(ctx, ref)
	notFound := kube.IsNotFound(err)
	if err != nil && !notFound {
		c.failures[scope] = append(c.failures[scope], err)
		return false, err
	}
	delete(c.failures, scope)
	if notFound {
		return false, nil
	}
	return string(obj.UID) == owner.uid, nil
}

// resolveOwner uses discovery to turn an owner reference into a kube.Ref for a request. It returns an error if the
// owner reference is invalid or names an uninstalled kind. Such an error affects only one object, so the error carries
// the state status.OK and does not fail the whole target.
func (c *ownerChecker) resolveOwner(ctx context.Context, owner ownerRef) (kube.Ref, error) {
	gv, err := schema.ParseGroupVersion(owner.apiVersion)
	if err != nil || slices.ContainsFunc([]string{gv.Group, gv.Version, owner.name}, isInvalidSegment) {
		return kube.Ref{}, status.Errorf(status.OK, "invalid owner reference to %.100q", owner)
	}
	resource, err := c.discoverResource(ctx, owner.ownerKind)
	if apierrors.IsNotFound(err) || meta.IsNoMatchError(err) {
		return kube.Ref{}, status.Errorf(status.OK, "the owner kind %s of %s is not installed", owner.kind, owner.apiVersion)
	}
	if err != nil {
		return kube.Ref{}, err
	}

	ref := kube.Ref{Resource: resource.GroupVersionResource, Name: owner.name}
	if !resource.Namespaced {
		return ref, nil
	}
	if owner.namespace == "" {
		return kube.Ref{}, status.Errorf(status.OK, "a cluster-scoped object cannot be owned by a %s, which is namespaced", owner.kind)
	}
	ref.Namespace = owner.namespace
	return ref, nil
}

// discoverResource returns the resource for a kind of owner. It remembers the result, even an error, until reset.
func (c *ownerChecker) discoverResource(ctx context.Context, kind ownerKind) (kube.APIResource, error) {
	result, ok := c.resources[kind]
	if !ok {
		result.resource, result.err = c.client.ResourceForKind(ctx, kind.apiVersion, kind.kind)
		c.resources[kind] = result
	}
	return result.resource, result.err
}

// isInvalidSegment reports whether s is too long for a name, or is unsafe as a segment of a URL path.
func isInvalidSegment(s string) bool {
	return len(s) > validation.DNS1123SubdomainMaxLength || len(rest.IsValidPathSegmentName(s)) > 0
}
