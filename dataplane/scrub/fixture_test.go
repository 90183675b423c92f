package scrub

import (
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

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/internal/testutil"
	"github.com/unstale/unstale/dataplane/journal"
	"github.com/unstale/unstale/dataplane/npm"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/dataplane/writer"
)

// gracePeriod is the time between the release of an IP and the removal of its entries, unless a test changes it.
const gracePeriod = 10 * time.Second

// nodePodsRequest is the name under which fakeCluster records a list of this node's pods.
const nodePodsRequest = "node"

// policiesRequest returns the name under which fakeCluster records a list of the NetworkPolicies of a pod.
func policiesRequest(podName string) string { return "policies of " + podName }

// parsePodSpec builds a pod from its UID followed by the tokens of testutil.ParsePod. For example, "A run 10.0.0.1" is a
// running pod with UID A, the name ns/a and one IP, and "A run" is the same pod with no IP in its status.
func parsePodSpec(spec string) podip.Pod {
	fields := strings.Fields(spec)
	return testutil.ParsePod(fields[0], fields[1:])
}

// emptyHost returns the state of a host without IPs or routes.
func emptyHost() (dataplane.HostState, error) {
	return dataplane.HostState{}, nil
}

// fakeCluster is a fake API server. Its pods may differ from the Scrubber's cache. It is safe for concurrent use.
type fakeCluster struct {
	mu         sync.Mutex
	localPods  map[string]podip.Pod // pods on this node, by UID
	remotePods map[string]podip.Pod // pods on other nodes, by UID
	policies   map[string][]string  // names of the NetworkPolicies that select a pod, by its UID

	err     error                // fails all pod and policy requests
	errByIP map[netip.Addr]error // fails EndpointPods for individual IPs
	cidrErr error                // fails PodCIDRs

	requests      []string             // names of the pod and policy requests so far
	afterResponse func(request string) // called without mu once the response is computed
}

// listPods appends requestName to c.requests, and returns the pods that the match function accepts, in UID order. If an
// error is injected, listPods returns that error instead. The afterResponse hook runs after the response is computed, so
// the response does not reflect the hook's changes.
func (c *fakeCluster) listPods(requestName string, pods map[string]podip.Pod, match func(*podip.Pod) bool) ([]podip.Pod, error) {
	c.mu.Lock()
	c.requests = append(c.requests, requestName)
	err := c.err
	afterResponse := c.afterResponse
	var found []podip.Pod
	for _, uid := range slices.Sorted(maps.Keys(pods)) {
		if p := pods[uid]; match(&p) {
			found = append(found, p)
		}
	}
	c.mu.Unlock()

	if afterResponse != nil {
		afterResponse(requestName)
	}
	if err != nil {
		return nil, err
	}
	return found, nil
}

func (c *fakeCluster) ListNodePods(context.Context) ([]podip.Pod, error) {
	return c.listPods(nodePodsRequest, c.localPods, func(*podip.Pod) bool { return true })
}

// EndpointPods answers as if every pod were behind a Service. It is not a request, because agents answer it from a watch.
func (c *fakeCluster) EndpointPods(_ context.Context, ip netip.Addr) ([]podip.PodRef, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	pods := slices.AppendSeq(slices.Collect(maps.Values(c.localPods)), maps.Values(c.remotePods))
	return listEndpoints(pods, ip), c.errByIP[ip]
}

// listEndpoints returns the pods that the EndpointSlice controller would list for ip.
func listEndpoints(pods []podip.Pod, ip netip.Addr) []podip.PodRef {
	var refs []podip.PodRef
	for _, p := range pods {
		if !p.IsTerminal() && slices.Contains(p.IPs, ip) {
			refs = append(refs, p.PodRef)
		}
	}
	return refs
}

