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
	afterResponse         func(question string) // called without mu once the response is computed
}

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

func (c *fakeCluster) ListPodsByIP(_ context.Context, a netip.Addr) ([]podip.Pod, error) {
	c.mu.Lock()
	err, all := c.errByIP[a], maps.Clone(c.localPods)
	maps.Copy(all, c.remotePods)
	c.mu.Unlock()
	pods, listErr := c.listPods(a.String(), all, func(p *podip.Pod) bool { return len(p.IPs) > 0 && p.IPs[0] == a })
	return pods, errors.Join(err, listErr)
}

func (c *fakeCluster) ListPoliciesForPod(_ context.Context, pod podip.PodRef) ([]string, error) {
	found, err := c.listPods("policies of "+pod.Name, c.localPods, func(p *podip.Pod) bool { return p.UID == pod.UID })
	c.mu.Lock()
	defer c.mu.Unlock()
	if err == nil && len(found) == 0 {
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
	if r.calls++; r.err != nil {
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
		for _, w := range fields[1:] {
			if w == "stopped" {
				s.Ready = false
				continue
			}
			s.IPs = append(s.IPs, testutil.IP(w))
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
	grace          time.Duration
	limit          int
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

// withFixture runs fn with a started, synced Scrubber in a synctest bubble. targets is a comma-separated list of names,
// each followed by any of "cluster", "scrub" (on sandbox loss) and "report". It defaults to "t".
func withFixture(t *testing.T, targets string, fn func(*fixture)) {
	t.Helper()
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		s := newFixture(t, dir, targets)
		s.start()
		s.MarkSynced()
		s.configure()
		synctest.Wait() // finish the initial sweep so that it does not race with fn
		fn(s)
		s.shutDown()
	})
}

func newFixture(t *testing.T, dir, targets string) *fixture {
	s := &fixture{
		T: t, sets: newFakeSets(), dir: dir, grace: 10 * time.Second, limit: 64, tables: map[string]*memTable{},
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
		for _, w := range fields[1:] {
			switch w {
			case "cluster":
				target.Scope = ScopeCluster
			case "scrub":
				target.ScrubOnSandboxLoss = true
			case "report":
				target.Enforce = false
			default:
				t.Fatalf("unknown target option %q", w)
			}
		}
		s.tables[fields[0]], s.targets = table, append(s.targets, target)
	}
	return s
}

// start runs a new Scrubber on the existing journal and tables.
func (s *fixture) start() {
	s.Helper()
	core, logs := observer.New(zap.InfoLevel)
	s.logs = logs
	scrubber, err := New(Options{
		Cluster: s.api, Journal: JournalDir(s.dir), BootID: "boot", Log: zap.New(core), Now: time.Now,
		Sets: s.sets, GetPod: s.api.getPod,
		OnRestore: func(r Restoration) {
			if r.Err != nil {
				s.failedRestores.Add(1)
			}
		},
		Host: func() (dataplane.HostState, error) {
			s.mu.Lock()
			defer s.mu.Unlock()
			return dataplane.HostState{IPs: maps.Clone(s.host.IPs), Interfaces: maps.Clone(s.host.Interfaces),
				Routes: s.host.Routes}, s.hostErr
		},
		Recorder: func() (func() error, error) {
			s.mu.Lock()
			recorder := s.recorder
			s.mu.Unlock()
			return recorder()
		},
		OnReports: func(reports []TargetReport, _ time.Duration) {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.reports, s.sweepTimes = append(s.reports, reports), append(s.sweepTimes, time.Since(s.startTime))
		},
	})
	if err != nil {
		s.Fatal(err)
	}
	s.Scrubber = scrubber
	ctx, stop := context.WithCancel(context.Background())
	s.cancel, s.done = stop, make(chan struct{})
	go func() {
		defer close(s.done)
		if err := scrubber.Run(ctx); err != nil {
			s.Error(err)
		}
	}()
}

func (s *fixture) configure() {
	if s.runtime == nil {
		s.Configure(s.targets, s.grace, s.limit, nil)
		return
	}
	s.Configure(s.targets, s.grace, s.limit, s.runtime)
}

// shutDown stops the Scrubber and checks that Run returns.
func (s *fixture) shutDown() {
	s.Helper()
	s.cancel()
	synctest.Wait()
	select {
	case <-s.done:
	default:
		s.Error("Run did not return after cancellation")
	}
}

// wait advances the fake clock by d. The test's earlier writes happen before any sweep that starts during the wait.
func (s *fixture) wait(d time.Duration) {
	if s.Scrubber != nil {
		s.Releases() // synchronizes with sweeps through the Scrubber's lock
	}
	time.Sleep(d)
	synctest.Wait()
}

// setAPIPods stores pods in the API server without notifying the Scrubber. See testutil.ParsePod for the format.
func (s *fixture) setAPIPods(pods ...string) {
	s.api.mu.Lock()
	defer s.api.mu.Unlock()
	for _, p := range pods {
		fields := strings.Fields(p)
		s.api.localPods[fields[0]] = testutil.ParsePod(fields[0], fields[1:])
	}
}

// updatePods stores pods in the API server and notifies the Scrubber.
func (s *fixture) updatePods(pods ...string) {
	s.setAPIPods(pods...)
	for _, p := range pods {
		fields := strings.Fields(p)
		pod := testutil.ParsePod(fields[0], fields[1:])
		pod.Identity = pod.Identity.Bounded()
		s.UpdatePod(pod)
	}
}

// deleteAPIPods deletes pods from the API server without notifying the Scrubber.
func (s *fixture) deleteAPIPods(uids ...string) {
	s.api.mu.Lock()
	defer s.api.mu.Unlock()
	for _, uid := range uids {
		delete(s.api.localPods, uid)
	}
}

// deletePods deletes pods from the API server and notifies the Scrubber.
func (s *fixture) deletePods(uids ...string) {
	s.deleteAPIPods(uids...)
	for _, uid := range uids {
		s.DeletePod(uid)
	}
}

// setRemotePod stores a pod of another node in the API server.
func (s *fixture) setRemotePod(pod string) {
	s.api.mu.Lock()
	defer s.api.mu.Unlock()
	fields := strings.Fields(pod)
	s.api.remotePods[fields[0]] = testutil.ParsePod(fields[0], fields[1:])
}

// setAPIError makes pod and policy requests fail with err. nil clears the error.
func (s *fixture) setAPIError(err error) {
	s.api.mu.Lock()
	defer s.api.mu.Unlock()
	s.api.err = err
}

// onResponse sets a hook that runs after each API response is computed.
func (s *fixture) onResponse(fn func(request string)) {
	s.api.mu.Lock()
	defer s.api.mu.Unlock()
	s.api.afterResponse = fn
}

// drainRequests returns the API requests since the last call.
func (s *fixture) drainRequests() string {
	s.api.mu.Lock()
	defer s.api.mu.Unlock()
	all := strings.Join(s.api.requests, " ")
	s.api.requests = nil
	return all
}

func (s *fixture) setHost(change func(*dataplane.HostState), err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change(&s.host)
	s.hostErr = err
}

func (s *fixture) setRecorder(r Recorder) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.recorder = r
}

// drainSweepTimes returns the completion times of the sweeps since the last call.
func (s *fixture) drainSweepTimes() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	var at []string
	for _, p := range s.sweepTimes {
		at = append(at, p.String())
	}
	s.sweepTimes = nil
	return strings.Join(at, " ")
}

