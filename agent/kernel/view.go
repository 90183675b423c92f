package kernel

import (
	"context"
	"encoding/hex"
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
	"github.com/unstale/unstale/status/kubeapi"
)

// A View is what a command sees of this node's kernel tables: once, and without the node's agent, which may be running.
type View struct {
	targets []scrub.Target
	grace   time.Duration
	journal podip.Checkpoint
	pods    scrub.Snapshot
}

// NewView reads the journal of the node's agent, and asks the API server for the node's pods; for those of all nodes
// too where a table has their addresses. It is for commands that run on the node itself. The configuration must have a
// kernel section.
func NewView(ctx context.Context, c *config.Config, api *rest.Config, userAgent, node string) (*View, error) {
	client, err := kubeapi.NewClient(api, userAgent)
	if err != nil {
		return nil, err
	}
	p, err := newPods(api, client, userAgent, node, c.Kernel)
	if err != nil {
		return nil, err
	}
	v := &View{targets: c.Kernel.Targets(c.Mode, runtime.GOOS), grace: time.Duration(c.Kernel.Grace)}
	if v.journal, err = scrub.JournalDir(c.Kernel.StateDir).Load(); err != nil {
		return nil, err
	}
	boot, err := dataplane.BootID()
	if err != nil {
		return nil, err
	}
	if v.journal.BootID != boot {
		v.journal = podip.Checkpoint{}
	}
	v.pods.Policies, v.pods.CIDRs = p.ListPoliciesForPod, p.PodCIDRs
	if v.pods.Runtime, err = askRuntime(ctx, c.Kernel); err != nil {
		return nil, err
	}
	if v.pods.Node, err = p.ListNodePods(ctx); err != nil {
		return nil, err
	}
	if slices.ContainsFunc(v.targets, func(t scrub.Target) bool { return t.Scope == scrub.ScopeCluster }) {
		if v.pods.All, err = p.list(ctx, fields.Everything()); err != nil {
			return nil, err
		}
	}
	return v, nil
}

// Plan says of each entry what would become of it if nothing changed for a grace.
func (v *View) Plan(ctx context.Context) []status.TargetReport {
	reports := []status.TargetReport{}
	for _, r := range scrub.Plan(ctx, v.targets, v.journal, &v.pods, dataplane.ReadHost, v.grace, time.Now()) {
		reports = append(reports, Report(&r))
	}
	return reports
}

// An Entry is an entry of a kernel table, and who has its address. Its JSON is stable.
type Entry struct {
	Target  string `json:"target"`
	Table   string `json:"table"`
	Address string `json:"address"`
	Entry   string `json:"entry"`
	Key     string `json:"key"` // hex
	Value   string `json:"value"`
	Owner   string `json:"owner"`
}

// Dump calls found for each entry of each table. It returns the state of each target.
func (v *View) Dump(ctx context.Context, found func(Entry)) ([]status.TargetReport, error) {
	host, err := dataplane.ReadHost()
	if err != nil {
		return nil, err
	}
	reports := []status.TargetReport{}
	for _, r := range scrub.Dump(ctx, v.targets, v.journal, &v.pods, host,
		func(target string, e dataplane.Entry, owner string) {
			found(Entry{target, e.Table, e.IP.String(), e.Text, hex.EncodeToString(e.Key),
				hex.EncodeToString(e.Value),
				owner})
		}) {
		reports = append(reports, Report(&r))
	}
	return reports, nil
}