// ListPoliciesForPod returns the NetworkPolicies that select a local pod. It fails if the pod does not exist.
func (c *fakeCluster) ListPoliciesForPod(_ context.Context, pod podip.PodRef) ([]string, error) {
	if _, err := c.findLocalPod(policiesRequest(pod.Name), pod.UID); err != nil {
		return nil, err
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	return c.policies[pod.UID], nil
}

// GetPod returns a local pod with its whole identity.
func (c *fakeCluster) GetPod(_ context.Context, pod podip.PodRef) (podip.Pod, error) {
	requestName := "get " + pod.Name
	return c.findLocalPod(requestName, pod.UID)
}

// findLocalPod appends requestName to c.requests, and returns the local pod with the given UID. It fails if an error is
// injected or the pod does not exist.
func (c *fakeCluster) findLocalPod(requestName, uid string) (podip.Pod, error) {
	pods, err := c.listPods(requestName, c.localPods, func(p *podip.Pod) bool { return p.UID == uid })
	if err != nil {
		return podip.Pod{}, err
	}
	if len(pods) == 0 {
		return podip.Pod{}, errors.New("no such pod")
	}
	return pods[0], nil
}

func (c *fakeCluster) PodCIDRs(context.Context) ([]netip.Prefix, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.cidrErr != nil {
		return nil, c.cidrErr
	}
	return []netip.Prefix{netip.MustParsePrefix("10.0.0.0/22"), netip.MustParsePrefix("fd00::/64")}, nil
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

// setSandboxes replaces all sandboxes. Each spec is a pod UID followed by the sandbox's IPs, such as "A 10.0.0.1". The word
// "stopped" marks a sandbox that has stopped, but still has a container that has not exited. "created" dates a sandbox now.
//
// The sandbox of pod Z is always included, because the Scrubber trusts only a runtime that has one of the node's pods.
func (r *fakeRuntime) setSandboxes(specs ...string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.sandboxes = []podip.Sandbox{parseSandboxSpec("Z")}
	for _, spec := range specs {
		r.sandboxes = append(r.sandboxes, parseSandboxSpec(spec))
	}
}

// parseSandboxSpec builds a sandbox from a spec such as "A 10.0.0.1" or "A stopped 10.0.0.1". A is the UID of its pod.
func parseSandboxSpec(spec string) podip.Sandbox {
	fields := strings.Fields(spec)
	uid := fields[0]
	sandbox := podip.Sandbox{
		Pod:   podip.PodRef{Namespace: "ns", Name: strings.ToLower(uid), UID: uid},
		Ready: true,
	}
	for _, token := range fields[1:] {
		switch token {
		case "stopped":
			sandbox.Ready = false
		case "created":
			sandbox.Created = time.Now()
		default:
			sandbox.IPs = append(sandbox.IPs, testutil.IP(token))
		}
	}
	return sandbox
}

func (r *fakeRuntime) setError(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.err = err
}

// fixture runs a Scrubber against in-memory tables, a fake API server and a fake host. Its methods describe pods in the
// format of parsePodSpec.
type fixture struct {
	*testing.T
	*Scrubber               // replaced by each call of start
	restorer  *npm.Restorer // likewise

	dir       string // holds the journal
	api       *fakeCluster
	tables    map[string]*memTable // by target name
	sets      *fakeSets
	hnsSets   npm.SetStore // replaces sets, if not nil
	startTime time.Time

	// Changes to these settings take effect at the next start.
	targets     []Target
	gracePeriod time.Duration
	runtime     *fakeRuntime // nil if no runtime is configured

	logs           *observer.ObservedLogs // of the current Scrubber
	cancel         context.CancelFunc     // stops the current Scrubber
	done           chan struct{}          // closed when its Run method returns
	failedRestores atomic.Int32

	mu         sync.Mutex // guards the remaining fields
	host       dataplane.HostState
	hostErr    error
	reports    [][]TargetReport // one element per sweep
	sweepTimes []time.Duration  // when each sweep finished, relative to startTime
}

// targetSpec describes a target that is backed by a memTable. By default, it is node-scoped and in Enforce mode.
type targetSpec struct {
	name         string
	clusterScope bool
	reportMode   bool
}

// withFixture runs test with a Scrubber that enforces a single node-scoped table, named "t". See withTargets.
func withFixture(t *testing.T, test func(*fixture)) {
	t.Helper()
	withTargets(t, []targetSpec{{name: "t"}}, test)
}

// withTargets runs test with a started, synced Scrubber that has the given targets. It runs in a synctest bubble, so
// sleeping advances a fake clock and takes no real time.
func withTargets(t *testing.T, targets []targetSpec, test func(*fixture)) {
	t.Helper()
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, dir, targets...)
		f.start()
		f.MarkSynced()
		synctest.Wait() // finish the initial sweep so that it does not race with the test

		test(f)
		f.shutDown()
	})
}

