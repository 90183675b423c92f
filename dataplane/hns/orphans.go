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

// NewOrphanTable returns an OrphanTable that uses DefaultClient.
func NewOrphanTable() OrphanTable { return OrphanTable{DefaultClient} }

// OrphanTargetName is the target name for OrphanTable.
const OrphanTargetName = "hnsOrphans"

// Read calls visit for each unattached endpoint that matches filter. An empty filter is a no-op, because ACLTable
// already probes HNS.
func (t OrphanTable) Read(ctx context.Context, filter *dataplane.IPFilter, visit func(dataplane.Entry)) error {
	if filter.Empty() {
		return nil
	}
	orphans, err := t.listOrphans(ctx)
	for _, e := range orphans {
		if i := slices.IndexFunc(e.IPs, filter.Has); i >= 0 {
			visit(dataplane.Entry{
				Table: e.ID, IP: e.IPs[i], OtherIPs: slices.Delete(slices.Clone(e.IPs), i, i+1),
				Text: "unattached endpoint", Key: []byte(e.ID), Value: e.Properties, Irreversible: true,
			})
		}
	}
	return err
}

// Remove deletes the endpoints that are still unattached and returns one outcome per entry.
func (t OrphanTable) Remove(ctx context.Context, entries []dataplane.Entry) []dataplane.Outcome {
	outcomes := make([]dataplane.Outcome, len(entries))
	orphans, err := t.listOrphans(ctx)
	start := time.Now()
	for i, e := range entries {
		switch {
		case err != nil:
			outcomes[i] = dataplane.Outcome{Result: dataplane.Failed, Err: err}
		case !slices.ContainsFunc(orphans, func(o Endpoint) bool { return o.ID == e.Table }):
			outcomes[i] = dataplane.Outcome{Result: dataplane.Conflict}
		case time.Since(start) > removalWindow:
			outcomes[i] = dataplane.Outcome{Result: dataplane.Deferred}
		default:
			outcomes[i] = dataplane.Outcome{Result: dataplane.Removed}
			if callErr := t.Client.mutate(ctx, "delete endpoint "+e.Table, func(s Service) error {
				return s.Delete(e.Table)
			}); callErr != nil {
				outcomes[i] = dataplane.Outcome{Result: dataplane.Failed, Err: callErr}
			}
		}
	}
	return outcomes
}

// Restore returns dataplane.ErrRecreated, because every new pod gets a new endpoint.
func (OrphanTable) Restore(context.Context, []dataplane.Entry) error { return dataplane.ErrRecreated }

// listOrphans uses CallTimeout rather than ListTimeout because Remove also calls it, and must finish during shutdown.
func (t OrphanTable) listOrphans(ctx context.Context) ([]Endpoint, error) {
	return callHNS(ctx, t.Client, CallTimeout, "list unattached endpoints", Service.Orphans)
}
