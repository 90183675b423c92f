package scrub

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/dataplane/hns"
	"github.com/unstale/unstale/dataplane/internal/testutil"
	"github.com/unstale/unstale/dataplane/npm"
	"github.com/unstale/unstale/dataplane/podip"
)

// otherNamespacePod reuses the IP of pod A. No policy of A's namespace can select it, so the ACLs of those policies become
// stale on the endpoint with that IP.
const otherNamespacePod = "N run 10.0.0.1 namespace=other"

// webACL is the ID of an ACL that belongs to the NetworkPolicy "web" in namespace "ns", the namespace of pod A.
const webACL = "azure-acl-ns-web"

// probeEndpointID is the nil GUID, which the ACL table requests in order to check that HNS responds.
const probeEndpointID = "00000000-0000-0000-0000-000000000000"

// fakeHNS is an in-memory Host Networking Service. It is safe for concurrent use.
type fakeHNS struct {
	mu        sync.Mutex
	endpoints []hns.Endpoint // attached to a sandbox
	network   string         // the name of the only network
	policies  []hns.Policy   // of the network
	calls     []string       // such as "list", "list E" and "replace E", where E is an endpoint ID
	// before runs at the start of each call, without mu. It may block, modify the endpoints or fail the call.
	before func(call string) error
	// failPartway makes Replace drop all policies and then fail.
	failPartway bool
}

// newACL returns an ACL with an unknown field, which updates must preserve.
func newACL(id string) hns.Policy {
	settings := fmt.Sprintf(`{"Future": [1, 2.50, "<>"],"Id":"%s","Action":"Block","Direction":"In"}`, id)
	return hns.Policy{Type: hns.PolicyTypeACL, Settings: settings}
}