// newFixture returns a fixture with an empty table for each target, and its journal in dir. It does not start a Scrubber.
// The host has the IP 192.168.0.1.
func newFixture(t *testing.T, dir string, targets ...targetSpec) *fixture {
	f := &fixture{
		T:   t,
		dir: dir,
		api: &fakeCluster{
			localPods:  map[string]podip.Pod{},
			remotePods: map[string]podip.Pod{},
			errByIP:    map[netip.Addr]error{},
		},
		tables:      map[string]*memTable{},
		sets:        newFakeSets(),
		startTime:   time.Now(),
		gracePeriod: gracePeriod,
		host: dataplane.HostState{
			IPs: map[netip.Addr]string{testutil.IP("192.168.0.1"): "eth0"},
		},
	}
	for _, spec := range targets {
		table := newMemTable(t, spec.name)
		target := newNodeTarget(spec.name, table)
		target.Enforce = !spec.reportMode
		if spec.clusterScope {
			target.Scope = ScopeCluster
		}
		f.tables[spec.name] = table
		f.targets = append(f.targets, target)
	}
	return f
}

// newNodeTarget returns a node-scoped target in Enforce mode. Its writer recreates the entries for each new sandbox.
func newNodeTarget(name string, table dataplane.Table) Target {
	return Target{Name: name, Table: table, Scope: ScopeNode, Enforce: true}
}

// start runs a new Scrubber on the existing journal and tables, as after an agent restart. The Scrubber does not sweep until
// MarkSynced is called.
func (f *fixture) start() {
	f.Helper()
	core, logs := observer.New(zap.InfoLevel)
	f.logs = logs
	var runtime Runtime // a nil *fakeRuntime would not be a nil Runtime
	if f.runtime != nil {
		runtime = f.runtime
	}
	sets := npm.Options{Sets: f.sets, Cluster: f.api}
	if f.hnsSets != nil {
		sets.Sets, sets.LookupReadsAll = f.hnsSets, true
	}
	f.restorer = npm.NewRestorer(sets)
	options := Options{
		Targets:     slices.Clone(f.targets),
		GracePeriod: f.gracePeriod,
		Runtime:     runtime,
		Cluster:     f.api,
		Host:        f.readHost,
		Restorer:    f.restorer,
		Journal:     journal.Dir(f.dir),
		BootID:      "boot",
		OnReports:   f.recordSweep,
		OnRestore:   f.countFailedRestore,
		Log:         zap.New(core),
		Now:         time.Now,
	}
	scrubber, err := New(options)
	if err != nil {
		f.Fatal(err)
	}
	f.Scrubber = scrubber

	ctx, cancel := context.WithCancel(context.Background())
	f.cancel = cancel
	f.done = make(chan struct{})
	go func() {
		defer close(f.done)
		scrubber.Run(ctx)
	}()
}

// startAndSync starts a Scrubber, delivers the API server's pods in UID order as its initial list, and configures it.
func (f *fixture) startAndSync() {
	f.startWithPods(f.listAPIPods())
}

// startAndSyncReversed is like startAndSync, but delivers the pods in reverse order.
func (f *fixture) startAndSyncReversed() {
	pods := f.listAPIPods()
	slices.Reverse(pods)
	f.startWithPods(pods)
}

// listAPIPods returns the API server's pods on this node, or none if an API error is injected.
func (f *fixture) listAPIPods() []podip.Pod {
	pods, _ := f.api.ListNodePods(context.Background())
	return pods
}

// startWithPods starts a Scrubber and delivers pods as its initial list.
func (f *fixture) startWithPods(pods []podip.Pod) {
	f.start()
	for _, p := range pods {
		p.Identity = p.Identity.Bounded()
		f.UpdatePod(p)
	}
	f.MarkSynced()
}

// readHost implements Options.Host. It returns a copy of the host state, or the injected error if there is one.
func (f *fixture) readHost() (dataplane.HostState, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.hostErr != nil {
		return dataplane.HostState{}, f.hostErr
	}
	return dataplane.HostState{
		IPs:        maps.Clone(f.host.IPs),
		SandboxIPs: f.host.SandboxIPs,
	}, nil
}