// expectEntries checks a table's entries, given as a sorted, space-separated list.
func (s *fixture) expectEntries(table, texts string) {
	s.Helper()
	if got := s.tables[table].entryTexts(); got != texts {
		s.Errorf("after %s table %s has [%s], want [%s]", time.Since(s.startTime), table, got, texts)
	}
}

// lastFinding returns the latest sweep's finding for an entry.
func (s *fixture) lastFinding(target, text string) (Finding, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.reports) > 0 {
		for _, report := range s.reports[len(s.reports)-1] {
			for _, f := range report.Findings {
				if report.Target == target && f.Text == text {
					return f, true
				}
			}
		}
	}
	return Finding{}, false
}

// expectFinding checks and returns the latest sweep's finding for an entry. want is "<verdict> <reason>[, removed]", or
// empty for no finding.
func (s *fixture) expectFinding(target, text, want string) Finding {
	s.Helper()
	f, found := s.lastFinding(target, text)
	got := ""
	if found {
		got = string(f.Verdict) + " " + string(f.Reason)
		if f.Removed {
			got += ", removed"
		}
	}
	if got != want {
		s.Errorf("after %s: finding for %s in %s is %q (%s), want %q", time.Since(s.startTime), text, target, got, f.Message,
			want)
	}
	return f
}

// expectState checks a target's state and message in the latest sweep.
func (s *fixture) expectState(target string, want dataplane.TableState, wantMessage string) {
	s.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, report := range s.reports[len(s.reports)-1] {
		if report.Target == target && (report.State != want || !strings.Contains(report.Message, wantMessage)) {
			s.Errorf("%s is %s: %q, want %s: %q", target, report.State, report.Message, want, wantMessage)
		}
	}
}

// expectReleases checks the pending releases, given as "A 10.0.0.1, B 10.0.0.2".
func (s *fixture) expectReleases(want string) {
	s.Helper()
	var got []string
	for _, r := range s.Releases() {
		got = append(got, fmt.Sprint(r.Pod.UID, " ", r.IP))
	}
	if strings.Join(got, ", ") != want {
		s.Errorf("after %s: got releases [%s], want [%s]", time.Since(s.startTime), strings.Join(got, ", "), want)
	}
}

// loggedRemovals returns the target and entry of each "removing" log record.
func (s *fixture) loggedRemovals() string {
	var texts []string
	for _, e := range s.logs.FilterMessage("removing").All() {
		texts = append(texts, fmt.Sprint(e.ContextMap()["target"], " ", e.ContextMap()["entry"]))
	}
	return strings.Join(texts, ", ")
}

// sleep blocks for d. Unlike wait, it can be called from any goroutine.
func (s *fixture) sleep(d time.Duration) { time.Sleep(d) }
