package scrub

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/hns"
	"github.com/unstale/unstale/dataplane/internal/testutil"
	"github.com/unstale/unstale/dataplane/podip"
)

// otherNamespacePod reuses the IP of pod A. No policy of A's namespace can select it.
const otherNamespacePod = "N run 10.0.0.1 namespace=other"

// fakeHNS is an in-memory Host Networking Service. It is safe for concurrent use.
type fakeHNS struct {
	mu        sync.Mutex
	endpoints []hns.Endpoint
	orphans   []hns.Endpoint
	calls     []string
	// before runs at the start of each call, without mu. It may block, modify the endpoints or fail the call.
	before func(call string) error
	// failPartway makes Replace drop all policies and then fail.
	failPartway bool
}

// newACL returns an ACL with an unknown field, which updates must preserve.
func newACL(id string) hns.Policy {
	return hns.Policy{Type: hns.PolicyTypeACL, Settings: fmt.Sprintf(`{"Future": [1, 2.50, "<>"],"Id":"%s","Action":"Block","Direction":"In"}`,
		id)}
}

// newEndpoint returns an endpoint with space-separated ips, baseline policies, and ACLs with the given IDs.
func newEndpoint(id, ips string, acls ...string) hns.Endpoint {
	e := hns.Endpoint{ID: id, Policies: []hns.Policy{
		{Type: "OutBoundNAT", Settings: `{"Exceptions":["10.0.0.0/8"]}`}, {Type: "L2Driver", Settings: ""},
		{Type: "SomethingNew", Settings: `{"Id":"azure-acl-ns-web"}`},
		{Type: hns.PolicyTypeACL, Settings: `{"Action":"Allow","Direction":"Out","Priority":65500}`}, newACL("azure-acl-baseallowinswitch"),
	}}
	for _, ip := range strings.Fields(ips) {
		e.IPs = append(e.IPs, testutil.IP(ip))
	}
	for _, acl := range acls {
		e.Policies = append(e.Policies, newACL(acl))
	}
	return e
}

// recordCall appends call to f.calls and runs the before hook.
func (f *fakeHNS) recordCall(call string) error {
	f.mu.Lock()
	f.calls = append(f.calls, call)
	before := f.before
	f.mu.Unlock()
	if before == nil {
		return nil
	}
	return before(call)
}

func (f *fakeHNS) Endpoints(id string) ([]hns.Endpoint, error) {
	if err := f.recordCall(strings.TrimSpace("list " + strings.Replace(id, "00000000-0000-0000-0000-000000000000",
		"none", 1))); err != nil {
		return nil, err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	var found []hns.Endpoint
	for _, e := range f.endpoints {
		if id == "" || id == e.ID {
			e.Policies = slices.Clone(e.Policies)
			found = append(found, e)
		}
	}
	return found, nil
}

func (f *fakeHNS) Orphans() ([]hns.Endpoint, error) {
	err := f.recordCall("list orphans")
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.orphans), err
}

func (f *fakeHNS) Delete(id string) error {
	err := f.recordCall("delete " + id)
	f.mu.Lock()
	defer f.mu.Unlock()
	if err == nil {
		f.orphans = slices.DeleteFunc(f.orphans, func(e hns.Endpoint) bool { return e.ID == id })
	}
	return err
}

