package scrub

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/testutil"
	"github.com/unstale/unstale/dataplane/podip"
)

// fakeCluster is a fake API server. Its pods may differ from the Scrubber's cache. It is safe for concurrent use.
type fakeCluster struct {
	mu                    sync.Mutex
	localPods, remotePods map[string]podip.Pod // by UID
	err                   error
	errByIP               map[netip.Addr]error
	policies              map[string][]string // names of the selecting policies, by pod UID
	requests              []string
	cidrErr               error
	afterResponse         func(request string) // called without mu once the response is computed
}

// listPods records a request, and returns the pods that satisfy match or the injected error.
func (c *fakeCluster) listPods(request string, pods map[string]podip.Pod, match func(*podip.Pod) bool) ([]podip.Pod, error) {
	c.mu.Lock()
	c.requests = append(c.requests, request)
	err, afterResponse := c.err, c.afterResponse
	var found []podip.Pod
	for _, uid := range slices.Sorted(maps.Keys(pods)) {
		if p := pods[uid]; match(&p) {
			found = append(found, p)
		}
	}
	c.mu.Unlock()
	if afterResponse != nil {
		afterResponse(request)
	}
	if err != nil {
		return nil, err
	}
	return found, nil
}

func (c *fakeCluster) ListNodePods(context.Context) ([]podip.Pod, error) {
	return c.listPods("node", c.localPods, func(*podip.Pod) bool { return true })
}

func (c *fakeCluster) ListPodsByIP(_ context.Context, ip netip.Addr) ([]podip.Pod, error) {
	c.mu.Lock()
	err, all := c.errByIP[ip], maps.Clone(c.localPods)
	maps.Copy(all, c.remotePods)
	c.mu.Unlock()
	pods, listErr := c.listPods(ip.String(), all, func(p *podip.Pod) bool { return len(p.IPs) > 0 && p.IPs[0] == ip })
	return pods, errors.Join(err, listErr)
}

func (c *fakeCluster) ListPoliciesForPod(_ context.Context, pod podip.PodRef) ([]string, error) {
	visit, err := c.listPods("policies of "+pod.Name, c.localPods, func(p *podip.Pod) bool { return p.UID == pod.UID })
	c.mu.Lock()
	defer c.mu.Unlock()
	if err == nil && len(visit) == 0 {
		err = errors.New("no such pod")
	}
	return c.policies[pod.UID], err
}

func (c *fakeCluster) getPod(_ context.Context, ref podip.PodRef) (podip.Pod, error) {
	pods, err := c.listPods("get "+ref.Name, c.localPods, func(p *podip.Pod) bool { return p.UID == ref.UID })
	if len(pods) == 0 {
		return podip.Pod{}, cmp.Or(err, errors.New("pod not found"))
	}
	return pods[0], nil
}

func (c *fakeCluster) PodCIDRs(context.Context) ([]netip.Prefix, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return []netip.Prefix{netip.MustParsePrefix("10.0.0.0/24")}, c.cidrErr
}

// fakeRuntime is a fake container runtime. It is safe for concurrent use.
type fakeRuntime struct {
	mu        sync.Mutex
	sandboxes []podip.Sandbox
	err       error
	calls     int
}

func (r *fakeRuntime) Sandboxes(context.Context) ([]podip.Sandbox, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.calls++
	if r.err != nil {
		return nil, r.err
	}
	return slices.Clone(r.sandboxes), nil
}

// setSandboxes replaces all sandboxes except that of pod Z. A spec is "A 10.0.0.1", or "A stopped 10.0.0.1" for a
// stopped sandbox whose network has not been torn down.
func (r *fakeRuntime) setSandboxes(sandboxes ...string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.sandboxes = []podip.Sandbox{{Pod: podip.PodRef{Namespace: "ns", Name: "z", UID: "Z"}, Ready: true}}
	for _, text := range sandboxes {
		fields := strings.Fields(text)
		s := podip.Sandbox{Pod: podip.PodRef{Namespace: "ns", Name: strings.ToLower(fields[0]), UID: fields[0]}, Ready: true}
		for _, token := range fields[1:] {
			if token == "stopped" {
				s.Ready = false
				continue
			}
			s.IPs = append(s.IPs, testutil.IP(token))
		}
		r.sandboxes = append(r.sandboxes, s)
	}
}

func (r *fakeRuntime) setError(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.err = err
}

// fixture runs a Scrubber against in-memory tables, a fake API server and a fake host.
type fixture struct {
	*testing.T
	*Scrubber
	dir            string
	api            *fakeCluster
	tables         map[string]*memTable
	sets           *fakeSets
	failedRestores atomic.Int32
	targets        []Target
	gracePeriod    time.Duration
	maxIPs         int
	runtime        *fakeRuntime // nil if no runtime is configured
	logs           *observer.ObservedLogs
	cancel         context.CancelFunc
	done           chan struct{}

	mu         sync.Mutex
	host       dataplane.HostState
	hostErr    error
	reports    [][]TargetReport // one element per sweep
	sweepTimes []time.Duration  // relative to startTime
	recorder   Recorder
	startTime  time.Time
}

