package status

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/status/document"
	"github.com/unstale/unstale/status/kube"
)

// StateError is an error that maps to a specific target state.
type StateError struct {
	State State
	Err   error
}

func (e *StateError) Error() string { return e.Err.Error() }
func (e *StateError) Unwrap() error { return e.Err }

// Errorf is like fmt.Errorf, but returns a StateError with the given state.
func Errorf(state State, format string, args ...any) error {
	return &StateError{State: state, Err: fmt.Errorf(format, args...)}
}

// StateOf returns the state of a target whose sweep failed with err: the state in a StateError, Invalid if a resource
// does not have the configured structure, Forbidden if a request was denied, and Unavailable for any other error.
func StateOf(err error) State {
	if stateErr, ok := errors.AsType[*StateError](err); ok {
		return stateErr.State
	}
	if _, ok := errors.AsType[*document.LayoutError](err); ok {
		return Invalid
	}
	if kube.IsDenied(err) {
		return Forbidden
	}
	return Unavailable
}

// DiagnoseNotServed replaces a 404 for the target's resource type with the cause that CheckServed finds in discovery.
// It returns any other error unchanged, including a 404 that names a missing object.
func DiagnoseNotServed(ctx context.Context, client *kube.Client, t *Target, err error) error {
	if !apierrors.IsNotFound(err) || kube.IsNotFound(err) {
		return err
	}
	if cause := CheckServed(ctx, client, t); cause != nil {
		return cause
	}
	return err
}

// CheckServed returns a StateError if the target's resource is not installed or does not match the target, and another
// error if discovery fails. A resource that is served only in another version is Invalid, because it may hold stale state.
func CheckServed(ctx context.Context, client *kube.Client, t *Target) error {
	gvr := t.Resource
	resources, err := client.Resources(ctx, gvr.GroupVersion())
	if err != nil && !apierrors.IsNotFound(err) {
		return err
	}

	i := slices.IndexFunc(resources, func(r kube.APIResource) bool { return r.Resource == gvr.Resource })
	switch {
	case i < 0:
		return explainMissing(ctx, client, gvr)
	case !resources[i].Namespaced && t.Namespace != "":
		return Errorf(Invalid, "%s is cluster-scoped; leave namespace empty", gvr.Resource)
	case !resources[i].HasStatus && t.Subresource() == "status":
		return Errorf(Invalid, "%s has no status subresource, so its entries cannot be removed without write access to its spec", gvr.Resource)
	}
	return nil
}

// explainMissing searches every version of the group for a resource that discovery did not find. That includes the
// resource's own version, whose 404 could have come from a proxy.
func explainMissing(ctx context.Context, client *kube.Client, gvr schema.GroupVersionResource) error {
	versions, err := client.GroupVersions(ctx)
	if err != nil {
		return err
	}
	versions = slices.DeleteFunc(versions, func(gv schema.GroupVersion) bool { return gv.Group != gvr.Group })
	if len(versions) == 0 {
		return Errorf(NotInstalled, "the API group %s is not installed", gvr.Group)
	}

	var served []string
	for _, gv := range versions {
		resources, err := client.Resources(ctx, gv)
		if err != nil {
			return err
		}
		if slices.ContainsFunc(resources, func(r kube.APIResource) bool { return r.Resource == gvr.Resource }) {
			served = append(served, gv.Version)
		}
	}
	switch {
	case len(served) == 0:
		return Errorf(NotInstalled, "%s is not among the resources of %s", gvr.Resource, cmp.Or(gvr.Group, "the core group"))
	case slices.Contains(served, gvr.Version):
		return fmt.Errorf("discovery gave conflicting answers about %s", gvr.GroupResource())
	}
	return Errorf(Invalid, "version %s of %s is not served, only %s; set resource.version",
		gvr.Version, gvr.GroupResource(), strings.Join(served, ", "))
}