// recordSweep implements Options.OnReports. It saves the reports of a sweep, and the time at which it finished.
func (f *fixture) recordSweep(reports []TargetReport, _ time.Duration) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.reports = append(f.reports, reports)
	f.sweepTimes = append(f.sweepTimes, time.Since(f.startTime))
}

// countFailedRestore implements Options.OnRestore.
func (f *fixture) countFailedRestore(r writer.Restoration) {
	if r.Err != nil {
		f.failedRestores.Add(1)
	}
}

// reload replaces the Scrubber with one that has the fixture's current targets and settings.
func (f *fixture) reload() {
	f.Helper()
	f.shutDown()
	f.startWithPods(f.snapshotPods()) // makes no request, which tests would count
}

// shutDown stops the Scrubber and checks that Run returns.
func (f *fixture) shutDown() {
	f.Helper()
	f.cancel()
	synctest.Wait()
	if f.logs.FilterMessageSnippet("waiting for starting pods").Len() > 0 {
		f.wait(sandboxMargin)
	}
	select {
	case <-f.done:
	default:
		f.Error("Run did not return after cancellation")
	}
}

// wait advances the fake clock by d, and returns once the Scrubber has done all the work that became due.
func (f *fixture) wait(d time.Duration) {
	if f.Scrubber != nil {
		// Releases takes the Scrubber's lock, as does every sweep. This orders the test's earlier writes, such as setting a
		// table hook, before the sweeps that start during the wait. Otherwise the race detector would report them.
		f.Releases()
	}
	synctest.Sleep(d)
}

// setAPIPods stores pods in the API server without notifying the Scrubber, as if its pod watch were lagging.
func (f *fixture) setAPIPods(specs ...string) {
	f.api.mu.Lock()
	defer f.api.mu.Unlock()
	for _, spec := range specs {
		pod := parsePodSpec(spec)
		f.api.localPods[pod.UID] = pod
	}
}

// setCachedPod delivers a pod update to the Scrubber without storing the pod in the API server.
func (f *fixture) setCachedPod(spec string) {
	f.UpdatePod(parsePodSpec(spec))
}

// updatePods stores pods in the API server and notifies the Scrubber.
func (f *fixture) updatePods(specs ...string) {
	f.setAPIPods(specs...)
	for _, spec := range specs {
		pod := parsePodSpec(spec)
		pod.Identity = pod.Identity.Bounded() // the cache does not hold oversized labels
		f.UpdatePod(pod)
	}
}