// withFixture runs fn with a started, synced Scrubber in a synctest bubble.
//
// targets is a comma-separated list of target names, and defaults to "t". Each name can be followed by options: "cluster"
// sets ScopeCluster, "scrub" sets ScrubOnSandboxLoss, and "report" selects Report mode.
func withFixture(t *testing.T, targets string, fn func(*fixture)) {
	t.Helper()
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, dir, targets)
		f.start()
		f.MarkSynced()
		f.configure()
		synctest.Wait() // finish the initial sweep so that it does not race with fn
		fn(f)
		f.shutDown()
	})
}

// newFixture returns a fixture whose Scrubber is not started yet. See withFixture for the format of targets.
func newFixture(t *testing.T, dir, targets string) *fixture {
	f := &fixture{
		T: t, sets: newFakeSets(), dir: dir, gracePeriod: 10 * time.Second, maxIPs: 64, tables: map[string]*memTable{},
		startTime: time.Now(),
		api: &fakeCluster{localPods: map[string]podip.Pod{}, remotePods: map[string]podip.Pod{},
			errByIP: map[netip.Addr]error{}},
		host: dataplane.HostState{IPs: map[netip.Addr]string{testutil.IP("192.168.0.1"): "eth0"},
			Interfaces: map[uint32]bool{1: true, 2: true}},
		recorder: func() (func() error, error) { return func() error { return nil }, nil },
	}
	if targets == "" {
		targets = "t"
	}
	for _, line := range strings.Split(targets, ",") {
		fields := strings.Fields(line)
		table := newMemTable(t, fields[0])
		target := Target{Name: fields[0], Table: table, Writer: Writer{Behavior: PerSandbox}, Scope: ScopeNode, Enforce: true}
		for _, token := range fields[1:] {
			switch token {
			case "cluster":
				target.Scope = ScopeCluster
			case "scrub":
				target.ScrubOnSandboxLoss = true
			case "report":
				target.Enforce = false
			default:
				t.Fatalf("unknown target option %q", token)
			}
		}
		f.tables[fields[0]], f.targets = table, append(f.targets, target)
	}
	return f
}

// start runs a new Scrubber on the existing journal and tables.
func (f *fixture) start() {
	f.Helper()
	core, logs := observer.New(zap.InfoLevel)
	f.logs = logs
	scrubber, err := New(Options{
		Cluster: f.api, Journal: JournalDir(f.dir), BootID: "boot", Log: zap.New(core), Now: time.Now,
		Sets: f.sets, GetPod: f.api.getPod,
		OnRestore: func(r Restoration) {
			if r.Err != nil {
				f.failedRestores.Add(1)
			}
		},
		Host: func() (dataplane.HostState, error) {
			f.mu.Lock()
			defer f.mu.Unlock()
			return dataplane.HostState{IPs: maps.Clone(f.host.IPs), Interfaces: maps.Clone(f.host.Interfaces),
				Routes: f.host.Routes}, f.hostErr
		},
		Recorder: func() (func() error, error) {
			f.mu.Lock()
			recorder := f.recorder
			f.mu.Unlock()
			return recorder()
		},
		OnReports: func(reports []TargetReport, _ time.Duration) {
			f.mu.Lock()
			defer f.mu.Unlock()
			f.reports, f.sweepTimes = append(f.reports, reports), append(f.sweepTimes, time.Since(f.startTime))
		},
	})
	if err != nil {
		f.Fatal(err)
	}
	f.Scrubber = scrubber
	ctx, stop := context.WithCancel(context.Background())
	f.cancel, f.done = stop, make(chan struct{})
	go func() {
		defer close(f.done)
		scrubber.Run(ctx)
	}()
}

// configure applies the fixture's targets and settings to the Scrubber.
func (f *fixture) configure() {
	if f.runtime == nil {
		f.Configure(f.targets, f.gracePeriod, f.maxIPs, nil)
		return
	}
	f.Configure(f.targets, f.gracePeriod, f.maxIPs, f.runtime)
}

// shutDown stops the Scrubber and checks that Run returns.
func (f *fixture) shutDown() {
	f.Helper()
	f.cancel()
	synctest.Wait()
	select {
	case <-f.done:
	default:
		f.Error("Run did not return after cancellation")
	}
}

// wait advances the fake clock by d. The test's earlier writes happen before any sweep that starts during the wait.
func (f *fixture) wait(d time.Duration) {
	if f.Scrubber != nil {
		f.Releases() // synchronizes with sweeps through the Scrubber's lock
	}
	time.Sleep(d)
	synctest.Wait()
}

// setAPIPods stores pods in the API server without notifying the Scrubber. See testutil.ParsePod for the format.
func (f *fixture) setAPIPods(pods ...string) {
	f.api.mu.Lock()
	defer f.api.mu.Unlock()
	for _, p := range pods {
		fields := strings.Fields(p)
		f.api.localPods[fields[0]] = testutil.ParsePod(fields[0], fields[1:])
	}
}