// updatePolicies records a call and applies change to the policies of an endpoint.
func (f *fakeHNS) updatePolicies(call, id string, change func([]hns.Policy) ([]hns.Policy, error)) error {
	if err := f.recordCall(call + " " + id); err != nil {
		return err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	for i := range f.endpoints {
		if e := &f.endpoints[i]; e.ID == id {
			var err error
			e.Policies, err = change(e.Policies)
			return err
		}
	}
	return errors.New("element not found")
}

func (f *fakeHNS) Replace(id string, policies []hns.Policy) error {
	return f.updatePolicies("replace", id, func([]hns.Policy) ([]hns.Policy, error) {
		if f.failPartway {
			return nil, errors.New("the adapter is busy")
		}
		return slices.Clone(policies), nil
	})
}

func (f *fakeHNS) Add(id string, policies []hns.Policy) error {
	return f.updatePolicies("add", id, func(current []hns.Policy) ([]hns.Policy, error) { return append(current, policies...), nil })
}

// drainCalls returns and clears the recorded calls.
func (f *fakeHNS) drainCalls() string {
	f.mu.Lock()
	defer f.mu.Unlock()
	calls := strings.Join(f.calls, ", ")
	f.calls = nil
	return calls
}

// withLock runs change while holding f.mu.
func (f *fakeHNS) withLock(change func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	change()
}

// withHNS runs fn with a Scrubber that scrubs the ACLs of attached endpoints.
func withHNS(t *testing.T, fn func(*fixture, *fakeHNS), endpoints ...hns.Endpoint) {
	t.Helper()
	withFixture(t, "", func(f *fixture) {
		service := &fakeHNS{endpoints: endpoints}
		f.targets = []Target{{Name: hns.ACLTargetName,
			Table:  &hns.ACLTable{Prefix: "azure-acl-", Client: hns.NewClient(service)},
			Writer: Writer{Behavior: PerSandbox}, Scope: ScopeNode, Enforce: true}}
		f.configure()
		f.wait(time.Second)
		service.drainCalls()
		fn(f, service)
	})
}

// setPolicies sets the NetworkPolicies that select a pod, and clears them for all other pods.
func (f *fixture) setPolicies(uid string, policies ...string) {
	f.api.mu.Lock()
	defer f.api.mu.Unlock()
	f.api.policies = map[string][]string{uid: policies}
}

// expectACLs checks that the endpoint, if it exists, has exactly the baseline policies and the given ACLs.
func (f *fakeHNS) expectACLs(t *testing.T, id string, acls ...string) {
	t.Helper()
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, e := range f.endpoints {
		if want := newEndpoint(id, "", acls...); e.ID == id && !slices.Equal(e.Policies, want.Policies) {
			t.Errorf("endpoint %s has\n%v\nwant\n%v", id, e.Policies, want.Policies)
		}
	}
}

// TestHNSACLRemoval verifies that an attached endpoint keeps an ACL until its IP is held by a successor that the ACL's
// policy does not select.
func TestHNSACLRemoval(t *testing.T) {
	for _, test := range []struct {
		name           string
		acls           string // on the endpoint
		pods           string // updates in which A releases the IP
		policies       string // policies that select B
		want, requests string
	}{
		{"endpoint is attached while the status shows no IP", "ns-web ns-deny", "A run", "", "ns-web ns-deny", "node"},
		{"ACLs of other namespaces are kept", "ns-web third-web nsx-web", "A run, " + otherNamespacePod, "",
			"third-web nsx-web",
			"node node"},
		{"successor in another namespace", "ns-web other-web", "A run, B run 10.0.0.1 namespace=other", "", "other-web",
			"node node"},
		{"successor selected by some policies", "ns-web ns-deny ns-all",
			"A run, B run 10.0.0.1", "all deny", "ns-deny ns-all", "node policies of b node policies of b"},
		{"successor selected by no policy", "ns-web", "A run, B run 10.0.0.1", "", "",
			"node policies of b node policies of b"},
		{"successor selected by the same policy", "ns-web", "A run, B run 10.0.0.1", "web", "ns-web", "node policies of b"},
		{"ambiguous namespace, same policy", "ns-a-web", "A run, B run 10.0.0.1 namespace=ns-a", "web", "ns-a-web",
			"node policies of b"},
		{"ambiguous namespace, different policy", "ns-a-web", "A run, B run 10.0.0.1 namespace=ns-a", "b", "",
			"node policies of b node policies of b"},
		{"pod still holds the IP", "ns-web", "A run 10.0.0.1", "", "ns-web", ""},
		{"IP annotated", "ns-web", "A run, B run annotated=10.0.0.1", "web", "ns-web", "node policies of b"},
		{"pod finished without a successor", "ns-web", "A failed 10.0.0.1", "", "ns-web", "node"},
	} {
		t.Run(test.name, func(t *testing.T) {
			prefixed := func(texts string) (ids []string) {
				for _, text := range strings.Fields(texts) {
					ids = append(ids, "azure-acl-"+text)
				}
				return ids
			}
			withHNS(t, func(f *fixture, service *fakeHNS) {
				f.updatePods("A run 10.0.0.1")
				f.wait(time.Second)
				f.setPolicies("B", strings.Fields(test.policies)...)
				f.updatePods(strings.Split(test.pods, ", ")...)
				f.wait(9 * time.Second)
				service.expectACLs(t, "E", prefixed(test.acls)...)
				f.wait(1500 * time.Millisecond)
				service.expectACLs(t, "E", prefixed(test.want)...)
				if got := f.drainRequests(); got != test.requests {
					t.Errorf("got requests %q, want %q", got, test.requests)
				}
			}, newEndpoint("E", "10.0.0.1", prefixed(test.acls)...))
		})
	}
}

// TestHNSAgentRestarts verifies that agent restarts do not affect the outcome: the endpoint keeps its ACLs if there is
// no successor, and otherwise keeps only the ACLs that select the successor (azure-container-networking#1729).
func TestHNSAgentRestarts(t *testing.T) {
	for name, steps := range map[string][]string{
		"no successor":                      {"A run", ""},
		"successor observed after release":  {"A run", "B run 10.0.0.1", ""},
		"successor observed before release": {"B run 10.0.0.1", "A run", ""},
		"predecessor deleted":               {"B run 10.0.0.1", "A terminating stopped", "-A", ""},
	} {
		t.Run(name, func(t *testing.T) {
			// Try every combination of agent behaviors; see runHNSRestartScenario.
			variants := 1
			for range steps {
				variants *= 3
			}
			for variant := range variants {
				runHNSRestartScenario(t, steps, variant)
			}
		})
	}
}

// runHNSRestartScenario applies steps and checks the resulting ACLs. A step is a pod spec, "-UID" to delete a pod, or ""
// to do nothing. variant has one base-3 digit per step: the agent keeps running (0), restarts after the step (1), or is
// down during the step (2).
func runHNSRestartScenario(t *testing.T, steps []string, variant int) {
	t.Helper()
	withHNS(t, func(f *fixture, service *fakeHNS) {
		f.setPolicies("B", "b", "both")
		want := []string{"azure-acl-ns-a", "azure-acl-ns-both"}
		f.updatePods("A run 10.0.0.1")
		f.wait(time.Second)
		digits := variant
		for _, step := range steps {
			action := digits % 3
			digits /= 3
			if action == 2 {
				f.shutDown()
			}
			switch {
			case step == "":
			case strings.HasPrefix(step, "-") && action == 2:
				f.deleteAPIPods(step[1:])
			case strings.HasPrefix(step, "-"):
				f.deletePods(step[1:])
			case action == 2:
				f.setAPIPods(step)
			default:
				f.updatePods(step)
			}
			if strings.HasPrefix(step, "B") {
				want = []string{"azure-acl-ns-both", "azure-acl-ns-b"}
				service.withLock(func() {
					service.endpoints[0].Policies = append(service.endpoints[0].Policies, newACL("azure-acl-ns-b"))
				})
			}
			f.wait(time.Second)
			if action == 1 {
				f.shutDown()
			}
			if action > 0 {
				f.startAndSync(variant%2 == 0)
			}
			f.wait(time.Second)
		}
		f.wait(2 * time.Minute)
		service.expectACLs(t, "E", want...)
		if t.Failed() {
			t.Fatalf("failed with steps %q, variant %d", steps, variant)
		}
	}, newEndpoint("E", "10.0.0.1", "azure-acl-ns-a", "azure-acl-ns-both"))
}

// startAndSync starts a Scrubber and delivers the API server's pods, optionally in reverse order.
func (f *fixture) startAndSync(reverse bool) {
	f.start()
	pods, _ := f.api.ListNodePods(context.Background())
	if reverse {
		slices.Reverse(pods)
	}
	for _, p := range pods {
		f.UpdatePod(p)
	}
	f.MarkSynced()
	f.configure()
}

// TestHNSManyEndpoints verifies that a batch of reused IPs needs one endpoint list, and that unaffected endpoints are
// neither fetched nor updated.
func TestHNSManyEndpoints(t *testing.T) {
	var endpoints []hns.Endpoint
	for i := range 500 {
		endpoints = append(endpoints, newEndpoint(fmt.Sprint("E", i), fmt.Sprintf("10.0.%d.%d", i/250, i%250+1),
			"azure-acl-ns-web"))
	}
	withHNS(t, func(f *fixture, service *fakeHNS) {
		for i, e := range endpoints[:40] {
			f.updatePods(fmt.Sprint("A", i, " run ", e.IPs[0]))
		}
		for i := range 40 {
			f.updatePods(fmt.Sprint("A", i, " run"), fmt.Sprint("N", i, " run namespace=other ", endpoints[i].IPs[0]))
		}
		f.wait(11 * time.Second)
		calls := service.drainCalls()
		if lists := strings.Count(", "+calls+",", ", list,"); lists != 1 || strings.Count(calls, "replace") != 40 ||
			strings.Contains(calls, "E40") {
			t.Errorf("want 1 list and 40 updates, got %d lists in calls %s", lists, calls)
		}
		for i := range endpoints {
			if i < 40 {
				service.expectACLs(t, fmt.Sprint("E", i))
			} else {
				service.expectACLs(t, fmt.Sprint("E", i), "azure-acl-ns-web")
			}
		}
		f.wait(time.Hour)
		service.drainCalls()
		f.wait(time.Hour) // an idle Scrubber fetches no endpoints
		if calls := strings.ReplaceAll(service.drainCalls(), "list none", ""); strings.Trim(calls, ", ") != "" {
			t.Errorf("unexpected HNS calls: %s", calls)
		}
	}, endpoints...)
}

// TestHNSDualStack verifies that a pod keeps its ACLs while it holds either IP. They are removed once it has released
// both and an unselected successor holds one.
func TestHNSDualStack(t *testing.T) {
	withHNS(t, func(f *fixture, service *fakeHNS) {
		f.updatePods("A run 10.0.0.1 fd00::1")
		f.setPolicies("A", "web")
		f.updatePods("A run fd00::1")
		f.wait(11 * time.Second)
		service.expectACLs(t, "E", "azure-acl-ns-web")
		f.expectFinding(hns.ACLTargetName, "azure-acl-ns-web In Block", "Keep IPInUse")
		f.updatePods("A run", otherNamespacePod)
		f.wait(time.Minute)
		service.expectACLs(t, "E")
	}, newEndpoint("E", "10.0.0.1 fd00::1", "azure-acl-ns-web"))
}

// TestHNSPolicyLookupError verifies that ACLs are kept until the successor's policies can be listed.
func TestHNSPolicyLookupError(t *testing.T) {
	withHNS(t, func(f *fixture, service *fakeHNS) {
		f.updatePods("A run 10.0.0.1")
		f.updatePods("A run", "B run 10.0.0.1")
		f.deleteAPIPods("B") // B remains in the Scrubber's cache
		f.wait(11 * time.Second)
		finding := f.expectFinding(hns.ACLTargetName, "azure-acl-ns-web In Block", "Keep Unconfirmed")
		if want := "no such pod"; !strings.Contains(finding.Message, want) {
			t.Errorf("got message %q, want it to contain %q", finding.Message, want)
		}
		f.setAPIPods("B run 10.0.0.1")
		f.wait(5 * time.Second)
		service.expectACLs(t, "E")
	}, newEndpoint("E", "10.0.0.1", "azure-acl-ns-web"))
}

// TestHNSPlan verifies that Plan applies the same ACL rules, and looks up policies only for successors.
func TestHNSPlan(t *testing.T) {
	service := &fakeHNS{endpoints: []hns.Endpoint{
		newEndpoint("E", "10.0.0.1", "azure-acl-ns-web", "azure-acl-ns-both"),
		newEndpoint("F", "10.0.0.2", "azure-acl-ns-web"),
	}}
	targets := []Target{{Name: hns.ACLTargetName, Table: &hns.ACLTable{Prefix: "azure-acl-", Client: hns.NewClient(service)},
		Writer: Writer{Behavior: PerSandbox}, Scope: ScopeNode}}
	pods := newSnapshot([]string{"A run", "B run 10.0.0.1", "C run 10.0.0.2"}, nil)
	var requests []string
	pods.Policies = func(_ context.Context, pod podip.PodRef) ([]string, error) {
		requests = append(requests, pod.Name)
		return []string{"both"}, nil
	}
	var got []string
	for _, f := range Plan(t.Context(), targets, newCheckpoint("A run 10.0.0.1"), pods, func() (dataplane.HostState, error) {
		return dataplane.HostState{}, nil
	}, time.Second, testutil.Epoch)[0].Findings {
		got = append(got, fmt.Sprint(f.Table, " ", f.Text, ": ", f.Verdict, " ", f.Reason))
	}
	want := "E azure-acl-ns-web In Block: Remove NotMember, E azure-acl-ns-both In Block: Keep IPInUse, F azure-acl-ns-web In Block: Keep IPInUse"
	if strings.Join(got, ", ") != want || fmt.Sprint(requests) != "[b]" {
		t.Errorf("got\n%s\nwant\n%s\npolicy lookups: %v, want [b]", strings.Join(got, ", "), want, requests)
	}
}
