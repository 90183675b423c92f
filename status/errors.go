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

// StateOf returns the state of a target whose sweep failed with err.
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

// DiagnoseNotServed replaces a 404 for the target's resource type with its cause, according to discovery. It returns
// other errors unchanged.
func DiagnoseNotServed(ctx context.Context, client *kube.Client, t *Target, err error) error {
	if !apierrors.IsNotFound(err) || kube.IsNotFound(err) {
		return err
	}
	return cmp.Or(CheckServed(ctx, client, t), err)
}

// CheckServed returns a StateError if the target's resource is not installed or does not match the target, and another
// error if discovery fails.
func CheckServed(ctx context.Context, client *kube.Client, t *Target) error {
	gvr := t.Resource
	resources, err := client.Resources(ctx, gvr.GroupVersion())
	if apierrors.IsNotFound(err) {
		return cmp.Or(checkVersionServed(ctx, client, gvr.GroupVersion()), err)
	}
	if err != nil {
		return err
	}
	switch i := slices.IndexFunc(resources, func(r kube.APIResource) bool { return r.Resource == gvr.Resource }); {
	case i < 0:
		return Errorf(NotInstalled, "%s is not among the resources of %s", gvr.Resource, gvr.GroupVersion())
	case !resources[i].Namespaced && t.Namespace != "":
		return Errorf(Invalid, "%s is cluster-scoped; leave namespace empty", gvr.Resource)
	case !resources[i].HasStatus && t.Subresource() == "status":
		return Errorf(Invalid, "%s has no status subresource, so its entries cannot be removed without write access to its spec", gvr.Resource)
	}
	return nil
}

// checkVersionServed consults the list of API groups, because a 404 alone could come from a proxy.
func checkVersionServed(ctx context.Context, client *kube.Client, gv schema.GroupVersion) error {
	served, err := client.GroupVersions(ctx)
	if err != nil || slices.Contains(served, gv) {
		return err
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
