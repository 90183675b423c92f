package hns

import (
	"context"
	"slices"
	"time"

	"github.com/unstale/unstale/dataplane"
)

// OrphanTable exposes endpoints that are not attached to a container and may have been leaked by deleted pods.
type OrphanTable struct {
	Client *Client // nil on platforms without HNS
}

// OrphanTargetName is the target name for OrphanTable.
const OrphanTargetName = "hnsOrphans"

// Read calls visit for each unattached endpoint that matches filter. An empty filter is a no-op, because ACLTable
// already probes HNS.
func (t OrphanTable) Read(ctx context.Context, filter *dataplane.IPFilter, visit func(dataplane.Entry)) error {
	if filter.Empty() {
		return nil
	}
	orphans, err := t.listOrphans(ctx)
	if err != nil {
		return err
	}

	for _, endpoint := range orphans {
		ip, otherIPs, ok := endpoint.matchIP(filter)
		if !ok {
			continue
		}
		visit(dataplane.Entry{
			Table:        endpoint.ID,
			IP:           ip,
			OtherIPs:     otherIPs,
			Text:         "unattached endpoint",
			Key:          []byte(endpoint.ID),
			Value:        endpoint.Properties,
			Irreversible: true,
		})
	}
	return nil
}

// Remove deletes the endpoints that are still unattached and returns one outcome per entry. An endpoint that was attached
// or deleted since Read is a Conflict. Endpoints that are not reached within removalWindow are Deferred.
func (t OrphanTable) Remove(ctx context.Context, entries []dataplane.Entry) []dataplane.Outcome {
	orphans, err := t.listOrphans(ctx)
	if err != nil {
		return dataplane.FailAll(len(entries), err)
	}

	outcomes := make([]dataplane.Outcome, len(entries))
	start := time.Now()
	for i, e := range entries {
		id := e.Table
		stillOrphan := slices.ContainsFunc(orphans, func(orphan Endpoint) bool { return orphan.ID == id })
		switch {
		case !stillOrphan:
			outcomes[i] = dataplane.Outcome{Result: dataplane.Conflict}
		case time.Since(start) > removalWindow:
			outcomes[i] = dataplane.Outcome{Result: dataplane.Deferred}
		default:
			outcomes[i] = dataplane.Outcome{Result: dataplane.Removed}
			if err := t.Client.mutate(ctx, "delete endpoint "+id, func(s Service) error { return s.Delete(id) }); err != nil {
				outcomes[i] = dataplane.Outcome{Result: dataplane.Failed, Err: err}
			}
		}
	}
	return outcomes
}

// Restore returns dataplane.ErrRecreated, because every new pod gets a new endpoint.
func (OrphanTable) Restore(context.Context, []dataplane.Entry) error { return dataplane.ErrRecreated }

// listOrphans returns the unattached endpoints. It uses CallTimeout rather than ListTimeout, because Remove calls
// listOrphans and must finish during shutdown.
func (t OrphanTable) listOrphans(ctx context.Context) ([]Endpoint, error) {
	return callHNS(ctx, t.Client, CallTimeout, "list unattached endpoints", Service.Orphans)
}