// updatePods stores pods in the API server and notifies the Scrubber.
func (f *fixture) updatePods(pods ...string) {
	f.setAPIPods(pods...)
	for _, p := range pods {
		fields := strings.Fields(p)
		pod := testutil.ParsePod(fields[0], fields[1:])
		pod.Identity = pod.Identity.Bounded()
		f.UpdatePod(pod)
	}
}

// deleteAPIPods deletes pods from the API server without notifying the Scrubber.
func (f *fixture) deleteAPIPods(uids ...string) {
	f.api.mu.Lock()
	defer f.api.mu.Unlock()
	for _, uid := range uids {
		delete(f.api.localPods, uid)
	}
}

// deletePods deletes pods from the API server and notifies the Scrubber.
func (f *fixture) deletePods(uids ...string) {
	f.deleteAPIPods(uids...)
	for _, uid := range uids {
		f.DeletePod(uid)
	}
}

// setRemotePod stores a pod of another node in the API server.
func (f *fixture) setRemotePod(pod string) {
	f.api.mu.Lock()
	defer f.api.mu.Unlock()
	fields := strings.Fields(pod)
	f.api.remotePods[fields[0]] = testutil.ParsePod(fields[0], fields[1:])
}

// setAPIError makes pod and policy requests fail with err. nil clears the error.
func (f *fixture) setAPIError(err error) {
	f.api.mu.Lock()
	defer f.api.mu.Unlock()
	f.api.err = err
}

// onResponse sets a hook that runs after each API response is computed.
func (f *fixture) onResponse(fn func(request string)) {
	f.api.mu.Lock()
	defer f.api.mu.Unlock()
	f.api.afterResponse = fn
}

// drainRequests returns the API requests since the last call.
func (f *fixture) drainRequests() string {
	f.api.mu.Lock()
	defer f.api.mu.Unlock()
	all := strings.Join(f.api.requests, " ")
	f.api.requests = nil
	return all
}

// setHost modifies the host state, and makes reading it fail with err unless that is nil.
func (f *fixture) setHost(change func(*dataplane.HostState), err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	change(&f.host)
	f.hostErr = err
}

func (f *fixture) setRecorder(r Recorder) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.recorder = r
}

// drainSweepTimes returns the completion times of the sweeps since the last call.
func (f *fixture) drainSweepTimes() string {
	f.mu.Lock()
	defer f.mu.Unlock()
	var at []string
	for _, p := range f.sweepTimes {
		at = append(at, p.String())
	}
	f.sweepTimes = nil
	return strings.Join(at, " ")
}

// expectEntries checks a table's entries, given as a sorted, space-separated list.
func (f *fixture) expectEntries(table, texts string) {
	f.Helper()
	if got := f.tables[table].entryTexts(); got != texts {
		f.Errorf("after %s table %s has [%s], want [%s]", time.Since(f.startTime), table, got, texts)
	}
}

// lastFinding returns the latest sweep's finding for an entry.
func (f *fixture) lastFinding(target, text string) (Finding, bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.reports) > 0 {
		for _, report := range f.reports[len(f.reports)-1] {
			for _, finding := range report.Findings {
				if report.Target == target && finding.Text == text {
					return finding, true
				}
			}
		}
	}
	return Finding{}, false
}

// expectFinding checks and returns the latest sweep's finding for an entry. want is "<verdict> <reason>[, removed]", or
// empty for no finding.
func (f *fixture) expectFinding(target, text, want string) Finding {
	f.Helper()
	finding, found := f.lastFinding(target, text)
	got := ""
	if found {
		got = string(finding.Verdict) + " " + string(finding.Reason)
		if finding.Removed {
			got += ", removed"
		}
	}
	if got != want {
		f.Errorf("after %s: finding for %s in %s is %q (%s), want %q", time.Since(f.startTime), text, target, got, finding.Message,
			want)
	}
	return finding
}

// expectState checks a target's state and message in the latest sweep.
func (f *fixture) expectState(target string, want dataplane.TableState, wantMessage string) {
	f.Helper()
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, report := range f.reports[len(f.reports)-1] {
		if report.Target == target && (report.State != want || !strings.Contains(report.Message, wantMessage)) {
			f.Errorf("%s is %s: %q, want %s: %q", target, report.State, report.Message, want, wantMessage)
		}
	}
}

// expectReleases checks the pending releases, given as "A 10.0.0.1, B 10.0.0.2".
func (f *fixture) expectReleases(want string) {
	f.Helper()
	var got []string
	for _, r := range f.Releases() {
		got = append(got, fmt.Sprint(r.Pod.UID, " ", r.IP))
	}
	if strings.Join(got, ", ") != want {
		f.Errorf("after %s: got releases [%s], want [%s]", time.Since(f.startTime), strings.Join(got, ", "), want)
	}
}

// loggedRemovals returns the target and entry of each "removing" log record.
func (f *fixture) loggedRemovals() string {
	var texts []string
	for _, e := range f.logs.FilterMessage("removing").All() {
		texts = append(texts, fmt.Sprint(e.ContextMap()["target"], " ", e.ContextMap()["entry"]))
	}
	return strings.Join(texts, ", ")
}
