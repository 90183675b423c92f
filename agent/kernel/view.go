package kernel

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/netip"
	"runtime"
	"slices"
	"sync"
	"time"

	"k8s.io/client-go/rest"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/backend"
	"github.com/unstale/unstale/dataplane/conntrack"
	"github.com/unstale/unstale/dataplane/cri"
	"github.com/unstale/unstale/dataplane/hostlocal"
	"github.com/unstale/unstale/dataplane/journal"
	"github.com/unstale/unstale/dataplane/npm"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/dataplane/scrub"
	"github.com/unstale/unstale/dataplane/writer"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
)

// View gives CLI commands read-only access to this node's kernel tables. It works whether or not the agent is running.
type View struct {
	targets      []scrub.Target
	gracePeriod  time.Duration
	journal      podip.Checkpoint
	pods         scrub.Snapshot
	slices       *backend.Index       // empty until pods needs it
	reservations []scrub.TargetReport // of host-local, if configured
}

// NewView loads the agent's journal and takes a snapshot of the pods and sandboxes that may own an IP. It must run on the
// node, and cfg.Kernel must not be nil.
func NewView(ctx context.Context, cfg *config.Config, api *rest.Config, userAgent, node string) (*View, error) {
	client, err := kube.NewClient(api, userAgent)
	if err != nil {
		return nil, err
	}
	pods, err := newPodClient(api, client, userAgent, node, cfg.Kernel)
	if err != nil {
		return nil, err
	}

	podCIDRs := sync.OnceValues(func() ([]netip.Prefix, error) { return pods.PodCIDRs(ctx) })
	v := &View{
		targets:     cfg.Kernel.Targets(cfg.Modes(), runtime.GOOS, pods),
		gracePeriod: cfg.Kernel.GracePeriod.Duration,
		slices:      pods.slices.index,
		pods: scrub.Snapshot{
			CIDRs:     func(context.Context) ([]netip.Prefix, error) { return podCIDRs() },
			Endpoints: pods.listEndpointsOnce(),
		},
	}

	checkpoint, err := journal.Dir(cfg.Kernel.StateDir).Load()
	if err != nil {
		return nil, err
	}
	bootID, err := dataplane.BootID()
	if err != nil {
		return nil, err
	}
	if checkpoint.BootID == bootID { // kernel tables do not survive a reboot
		v.journal = checkpoint
	}
	tombstones, err := npm.LoadTombstones(journal.Dir(cfg.Kernel.StateDir), bootID)
	if err != nil {
		return nil, err
	}
	v.pods.Revocations = func(pods []podip.Pod, now time.Time) writer.Revocations {
		return npm.FindRevocations(slices.Collect(maps.Values(tombstones)), pods, now)
	}

	if endpoint := cfg.Kernel.RuntimeEndpointFor(runtime.GOOS); endpoint != "" {
		runtimeClient, err := cri.New(endpoint)
		if err != nil {
			return nil, err
		}
		defer runtimeClient.Close()
		sandboxes, err := runtimeClient.Sandboxes(ctx)
		v.pods.Runtime = runtimeSnapshot{sandboxes: sandboxes, err: err} // the findings report the error

		if slices.Contains(cfg.Kernel.TargetNames(runtime.GOOS), hostlocal.TargetName) {
			collector := hostlocal.Collector{
				Networks: cfg.Kernel.HostLocalNetworks, Sandboxes: runtimeClient.AllSandboxes, Pods: pods.ListNodePods, Host: dataplane.ReadHost,
			}
			now := time.Now()
			collector.Check(ctx, now)
			v.reservations = append(v.reservations, collector.Check(ctx, now.Add(hostlocal.GracePeriod)))
		}
	}
	if v.pods.Node, err = pods.ListNodePods(ctx); err != nil {
		return nil, err
	}
	// With a mistyped name, all pods of this node would seem to be gone.
	if len(v.pods.Node) == 0 {
		if _, err := client.GetMetadata(ctx, kube.Ref{Resource: kube.Nodes, Name: node}); err != nil {
			return nil, fmt.Errorf("no pod is on a Node named %q, so check that name: %w", node, err)
		}
	}
	return v, nil
}

// Plan performs a dry run, as scrub.Plan describes. It also returns the forwarded connections whose backend nothing accounts for.
// Those are only possibly stale, so the reports do not count them.
func (v *View) Plan(ctx context.Context) (reports []status.TargetReport, possiblyStale []verdict.Forwarding) {
	results := scrub.Plan(ctx, v.targets, v.journal, &v.pods, dataplane.ReadHost, v.gracePeriod, time.Now())
	for i, target := range v.targets {
		table, ok := target.Table.(*conntrack.Table)
		if !ok {
			continue
		}
		results[i].Message = cmp.Or(results[i].Message,
			fmt.Sprintf("checked only the connections of released IPs, of which an agent has recorded %d", len(results[i].SweptIPs)))
		result, unknown, err := v.checkBackends(ctx, table, results[i].Findings)
		backends := scrub.TargetReport{Target: backend.TargetName, State: result.State, Message: result.Message}
		if err != nil {
			backends.State, backends.Message = dataplane.StateOf(err)
		}
		results, possiblyStale = append(results, backends), unknown
	}
	for _, result := range slices.Concat(results, v.reservations) {
		reports = append(reports, Report(&result))
	}
	return reports, possiblyStale
}

// checkBackends says what it has checked, and returns the connections whose backend nothing accounts for. It skips an IP that the
// findings show to be stale, because that needs no guess.
func (v *View) checkBackends(
	ctx context.Context, table *conntrack.Table, findings []scrub.Finding,
) (result v1alpha1.Result, unknown []verdict.Forwarding, err error) {
	forwardings, total, err := table.CountDNAT(ctx)
	if err != nil {
		return result, nil, err
	}
	ips := map[netip.Addr]bool{}
	for _, f := range forwardings {
		ips[f.Backend.Addr()] = true
	}
	for i := range findings {
		if findings[i].Verdict == verdict.Remove {
			delete(ips, findings[i].IP)
		}
	}
	unused, err := v.pods.FindUnused(ctx, ips, dataplane.ReadHost, time.Now())
	if err != nil {
		return result, nil, err
	}

	if limits := table.CheckResets(); limits.State != v1alpha1.OK { // a plan does not need the counters
		result = limits
	}
	if withdrawn := v.slices.FindWithdrawn(forwardings); len(withdrawn) > 0 { // FindUnused has listed the slices
		result.AddMessage(v1alpha1.OK, fmt.Sprintf("this node has connections to backends that are not ready, such as %s; "+
			"only a running agent can tell whether they hang, so look at its status page", withdrawn[0].Backend))
	}
	result.AddMessage(v1alpha1.OK, fmt.Sprintf("checked the backends of forwarded connections, of which this node has %d; "+
		"that leaves out TCP connections that are half open or closing", total))
	return result, slices.DeleteFunc(forwardings, func(f verdict.Forwarding) bool { return !unused[f.Backend.Addr()] }), nil
}

// runtimeSnapshot holds the result of listing sandboxes once.
type runtimeSnapshot struct {
	sandboxes []podip.Sandbox
	err       error
}

// Sandboxes implements scrub.Runtime.
func (s runtimeSnapshot) Sandboxes(context.Context) ([]podip.Sandbox, error) {
	return s.sandboxes, s.err
}