// releaseIPsOf makes the pods with the given UIDs release their IPs. Each is replaced by a running pod without IPs or labels,
// in both the API server and the Scrubber's cache.
func (f *fixture) releaseIPsOf(uids ...string) {
	var specs []string
	for _, uid := range uids {
		specs = append(specs, uid+" run")
	}
	f.updatePods(specs...)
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
func (f *fixture) setRemotePod(spec string) {
	f.api.mu.Lock()
	defer f.api.mu.Unlock()
	pod := parsePodSpec(spec)
	f.api.remotePods[pod.UID] = pod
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

// drainRequests returns and clears the recorded API requests.
func (f *fixture) drainRequests() []string {
	f.api.mu.Lock()
	defer f.api.mu.Unlock()
	requests := f.api.requests
	f.api.requests = nil
	return requests
}

// expectRequests checks and clears the recorded API requests.
func (f *fixture) expectRequests(want ...string) {
	f.Helper()
	if got := f.drainRequests(); !slices.Equal(got, want) {
		f.Errorf("got API requests %q, want %q", got, want)
	}
}

// expectNoRequests checks that there were no API requests since they were last cleared.
func (f *fixture) expectNoRequests() {
	f.Helper()
	f.expectRequests()
}

// updateHost calls change on the host state while holding f.mu.
func (f *fixture) updateHost(change func(*dataplane.HostState)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	change(&f.host)
}

// addHostIP assigns an IP to the host interface with the given name.
func (f *fixture) addHostIP(ip, link string) {
	f.updateHost(func(host *dataplane.HostState) { host.IPs[testutil.IP(ip)] = link })
}

// setHostError makes reading the host state fail with err. nil clears the error.
func (f *fixture) setHostError(err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.hostErr = err
}

// drainSweepTimes returns and clears the times at which sweeps finished. They are relative to the start of the test, and
// formatted like "1m10s".
func (f *fixture) drainSweepTimes() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	var times []string
	for _, elapsed := range f.sweepTimes {
		times = append(times, elapsed.String())
	}
	f.sweepTimes = nil
	return times
}

// expectSweepTimes checks and clears the times at which sweeps finished, such as "1m10s" after the start of the test.
func (f *fixture) expectSweepTimes(want ...string) {
	f.Helper()
	if got := f.drainSweepTimes(); !slices.Equal(got, want) {
		f.Errorf("got sweeps at %v, want %v", got, want)
	}
}

// expectAtMostSweeps checks the number of sweeps since their times were last cleared, and clears them again.
func (f *fixture) expectAtMostSweeps(limit int) {
	f.Helper()
	if got := f.drainSweepTimes(); len(got) > limit {
		f.Errorf("got sweeps at %v, want at most %d sweeps", got, limit)
	}
}

// expectEntries checks that a table holds exactly the given entries, which must be sorted.
func (f *fixture) expectEntries(table string, want ...string) {
	f.Helper()
	if got := f.tables[table].entryTexts(); !slices.Equal(got, want) {
		f.Errorf("after %s table %s has %v, want %v", time.Since(f.startTime), table, got, want)
	}
}

// expectNoEntries checks that a table is empty.
func (f *fixture) expectNoEntries(table string) {
	f.Helper()
	f.expectEntries(table)
}

// lastFinding returns the latest sweep's finding for the entry with the given text, or false if there is none.
func (f *fixture) lastFinding(target, text string) (Finding, bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if len(f.reports) == 0 {
		return Finding{}, false
	}
	lastSweep := f.reports[len(f.reports)-1]
	for _, report := range lastSweep {
		for _, finding := range report.Findings {
			if report.Target == target && finding.Text == text {
				return finding, true
			}
		}
	}
	return Finding{}, false
}

// expectFinding checks and returns the latest sweep's finding for an entry. The want argument has one of three forms:
//   - "Keep IPInUse": a verdict and a reason.
//   - "Remove IPReleased, removed": the same, and the sweep must have removed the entry.
//   - "": the sweep must have no finding for the entry.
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
		f.Errorf("after %s: finding for %s in %s is %q (%s), want %q",
			time.Since(f.startTime), text, target, got, finding.Message, want)
	}
	return finding
}

// expectState checks that the latest sweep reported the given state for a target, with a message that contains wantMessage.
func (f *fixture) expectState(target string, want v1alpha1.State, wantMessage string) {
	f.Helper()
	f.mu.Lock()
	defer f.mu.Unlock()
	lastSweep := f.reports[len(f.reports)-1]
	for _, report := range lastSweep {
		if report.Target != target {
			continue
		}
		if report.State != want || !strings.Contains(report.Message, wantMessage) {
			f.Errorf("%s is %s: %q, want %s: %q", target, report.State, report.Message, want, wantMessage)
		}
	}
}

// expectReleases checks the released IPs that the Scrubber still tracks, oldest first. Each is given as the UID of the
// releasing pod and the IP, such as "A 10.0.0.1".
func (f *fixture) expectReleases(want ...string) {
	f.Helper()
	var got []string
	for _, r := range f.Releases() {
		got = append(got, fmt.Sprint(r.Pod.UID, " ", r.IP))
	}
	if !slices.Equal(got, want) {
		f.Errorf("after %s: got releases %q, want %q", time.Since(f.startTime), got, want)
	}
}

// expectNoReleases checks that the Scrubber no longer tracks any released IP.
func (f *fixture) expectNoReleases() {
	f.Helper()
	f.expectReleases()
}

// loggedRemovals returns the removals that the Scrubber has logged, which it does before it attempts them. Each consists of
// the target and the entry, such as "t 10.0.0.1".
func (f *fixture) loggedRemovals() []string {
	var removals []string
	for _, record := range f.logs.FilterMessage("removing").All() {
		fields := record.ContextMap()
		removals = append(removals, fmt.Sprint(fields["target"], " ", fields["entry"]))
	}
	return removals
}
