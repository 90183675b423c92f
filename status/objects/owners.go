package objects

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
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
	// reportOnly is set if the target never deletes, and so does not need permission to read owners.
	reportOnly bool

	// The remaining fields are reset for each read.
	now       time.Time
	resources map[ownerKind]func() (kube.APIResource, error)
	failures  map[ownerRef][]error // by kind and namespace
}

// reset prepares for a new read. It forgets discovery results and failures, and drops long-expired cache entries.
func (c *ownerChecker) reset() {
	c.now = c.clock.Now()
	c.resources = map[ownerKind]func() (kube.APIResource, error){}
	c.failures = map[ownerRef][]error{}
	maps.DeleteFunc(c.cache, func(_ ownerRef, s ownerState) bool { return c.now.Sub(s.expires) > maxOwnerTTL })
}

func keepForOwner(owner ownerRef) verdict.Decision {
	return verdict.Keep.Because(verdict.OwnerExists, "the object is owned by "+owner.String()+", which exists")
}

// checkCached returns a decision to keep the object if an owner is already known to exist.
func (c *ownerChecker) checkCached(owners []ownerRef) verdict.Decision {
	for _, owner := range owners {
		if state := c.cache[owner]; state.exists && !c.now.After(state.expires) {
			return keepForOwner(owner)
		}
	}
	return verdict.Decision{}
}

// check returns a decision to keep the object unless all owners are deleted.
func (c *ownerChecker) check(ctx context.Context, owners []ownerRef) (verdict.Decision, error) {
	for _, owner := range owners {
		state, ok := c.cache[owner]
		if !ok || c.now.After(state.expires) {
			exists, err := c.exists(ctx, owner)
			if c.reportOnly && apierrors.IsForbidden(err) {
				return verdict.Keep.Because(verdict.OwnerExists, "the object is owned by "+owner.String()+", which unstale has no permission to read"), nil
			}
			if err != nil {
				return verdict.Keep.Because(verdict.Unconfirmed, fmt.Sprintf("cannot confirm that the owner %s is deleted: %v", owner, err)), err
			}
			state = ownerState{exists: exists, firstRead: cmp.Or(state.firstRead, c.now)}
			ttl := maxOwnerTTL // a deleted UID never returns
			if exists {
				// Back off exponentially. The pods of a deleted Node follow it within about a minute.
				ttl = min(ttl, c.now.Sub(state.firstRead))
			}
			state.expires = c.now.Add(ttl)
			c.cache[owner] = state
		}
		if state.exists {
			return keepForOwner(owner), nil
		}
	}
	return verdict.Decision{}, nil
}

// exists reads an owner. A reference that cannot be resolved is not a failure of the target, so its error has state OK.
func (c *ownerChecker) exists(ctx context.Context, owner ownerRef) (bool, error) {
	gv, err := schema.ParseGroupVersion(owner.apiVersion)
	if err != nil || slices.ContainsFunc([]string{gv.Group, gv.Version, owner.name}, isInvalidSegment) {
		return false, status.Errorf(status.OK, "invalid owner reference to %.100q", owner)
	}
	if c.resources[owner.ownerKind] == nil {
		c.resources[owner.ownerKind] = sync.OnceValues(func() (kube.APIResource, error) {
			return c.client.ResourceForKind(ctx, owner.apiVersion, owner.kind)
		})
	}
	resource, err := c.resources[owner.ownerKind]()
	switch {
	case apierrors.IsNotFound(err) || meta.IsNoMatchError(err):
		return false, status.Errorf(status.OK, "the owner kind %s of %s is not installed", owner.kind, owner.apiVersion)
	case err != nil:
		return false, err
	case !resource.Namespaced:
		owner.namespace = ""
	case owner.namespace == "":
		return false, status.Errorf(status.OK, "a cluster-scoped object cannot be owned by a %s, which is namespaced", owner.kind)
	}

	scope := ownerRef{ownerKind: owner.ownerKind, namespace: owner.namespace}
	if errs := c.failures[scope]; len(errs) >= maxOwnerFailures || slices.ContainsFunc(errs, apierrors.IsForbidden) {
		return false, errs[len(errs)-1]
	}
	obj, err := c.client.GetMetadata(ctx, kube.Ref{Resource: resource.GroupVersionResource, Namespace: owner.namespace, Name: owner.name})
	if err != nil && !kube.IsNotFound(err) {
		c.failures[scope] = append(c.failures[scope], err)
		return false, err
	}
	delete(c.failures, scope)
	return err == nil && string(obj.UID) == owner.uid, nil
}

func isInvalidSegment(s string) bool {
	return len(s) > validation.DNS1123SubdomainMaxLength || len(rest.IsValidPathSegmentName(s)) > 0
}
