package objects

import (
	"cmp"
	"context"
	"fmt"

	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
)

// StorageCheck tells which of a target's objects must stay because of the storage that they own. The zero value keeps none.
type StorageCheck struct {
	// Err is set if the check is incomplete, which keeps every object. It names the RBAC rule if one is missing.
	Err error

	resource schema.GroupResource
	owners   StorageOwners
}

// CheckStorage finds out what the target's objects own now. maxBytes is as in StorageSearch.
func (s *Store) CheckStorage(ctx context.Context, maxBytes int) StorageCheck {
	owners := FindStorageOwners(ctx, s.client, StorageSearch{Namespace: s.target.Namespace, MaxBytes: maxBytes})
	check := StorageCheck{resource: s.target.Resource.GroupResource(), owners: *owners}
	if err := cmp.Or(owners.Denied, owners.Err); err != nil {
		check.Err = fmt.Errorf("cannot check whether the objects own storage: %w", kube.Explain(err, status.Rules(&s.target)...))
	}
	return check
}

// Decide returns the decision to keep a stale item, or the zero Decision if its removal takes no claim or volume along. denied is
// set if a permission could change the decision, and names it.
func (c *StorageCheck) Decide(item *status.Item) (keep verdict.Decision, denied error) {
	if c.resource.Empty() {
		return verdict.Decision{}, nil
	}
	if storage := c.owners.StorageOf(c.resource, item.Object.Namespace, item.Object.Name); storage != "" {
		return verdict.Keep.Because(verdict.OwnsStorage, "the object owns "+storage+", which Kubernetes would delete with it"), nil
	}
	if c.Err != nil {
		return verdict.Keep.Because(verdict.Unconfirmed, c.Err.Error()), nil
	}
	if hidden := c.owners.findHidden(item.Object.Namespace, item.Object.Name, item.Node); hidden != nil {
		denied = kube.Explain(c.owners.forbidden[hidden.resource])
		return verdict.Keep.Because(verdict.OwnsStorage, fmt.Sprintf("the object may own %s %s, which owns %s; to check that, %v",
			hidden.served.Kind, hidden.name, c.owners.owned[hidden.objectID], denied)), denied
	}
	return verdict.Decision{}, nil
}
