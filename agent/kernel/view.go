package kernel

import (
	"context"
	"runtime"
	"slices"
	"time"

	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/client-go/rest"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/dataplane/scrub"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/status/kube"
)

// View gives CLI commands read-only access to this node's kernel tables. It works whether or not the agent is running.
type View struct {
	targets     []scrub.Target
	gracePeriod time.Duration
	journal     podip.Checkpoint
	pods        scrub.Snapshot
}

// NewView loads the agent's journal and lists the node's pods, and all pods if any target is cluster-scoped. A journal
// from a previous boot is ignored. NewView must run on the node, and cfg.Kernel must not be nil.
func NewView(ctx context.Context, cfg *config.Config, api *rest.Config, userAgent, node string) (*View, error) {
	client, err := kube.NewClient(api, userAgent)
	if err != nil {
		return nil, err
	}
	p, err := newPodClient(api, client, userAgent, node, cfg.Kernel)
	if err != nil {
		return nil, err
	}
	v := &View{targets: cfg.Kernel.Targets(cfg.Mode, runtime.GOOS), gracePeriod: cfg.Kernel.GracePeriod.Duration}
	if v.journal, err = scrub.JournalDir(cfg.Kernel.StateDir).Load(); err != nil {
		return nil, err
	}
	bootID, err := dataplane.BootID()
	if err != nil {
		return nil, err
	}
	if v.journal.BootID != bootID {
		v.journal = podip.Checkpoint{}
	}
	v.pods.Policies = p.ListPoliciesForPod
	v.pods.CIDRs = p.PodCIDRs
	v.pods.GetPod = p.getPod
	if v.pods.Runtime, err = snapshotRuntime(ctx, cfg.Kernel); err != nil {
		return nil, err
	}
	if v.pods.Node, err = p.ListNodePods(ctx); err != nil {
		return nil, err
	}
	if slices.ContainsFunc(v.targets, func(t scrub.Target) bool { return t.Scope == scrub.ScopeCluster }) {
		if v.pods.All, err = p.listPods(ctx, fields.Everything()); err != nil {
			return nil, err
		}
	}
	return v, nil
}

// Plan performs a dry run. It returns the verdict that each entry would get once the grace period has expired.
func (v *View) Plan(ctx context.Context) []status.TargetReport {
	reports := []status.TargetReport{}
	for _, r := range scrub.Plan(ctx, v.targets, v.journal, &v.pods, dataplane.ReadHost, v.gracePeriod, time.Now()) {
		reports = append(reports, Report(&r))
	}
	return reports
}