// newEndpoint returns an endpoint with the space-separated ips, and an ACL for each ID in acls. It also has a fixed set of
// baseline policies, which belong to no NetworkPolicy and must never be removed.
func newEndpoint(id, ips string, acls ...string) hns.Endpoint {
	e := hns.Endpoint{ID: id, Policies: []hns.Policy{
		{Type: "OutBoundNAT", Settings: `{"Exceptions":["10.0.0.0/8"]}`},
		{Type: "L2Driver", Settings: ""},
		// The remaining policies resemble the ACL of a NetworkPolicy, but have another type, no ID, or an ID without a namespace.
		{Type: "SomethingNew", Settings: `{"Id":"azure-acl-ns-web"}`},
		{Type: hns.PolicyTypeACL, Settings: `{"Action":"Allow","Direction":"Out","Priority":65500}`},
		newACL("azure-acl-baseallowinswitch"),
	}}
	for ip := range strings.FieldsSeq(ips) {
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

// Endpoints returns a copy of the endpoint with the given ID, or of all attached endpoints if id is empty. It records
// the call as:
//   - "list ID" for one endpoint.
//   - "list" for all endpoints.
//   - "probe" for probeEndpointID, which only checks that HNS responds.
func (f *fakeHNS) Endpoints(id string) ([]hns.Endpoint, error) {
	call := "list " + id
	switch id {
	case "":
		call = "list"
	case probeEndpointID:
		call = "probe"
	}
	if err := f.recordCall(call); err != nil {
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

// updatePolicies records a call and passes an endpoint's policies to the change function, with f.mu held. The result
// replaces the policies, even if the function also returns an error. updatePolicies fails if the endpoint does not
// exist.
func (f *fakeHNS) updatePolicies(call, id string, change func([]hns.Policy) ([]hns.Policy, error)) error {
	if err := f.recordCall(call + " " + id); err != nil {
		return err
	}

	f.mu.Lock()
	defer f.mu.Unlock()
	for i := range f.endpoints {
		e := &f.endpoints[i]
		if e.ID == id {
			var err error
			e.Policies, err = change(e.Policies)
			return err
		}
	}
	return errors.New("element not found")
}

// Replace sets all policies of an endpoint. If failPartway is set, it leaves the endpoint without any and returns an error.
func (f *fakeHNS) Replace(id string, policies []hns.Policy) error {
	return f.updatePolicies("replace", id, func([]hns.Policy) ([]hns.Policy, error) {
		if f.failPartway {
			return nil, errors.New("the adapter is busy")
		}
		return slices.Clone(policies), nil
	})
}

func (f *fakeHNS) Add(id string, policies []hns.Policy) error {
	return f.updatePolicies("add", id, func(current []hns.Policy) ([]hns.Policy, error) {
		return append(current, policies...), nil
	})
}

// drainCalls returns and clears the recorded calls.
func (f *fakeHNS) drainCalls() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	calls := f.calls
	f.calls = nil
	return calls
}

// expectCalls checks and clears the recorded calls.
func (f *fakeHNS) expectCalls(t *testing.T, want ...string) {
	t.Helper()
	if got := f.drainCalls(); !slices.Equal(got, want) {
		t.Errorf("got HNS calls %q, want %q", got, want)
	}
}

// countCalls returns how often the given call occurs in the list.
func countCalls(calls []string, call string) int {
	count := 0
	for _, c := range calls {
		if c == call {
			count++
		}
	}
	return count
}

// beforeEachCall sets the hook that runs at the start of each call. An error from it fails the call. nil clears the hook.
func (f *fakeHNS) beforeEachCall(hook func(call string) error) {
	f.withLock(func() { f.before = hook })
}

// addACL adds an ACL to the first endpoint, as the network policy agent would.
func (f *fakeHNS) addACL(id string) {
	f.withLock(func() { f.endpoints[0].Policies = append(f.endpoints[0].Policies, newACL(id)) })
}

// newACLTable returns a table of the NetworkPolicy ACLs in service.
func newACLTable(service *fakeHNS) *hns.ACLTable {
	return &hns.ACLTable{Prefix: "azure-acl-", Client: hns.NewClient(service)}
}

// withLock runs change while holding f.mu.
func (f *fakeHNS) withLock(change func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	change()
}

// withHNS runs test with a Scrubber that scrubs the ACLs of the given attached endpoints.
func withHNS(t *testing.T, endpoints []hns.Endpoint, test func(*fixture, *fakeHNS)) {
	t.Helper()
	withFixture(t, func(f *fixture) {
		service := &fakeHNS{endpoints: endpoints}
		f.targets = []Target{newNodeTarget(hns.ACLTargetName, newACLTable(service))}
		f.targets[0].Strategy = npm.ACLStrategy{Cluster: f.api}
		f.reload()
		f.wait(time.Second)
		service.drainCalls() // discard the calls of the initial sweep
		test(f, service)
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
	want := newEndpoint(id, "", acls...)
	for _, e := range f.endpoints {
		if e.ID == id && !slices.Equal(e.Policies, want.Policies) {
			t.Errorf("endpoint %s has\n%v\nwant\n%v", id, e.Policies, want.Policies)
		}
	}
}

// aclIDs returns the IDs of the ACLs that belong to the given NetworkPolicies, which are named NAMESPACE-POLICY.
func aclIDs(policies []string) []string {
	var ids []string
	for _, policy := range policies {
		ids = append(ids, "azure-acl-"+policy)
	}
	return ids
}

// TestHNSACLRemoval verifies when the Scrubber removes an ACL from an attached endpoint after pod A releases the
// endpoint's IP. A new pod, the successor, must have the IP, and the ACL's NetworkPolicy must not select the successor.
func TestHNSACLRemoval(t *testing.T) {
	for _, test := range []struct {
		name         string
		acls         []string // on the endpoint, as NAMESPACE-POLICY
		podUpdates   []string // after pod A, in namespace "ns", got the IP; "A run" releases it
		policiesOfB  []string // names of the NetworkPolicies that select pod B
		wantACLs     []string
		wantRequests []string // to the API server; a sweep that removes an ACL repeats them to verify the removal
	}{
		{
			name:         "endpoint is attached while the status shows no IP",
			acls:         []string{"ns-web", "ns-deny"},
			podUpdates:   []string{"A run"},
			wantACLs:     []string{"ns-web", "ns-deny"},
			wantRequests: []string{nodePodsRequest},
		},
		{
			// Pod A can have owned only the ACLs of its own namespace, "ns". The namespace "nsx" merely shares a
			// prefix.
			name:         "ACLs of other namespaces are kept",
			acls:         []string{"ns-web", "third-web", "nsx-web"},
			podUpdates:   []string{"A run", otherNamespacePod},
			wantACLs:     []string{"third-web", "nsx-web"},
			wantRequests: []string{nodePodsRequest, policiesRequest("n"), nodePodsRequest, policiesRequest("n")},
		},
		{
			name:         "successor in another namespace",
			acls:         []string{"ns-web", "other-web"},
			podUpdates:   []string{"A run", "B run 10.0.0.1 namespace=other"},
			wantACLs:     []string{"other-web"},
			wantRequests: []string{nodePodsRequest, policiesRequest("b"), nodePodsRequest, policiesRequest("b")},
		},
		{
			name:         "successor selected by some policies",
			acls:         []string{"ns-web", "ns-deny", "ns-all"},
			podUpdates:   []string{"A run", "B run 10.0.0.1"},
			policiesOfB:  []string{"all", "deny"},
			wantACLs:     []string{"ns-deny", "ns-all"},
			wantRequests: []string{nodePodsRequest, policiesRequest("b"), nodePodsRequest, policiesRequest("b")},
		},
		{
			name:         "successor selected by no policy",
			acls:         []string{"ns-web"},
			podUpdates:   []string{"A run", "B run 10.0.0.1"},
			wantACLs:     nil,
			wantRequests: []string{nodePodsRequest, policiesRequest("b"), nodePodsRequest, policiesRequest("b")},
		},
		{
			name:         "successor selected by the same policy",
			acls:         []string{"ns-web"},
			podUpdates:   []string{"A run", "B run 10.0.0.1"},
			policiesOfB:  []string{"web"},
			wantACLs:     []string{"ns-web"},
			wantRequests: []string{nodePodsRequest, policiesRequest("b")},
		},
		{
			// In this case and the next, "ns-a-web" can mean policy "a-web" in pod A's namespace "ns", or policy "web"
			// in pod B's namespace "ns-a".
			name:         "ambiguous namespace, same policy",
			acls:         []string{"ns-a-web"},
			podUpdates:   []string{"A run", "B run 10.0.0.1 namespace=ns-a"},
			policiesOfB:  []string{"web"},
			wantACLs:     []string{"ns-a-web"},
			wantRequests: []string{nodePodsRequest, policiesRequest("b")},
		},
		{
			name:         "ambiguous namespace, different policy",
			acls:         []string{"ns-a-web"},
			podUpdates:   []string{"A run", "B run 10.0.0.1 namespace=ns-a"},
			policiesOfB:  []string{"b"},
			wantACLs:     []string{"ns-a-web"},
			wantRequests: []string{nodePodsRequest, policiesRequest("b")},
		},
		{
			name:         "pod still holds the IP",
			acls:         []string{"ns-web"},
			podUpdates:   []string{"A run 10.0.0.1"},
			wantACLs:     []string{"ns-web"},
			wantRequests: nil,
		},
		{
			name:         "IP annotated",
			acls:         []string{"ns-web"},
			podUpdates:   []string{"A run", "B run annotated=10.0.0.1"},
			policiesOfB:  []string{"web"},
			wantACLs:     []string{"ns-web"},
			wantRequests: []string{nodePodsRequest, policiesRequest("b")},
		},
		{
			name:         "pod finished without a successor",
			acls:         []string{"ns-web"},
			podUpdates:   []string{"A failed 10.0.0.1"},
			wantACLs:     []string{"ns-web"},
			wantRequests: []string{nodePodsRequest},
		},
	} {
		t.Run(test.name, func(t *testing.T) {
			endpoints := []hns.Endpoint{newEndpoint("E", "10.0.0.1", aclIDs(test.acls)...)}
			withHNS(t, endpoints, func(f *fixture, service *fakeHNS) {
				f.updatePods("A run 10.0.0.1")
				f.wait(time.Second)
				f.setPolicies("B", test.policiesOfB...)
				f.updatePods(test.podUpdates...)

				// Nothing is removed before the grace period ends.
				f.wait(gracePeriod - time.Second)
				service.expectACLs(t, "E", aclIDs(test.acls)...)

				// The first sweep after the grace period removes the stale ACLs.
				f.wait(1500 * time.Millisecond)
				service.expectACLs(t, "E", aclIDs(test.wantACLs)...)
				f.expectRequests(test.wantRequests...)
			})
		})
	}
}

// TestHNSAgentRestarts verifies that agent restarts do not change which ACLs an endpoint keeps
// (azure-container-networking#1729). The successor is the next pod with the endpoint's IP. Without a successor, the
// endpoint keeps all ACLs. With a successor, the endpoint keeps only the ACLs whose NetworkPolicy selects the
// successor.
func TestHNSAgentRestarts(t *testing.T) {
	releaseIP := hnsStep{updatePod: "A run"}                                         // pod A's status no longer lists the IP
	startSuccessor := hnsStep{updatePod: "B run 10.0.0.1", addACL: "azure-acl-ns-b"} // pod B gets the IP, and an ACL for policy "b"
	idle := hnsStep{}

	// The endpoint starts with the ACLs of policy "a", which does not select pod B, and of policy "both", which does.
	initialACLs := []string{"azure-acl-ns-a", "azure-acl-ns-both"}
	successorACLs := []string{"azure-acl-ns-both", "azure-acl-ns-b"}
	for name, test := range map[string]struct {
		steps    []hnsStep
		wantACLs []string
	}{
		"no successor": {
			steps:    []hnsStep{releaseIP, idle},
			wantACLs: initialACLs,
		},
		"successor observed after release": {
			steps:    []hnsStep{releaseIP, startSuccessor, idle},
			wantACLs: successorACLs,
		},
		"successor observed before release": {
			steps:    []hnsStep{startSuccessor, releaseIP, idle},
			wantACLs: successorACLs,
		},
		"predecessor deleted": {
			steps:    []hnsStep{startSuccessor, {updatePod: "A terminating stopped"}, {deletePod: "A"}, idle},
			wantACLs: successorACLs,
		},
	} {
		t.Run(name, func(t *testing.T) {
			for i, behaviors := range allBehaviorSequences(len(test.steps)) {
				reversePods := i%2 == 0 // vary the order of the initial pod list too
				endpoints := []hns.Endpoint{newEndpoint("E", "10.0.0.1", initialACLs...)}
				withHNS(t, endpoints, func(f *fixture, service *fakeHNS) {
					f.setPolicies("B", "b", "both")
					f.updatePods("A run 10.0.0.1")
					f.wait(time.Second)
					for n, step := range test.steps {
						step.run(f, service, behaviors[n], reversePods)
					}
					f.wait(2 * time.Minute)
					service.expectACLs(t, "E", test.wantACLs...)
					if t.Failed() {
						f.Errorf("failed with agent behaviors %q, reversed pod list: %v", behaviors, reversePods)
					}
				})
			}
		})
	}
}

// agentBehavior specifies whether the agent restarts around a step of TestHNSAgentRestarts.
type agentBehavior string

const (
	keepsRunning      agentBehavior = "keeps running"
	restartsAfterStep agentBehavior = "restarts after the step"
	downDuringStep    agentBehavior = "is down during the step"
)

// allBehaviorSequences returns every sequence of agent behaviors that has the given length.
func allBehaviorSequences(length int) [][]agentBehavior {
	if length == 0 {
		return [][]agentBehavior{nil}
	}
	var sequences [][]agentBehavior
	for _, rest := range allBehaviorSequences(length - 1) {
		for _, first := range []agentBehavior{keepsRunning, restartsAfterStep, downDuringStep} {
			sequences = append(sequences, append([]agentBehavior{first}, rest...))
		}
	}
	return sequences
}

// hnsStep is a change in the cluster during TestHNSAgentRestarts. All fields are optional.
type hnsStep struct {
	updatePod string // a pod spec
	deletePod string // a pod UID
	addACL    string // the ID of an ACL that the network policy agent adds to the endpoint
}

// run applies the step, and stops and restarts the agent as behavior specifies. If reversePods is true, a restarted agent
// receives its initial pod list in reverse order.
func (step hnsStep) run(f *fixture, service *fakeHNS, behavior agentBehavior, reversePods bool) {
	updatePods := f.updatePods
	deletePods := f.deletePods
	if behavior == downDuringStep {
		f.shutDown()
		// Only the API server sees the changes.
		updatePods = f.setAPIPods
		deletePods = f.deleteAPIPods
	}
	if step.updatePod != "" {
		updatePods(step.updatePod)
	}
	if step.deletePod != "" {
		deletePods(step.deletePod)
	}
	if step.addACL != "" {
		service.addACL(step.addACL)
	}
	f.wait(time.Second)

	if behavior == restartsAfterStep {
		f.shutDown()
	}
	if behavior != keepsRunning {
		if reversePods {
			f.startAndSyncReversed()
		} else {
			f.startAndSync()
		}
	}
	f.wait(time.Second)
}

// TestHNSManyEndpoints verifies that a batch of reused IPs needs one endpoint list, and that unaffected endpoints are
// neither fetched nor updated.
func TestHNSManyEndpoints(t *testing.T) {
	const (
		totalEndpoints = 500
		reusedIPs      = 40
	)
	var endpoints []hns.Endpoint
	for i := range totalEndpoints {
		ip := fmt.Sprintf("10.0.%d.%d", i/250, i%250+1)
		endpoints = append(endpoints, newEndpoint(fmt.Sprint("E", i), ip, webACL))
	}
	affected := endpoints[:reusedIPs]
	unaffected := endpoints[reusedIPs:]
	withHNS(t, endpoints, func(f *fixture, service *fakeHNS) {
		// Each A pod releases its IP (the second spec lists none) to an N pod in another namespace. The ACLs of the
		// affected endpoints are then stale.
		for i, e := range affected {
			f.updatePods(fmt.Sprintf("A%d run %s", i, e.IPs[0]))
		}
		for i, e := range affected {
			f.updatePods(fmt.Sprintf("A%d run", i), fmt.Sprintf("N%d run namespace=other %s", i, e.IPs[0]))
		}
		f.wait(gracePeriod + time.Second)

		calls := service.drainCalls()
		allCalls := strings.Join(calls, ", ")
		if countCalls(calls, "list") != 1 || strings.Count(allCalls, "replace") != reusedIPs {
			t.Errorf("got calls %s, want 1 list and %d updates", allCalls, reusedIPs)
		}
		if id := unaffected[0].ID; strings.Contains(allCalls, id) {
			t.Errorf("got calls %s, want none for the unaffected endpoint %s", allCalls, id)
		}
		for _, e := range affected {
			service.expectACLs(t, e.ID)
		}
		for _, e := range unaffected {
			service.expectACLs(t, e.ID, webACL)
		}

		// An idle Scrubber only checks that HNS responds.
		f.wait(time.Hour)
		service.drainCalls()
		f.wait(time.Hour)
		calls = service.drainCalls()
		if countCalls(calls, "probe") != len(calls) {
			t.Errorf("unexpected HNS calls: %q", calls)
		}
	})
}

// TestHNSDualStack verifies that an endpoint keeps its ACL while its pod holds either of two IPs. The Scrubber removes
// the ACL after the pod releases both IPs and a pod in another namespace gets one of the IPs.
func TestHNSDualStack(t *testing.T) {
	endpoints := []hns.Endpoint{newEndpoint("E", "10.0.0.1 fd00::1", webACL)}
	withHNS(t, endpoints, func(f *fixture, service *fakeHNS) {
		f.updatePods("A run 10.0.0.1 fd00::1")
		f.setPolicies("A", "web")

		// The spec omits 10.0.0.1, so pod A releases only its IPv4 address.
		f.updatePods("A run fd00::1")
		f.wait(gracePeriod + time.Second)
		service.expectACLs(t, "E", webACL)
		f.expectFinding(hns.ACLTargetName, "azure-acl-ns-web In Block", "Keep IPInUse")

		// Pod A releases fd00::1 too ("A run" lists no IP). A pod in another namespace gets the IPv4 address.
		f.updatePods("A run", otherNamespacePod)
		f.wait(time.Minute)
		service.expectACLs(t, "E")
	})
}

// TestHNSKeepsACLsUntilSuccessorHasItsOwn verifies that a pod that a NetworkPolicy isolates is never left without ACLs. The
// policy "db" selects pod B, and the endpoint gets its ACL only later.
func TestHNSKeepsACLsUntilSuccessorHasItsOwn(t *testing.T) {
	for name, test := range map[string]struct {
		successors  []string
		missingACL  string
		hasACLOfAll bool // the policy "all" also selects pod B, and has its ACL
	}{
		"same namespace":            {successors: []string{"B run 10.0.0.1"}, missingACL: "ns-db"},
		"another namespace":         {successors: []string{"B run 10.0.0.1 namespace=other"}, missingACL: "other-db"},
		"one of two policies":       {successors: []string{"B run 10.0.0.1"}, missingACL: "ns-db", hasACLOfAll: true},
		"the endpoint's other IP":   {successors: []string{"B run fd00::1 namespace=other"}, missingACL: "other-db"},
		"the second of two holders": {successors: []string{"A2 run 10.0.0.1", "B run 10.0.0.1"}, missingACL: "ns-db"},
		"annotated beside a holder": {successors: []string{otherNamespacePod, "B run annotated=10.0.0.1"}, missingACL: "ns-db"},
	} {
		t.Run(name, func(t *testing.T) {
			acls, policies := []string{webACL}, []string{"db"}
			if test.hasACLOfAll {
				acls, policies = append(acls, "azure-acl-ns-all"), []string{"all", "db"}
			}
			missing := "azure-acl-" + test.missingACL
			// An ACL on another endpoint of the same sweep does not count.
			endpoints := []hns.Endpoint{newEndpoint("E", "10.0.0.1 fd00::1", acls...), newEndpoint("F", "10.0.0.2", missing)}
			withHNS(t, endpoints, func(f *fixture, service *fakeHNS) {
				f.updatePods("A run 10.0.0.1", "C run 10.0.0.2")
				f.setPolicies("B", policies...)
				f.releaseIPsOf("A", "C")
				f.updatePods(test.successors...)
				f.wait(gracePeriod)
				finding := f.expectFinding(hns.ACLTargetName, webACL+" In Block", "Keep PolicyNotApplied")
				if !strings.Contains(finding.Message, "/b ") || !strings.Contains(finding.Message, "recreate") {
					t.Errorf("got message %q, want it to say to recreate pod b", finding.Message)
				}
				f.wait(time.Hour)
				if removals := f.loggedRemovals(); len(removals) > 0 {
					t.Errorf("got removals %q, want none", removals)
				}

				service.addACL(missing)
				f.wait(5 * time.Minute)
				service.expectACLs(t, "E", append(acls[1:], missing)...)
			})
		})
	}
}

// TestHNSSuccessorIsolatedDuringSweep verifies the checks just before and after a removal.
func TestHNSSuccessorIsolatedDuringSweep(t *testing.T) {
	for name, test := range map[string]struct {
		change       func(*fixture)
		wantAttempts int
	}{
		"an isolated pod gets the IP": {change: func(f *fixture) {
			f.setPolicies("B", "db")
			f.updatePods("B run 10.0.0.1 namespace=other")
		}},
		"a new policy selects the pod": {wantAttempts: 1, change: func(f *fixture) {
			f.onResponse(func(string) { f.setPolicies("N", "db") })
		}},
	} {
		t.Run(name, func(t *testing.T) {
			withHNS(t, []hns.Endpoint{newEndpoint("E", "10.0.0.1", webACL)}, func(f *fixture, service *fakeHNS) {
				f.updatePods("A run 10.0.0.1", "A run", otherNamespacePod)
				change := sync.OnceFunc(func() { test.change(f) })
				f.onResponse(func(request string) {
					if request == policiesRequest("n") {
						change()
					}
				})
				f.wait(time.Minute)
				service.expectACLs(t, "E", webACL)
				if got := f.loggedRemovals(); len(got) != test.wantAttempts {
					t.Errorf("got removals %q, want %d", got, test.wantAttempts)
				}
			})
		})
	}
}

// TestHNSPolicyLookupError verifies that ACLs are kept until the successor's policies can be listed.
func TestHNSPolicyLookupError(t *testing.T) {
	for _, successor := range []string{"B run 10.0.0.1", "B run 10.0.0.1 namespace=other"} {
		endpoints := []hns.Endpoint{newEndpoint("E", "10.0.0.1", webACL)}
		withHNS(t, endpoints, func(f *fixture, service *fakeHNS) {
			f.updatePods("A run 10.0.0.1")
			f.updatePods("A run", successor) // pod A releases its IP, and pod B gets it

			// Pod B stays in the Scrubber's cache but leaves the API server, so listing pod B's policies fails.
			f.deleteAPIPods("B")
			f.wait(gracePeriod + time.Second)
			finding := f.expectFinding(hns.ACLTargetName, "azure-acl-ns-web In Block", "Keep Unconfirmed")
			if want := "no such pod"; !strings.Contains(finding.Message, want) {
				t.Errorf("got message %q, want it to contain %q", finding.Message, want)
			}
			f.expectState(hns.ACLTargetName, v1alpha1.Unavailable, "no such pod")

			// A retry finds that no policy selects B, and removes the ACL.
			f.setAPIPods(successor)
			f.wait(5 * time.Second)
			service.expectACLs(t, "E")
		})
	}
}

// TestHNSPlan verifies that Plan applies the same rules to ACLs as a sweep does, and lists NetworkPolicies only for a pod
// that has taken over a released IP.
func TestHNSPlan(t *testing.T) {
	service := &fakeHNS{endpoints: []hns.Endpoint{
		newEndpoint("E", "10.0.0.1", webACL, "azure-acl-ns-both"),
		newEndpoint("F", "10.0.0.2", webACL),
	}}

	// Pod A has released its IP ("A run" lists none) to pod B. Only the policy "both" selects pod B. Pod C's IP was
	// never released.
	journal := newCheckpoint("A run 10.0.0.1")
	pods := newSnapshot([]string{"A run", "B run 10.0.0.1", "C run 10.0.0.2"}, nil)
	api := &fakeCluster{localPods: map[string]podip.Pod{"B": pods.Node[1]}, policies: map[string][]string{"B": {"both"}}}
	targets := []Target{{Name: hns.ACLTargetName, Table: newACLTable(service), Scope: ScopeNode, Strategy: npm.ACLStrategy{Cluster: api}}}

	reports := Plan(t.Context(), targets, journal, pods, emptyHost, time.Second, testutil.Epoch)
	var got []string
	for _, f := range reports[0].Findings {
		got = append(got, fmt.Sprintf("%s %s: %s %s", f.Table, f.Text, f.Verdict, f.Reason))
	}
	want := []string{
		"E azure-acl-ns-web In Block: Remove NotMember",
		"E azure-acl-ns-both In Block: Keep IPInUse",
		"F azure-acl-ns-web In Block: Keep IPInUse",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got findings %q, want %q", got, want)
	}
	if want := []string{policiesRequest("b")}; !slices.Equal(api.requests, want) {
		t.Errorf("got API requests %q, want %q", api.requests, want)
	}
}
