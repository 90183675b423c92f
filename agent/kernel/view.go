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

	v := &View{targets: cfg.Kernel.Targets(cfg.Mode, runtime.GOOS), gracePeriod: cfg.Kernel.GracePeriod.Duration}
	v.journal, err = loadJournal(cfg.Kernel.StateDir)
	if err != nil {
		return nil, err
	}
	if err := v.snapshotPods(ctx, pods, cfg.Kernel); err != nil {
		return nil, err
	}
	return v, nil
}

// loadJournal reads the agent's journal from stateDir. If the journal predates the last boot, loadJournal returns an
// empty journal, because kernel tables do not survive a reboot.
func loadJournal(stateDir string) (podip.Checkpoint, error) {
	journal, err := scrub.JournalDir(stateDir).Load()
	if err != nil {
		return podip.Checkpoint{}, err
	}
	bootID, err := dataplane.BootID()
	if err != nil {
		return podip.Checkpoint{}, err
	}
	if journal.BootID != bootID {
		return podip.Checkpoint{}, nil
	}
	return journal, nil
}

// snapshotPods fills v.pods with the node's sandboxes and pods. It lists the pods of all nodes only if a target is
// cluster-scoped.
func (v *View) snapshotPods(ctx context.Context, client *podClient, cfg *config.Kernel) error {
	v.pods.Policies = client.ListPoliciesForPod
	v.pods.CIDRs = client.PodCIDRs
	v.pods.GetPod = client.getPod

	var err error
	v.pods.Runtime, err = snapshotRuntime(ctx, cfg)
	if err != nil {
		return err
	}
	v.pods.Node, err = client.ListNodePods(ctx)
	if err != nil {
		return err
	}

	needsAllPods := slices.ContainsFunc(v.targets, func(t scrub.Target) bool { return t.Scope == scrub.ScopeCluster })
	if !needsAllPods {
		return nil
	}
	v.pods.All, err = client.listPods(ctx, fields.Everything())
	return err
}

// Plan performs a dry run. It returns the verdict that each entry would get once the grace period has expired.
func (v *View) Plan(ctx context.Context) []status.TargetReport {
	results := scrub.Plan(ctx, v.targets, v.journal, &v.pods, dataplane.ReadHost, v.gracePeriod, time.Now())
	reports := make([]status.TargetReport, 0, len(results))
	for i := range results {
		reports = append(reports, Report(&results[i]))
	}
	return reports
}
