package hns

import (
	"context"
	"slices"
	"time"

	"github.com/unstale/unstale/dataplane"
)

// HNSOrphans are endpoints that no container has, and that should have gone with their pods.
type OrphanTable struct {
	Client *Client // nil: there is none here
}

// NewHNSOrphans are those of this host.
func NewOrphanTable() OrphanTable { return OrphanTable{DefaultClient} }

// HNSOrphansTarget is the name of the target.
const OrphanTargetName = "hnsOrphans"

// Read lists them once. With no address wanted it asks nothing: whether HNS answers the other target tells.
func (h OrphanTable) Read(ctx context.Context, wanted *dataplane.IPFilter, found func(dataplane.Entry)) error {
	if wanted.Empty() {
		return nil
	}
	orphans, err := h.list(ctx)
	for _, e := range orphans {
		if i := slices.IndexFunc(e.IPs, wanted.Has); i >= 0 {
			found(dataplane.Entry{
				Table: e.ID, IP: e.IPs[i], OtherIPs: slices.Delete(slices.Clone(e.IPs), i, i+1),
				Text: "the endpoint itself",
				Key:  []byte(e.ID), Value: e.Properties, Irreversible: true,
			})
		}
	}
	return err
}

// Remove deletes those that have no container still.
func (h OrphanTable) Remove(ctx context.Context, entries []dataplane.Entry) []dataplane.Outcome {
	outcomes := make([]dataplane.Outcome, len(entries))
	orphans, err := h.list(ctx)
	begun := time.Now()
	for i, e := range entries {
		switch {
		case err != nil:
			outcomes[i] = dataplane.Outcome{Result: dataplane.Failed, Err: err}
		case !slices.ContainsFunc(orphans, func(o Endpoint) bool { return o.ID == e.Table }):
			outcomes[i] = dataplane.Outcome{Result: dataplane.Conflict}
		case time.Since(begun) > beginTime:
			outcomes[i] = dataplane.Outcome{Result: dataplane.Deferred}
		default:
			outcomes[i] = dataplane.Outcome{Result: dataplane.Removed}
			if failure := h.Client.change(ctx, "delete endpoint "+e.Table, func(s Service) error {
				return s.Delete(e.Table)
			}); failure != nil {
				outcomes[i] = dataplane.Outcome{Result: dataplane.Failed, Err: failure}
			}
		}
	}
	return outcomes
}

// Restore restores none: each new pod gets an endpoint.
func (OrphanTable) Restore(context.Context, []dataplane.Entry) error { return dataplane.ErrRecreated }

func (h OrphanTable) list(ctx context.Context) ([]Endpoint, error) {
	return callHNS(ctx, h.Client, CallTimeout, "list the endpoints that no container has", Service.Orphans)
}
