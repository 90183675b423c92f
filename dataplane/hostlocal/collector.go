package hostlocal

import (
	"cmp"
	"context"
	"errors"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/dataplane/scrub"
	"github.com/unstale/unstale/internal/sleep"
)

const (
	// TargetName identifies the reservations in logs, metrics and reports.
	TargetName = "host-local"
	// GracePeriod is the time between checks. It exceeds the 4 minutes that the kubelet allows by default for creating a
	// sandbox.
	GracePeriod = 10 * time.Minute
)

// Collector finds and removes leaked reservations. Only Releases is safe for concurrent use.
type Collector struct {
	// Networks are the directories of the networks. Only the kubelet's runtime may use them.
	Networks []string
	// Enforce allows removals.
	Enforce bool
	// Sandboxes lists all sandboxes of the runtime by ID, including stopped ones.
	Sandboxes func(context.Context) (map[string]podip.Sandbox, error)
	// Pods lists the node's pods. It is called only if a reservation has no sandbox.
	Pods func(context.Context) ([]podip.Pod, error)
	// Host is dataplane.ReadHost.
	Host func() (dataplane.HostState, error)
	// LogRemovals is called before reservations are removed. The Value of an entry is the content of the file with the
	// name Key in the directory Table.
	LogRemovals func([]*scrub.Finding)

	unusedSince map[reservation]time.Time // as of the last check
	releases    atomic.Pointer[[]podip.Release]
}

// Releases returns the unused reservations that the last check has left in place. Their pods are unknown.
func (c *Collector) Releases() []podip.Release {
	if releases := c.releases.Load(); releases != nil {
		return *releases
	}
	return nil
}

// Run checks the networks every GracePeriod until ctx is canceled. It repeats a failed check sooner, with a backoff.
func (c *Collector) Run(ctx context.Context, onReports func([]scrub.TargetReport, time.Duration)) {
	var backoff time.Duration
	for ctx.Err() == nil {
		start := time.Now()
		report := c.Check(ctx, start)
		if ctx.Err() != nil && len(report.Findings) == 0 {
			return // an interrupted check says nothing about the networks
		}
		onReports([]scrub.TargetReport{report}, time.Since(start))
		backoff = report.NextBackoff(backoff, GracePeriod)
		_ = sleep.For(ctx, cmp.Or(backoff, GracePeriod))
	}
}

// Check reports the reservations that have no sandbox. If c.Enforce is set, it removes those that were also unused at
// every check since now minus GracePeriod.
func (c *Collector) Check(ctx context.Context, now time.Time) scrub.TargetReport {
	report := scrub.TargetReport{Target: TargetName, SweptIPs: map[netip.Addr]bool{}}
	previous := c.unusedSince
	c.unusedSince = map[reservation]time.Time{}
	for r := range previous {
		report.SweptIPs[r.ip] = true
	}

	var errs []*dataplane.TableError
	for _, dir := range c.Networks {
		findings, err := c.checkNetwork(ctx, dir, previous, now)
		report.Findings = append(report.Findings, findings...)
		if err != nil {
			errs = append(errs, describeError(dir, err))
		}
	}
	report.State, report.Message = dataplane.StateOf(dataplane.JoinErrors(errs))

	var releases []podip.Release
	for _, f := range report.Findings {
		if !f.Since.IsZero() && !f.Removed {
			releases = append(releases, podip.Release{IP: f.IP, Reason: verdict.SandboxNotFound, Since: f.Since})
		}
	}
	c.releases.Store(&releases)
	return report
}

func (c *Collector) checkNetwork(
	ctx context.Context, dir string, previous map[reservation]time.Time, now time.Time,
) ([]scrub.Finding, error) {
	// Read the files first, so that the list of sandboxes is newer than each of them.
	reservations, err := readNetwork(dir)
	if err != nil {
		return nil, err
	}
	sandboxes, err := c.Sandboxes(ctx)
	if err != nil {
		return nil, err
	}
	reservations = slices.DeleteFunc(reservations, func(r reservation) bool {
		_, listed := sandboxes[r.sandbox()]
		return listed
	})
	if len(reservations) == 0 {
		return nil, nil
	}

	pods, err := c.Pods(ctx)
	if err != nil {
		return nil, err
	}
	if !runsAny(sandboxes, pods) {
		return nil, errors.New("the container runtime runs none of this node's pods; set kernel.runtimeEndpoint to the kubelet's endpoint")
	}
	host, err := c.Host()
	if err != nil {
		return nil, err
	}

	findings := make([]scrub.Finding, len(reservations))
	var leaked []*scrub.Finding
	for i, r := range reservations {
		since := cmp.Or(previous[r], now)
		f := &findings[i]
		f.Entry = r.entry()
		f.Decision = decide(r, pods, host, since, now)
		if f.Verdict != verdict.Keep {
			c.unusedSince[r] = since
			f.Since = since
		}
		if f.Verdict == verdict.Remove && c.Enforce {
			leaked = append(leaked, f)
		}
	}
	if len(leaked) == 0 {
		return findings, nil
	}

	// Logging can block, so it must not happen under the lock, which every new pod on the node waits for.
	c.LogRemovals(leaked)
	err = removeUnchanged(ctx, dir, leaked)
	for _, f := range leaked {
		if err != nil && !f.Removed {
			f.Decision = verdict.Keep.Because(verdict.Unconfirmed, "not removed: "+err.Error())
		}
	}
	return findings, err
}

// runsAny reports whether the runtime is the kubelet's. In any other, every reservation would look leaked.
func runsAny(sandboxes map[string]podip.Sandbox, pods []podip.Pod) bool {
	for _, s := range sandboxes {
		if s.Ready && slices.ContainsFunc(pods, func(p podip.Pod) bool { return p.UID == s.Pod.UID }) {
			return true
		}
	}
	return false
}

// decide returns the verdict for a reservation whose sandbox the runtime does not list.
func decide(r reservation, pods []podip.Pod, host dataplane.HostState, unusedSince, now time.Time) verdict.Decision {
	holder := slices.IndexFunc(pods, func(p podip.Pod) bool { return p.HasIP(r.ip) })
	switch {
	case r.sandbox() == "":
		return verdict.Keep.Because(verdict.Unconfirmed, "the file does not hold the ID of a sandbox; delete it if nothing uses the IP")
	case holder >= 0:
		return verdict.Keep.Because(verdict.IPInUse, "pod "+pods[holder].PodRef.String()+" has the IP")
	case host.IPs[r.ip] != "":
		return verdict.Keep.Because(verdict.IPInUse, "interface "+host.IPs[r.ip]+" has the IP")
	case host.SandboxIPs[r.ip] != "":
		return verdict.Keep.Because(verdict.SandboxExists, "a sandbox behind interface "+host.SandboxIPs[r.ip]+" has the IP")
	case now.Sub(unusedSince) < GracePeriod:
		return verdict.Wait.Because(verdict.GracePeriodActive, "the container runtime does not list the sandbox, but may be creating it")
	}
	return verdict.Remove.Because(verdict.SandboxNotFound, "the container runtime does not list the sandbox")
}
