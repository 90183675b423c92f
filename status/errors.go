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
// It returns err unchanged if:
//   - err is nil or not a 404;
//   - the 404 names a missing object;
//   - CheckServed finds no problem.
func DiagnoseNotServed(ctx context.Context, client *kube.Client, t *Target, err error) error {
	is404 := apierrors.IsNotFound(err)
	isObjectMissing := kube.IsNotFound(err)
	if !is404 || isObjectMissing {
		return err
	}
	if cause := CheckServed(ctx, client, t); cause != nil {
		return cause
	}
	return err
}

// CheckServed returns a StateError if the target's resource is not installed or does not match the target, and another
// error if discovery fails.
func CheckServed(ctx context.Context, client *kube.Client, t *Target) error {
	gvr := t.Resource
	resources, err := client.Resources(ctx, gvr.GroupVersion())
	if apierrors.IsNotFound(err) {
		// The 404 could come from a proxy, so it does not prove that the API version is missing.
		if cause := checkVersionServed(ctx, client, gvr.GroupVersion()); cause != nil {
			return cause
		}
	}
	if err != nil {
		return err
	}

	i := slices.IndexFunc(resources, func(r kube.APIResource) bool { return r.Resource == gvr.Resource })
	switch {
	case i < 0:
		return Errorf(NotInstalled, "%s is not among the resources of %s", gvr.Resource, gvr.GroupVersion())
	case !resources[i].Namespaced && t.Namespace != "":
		return Errorf(Invalid, "%s is cluster-scoped; leave namespace empty", gvr.Resource)
	case !resources[i].HasStatus && t.Subresource() == "status":
		return Errorf(Invalid, "%s has no status subresource, so its entries cannot be removed without write access to its spec", gvr.Resource)
	}
	return nil
}

// checkVersionServed returns nil if gv is in the API server's list of API versions. Otherwise, it returns a NotInstalled
// error that names the served versions of the group, if there are any. It returns another error if discovery fails.
func checkVersionServed(ctx context.Context, client *kube.Client, gv schema.GroupVersion) error {
	served, err := client.GroupVersions(ctx)
	if err != nil {
		return err
	}
	if slices.Contains(served, gv) {
		return nil
	}

	var versions []string
	for _, other := range served {
		if other.Group == gv.Group {
			versions = append(versions, other.Version)
		}
	}
	if len(versions) == 0 {
		return Errorf(NotInstalled, "the API group %s is not installed", gv.Group)
	}
	return Errorf(NotInstalled, "version %s of %s is not served, only %s; set resource.version",
		gv.Version, cmp.Or(gv.Group, "the core group"), strings.Join(versions, ", "))
}
