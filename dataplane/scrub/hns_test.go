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

// A fakeHNS is a Host Networking Service in memory.
type fakeHNS struct {
	mu        sync.Mutex
	endpoints []hns.Endpoint
	orphans   []hns.Endpoint
	calls     []string
	// before is what happens before a call does its work: it may wait, change the endpoints, or let the call fail. It
	// runs without mu.
	before func(call string) error
	// halfway lets a Replace end with an error when it has taken away all that there was.
	halfway bool
}

// rule is an ACL with things that no program here knows.
func rule(id string) hns.Policy {
	return hns.Policy{Type: hns.PolicyTypeACL, Settings: fmt.Sprintf(`{"Future": [1, 2.50, "<>"],"Id":"%s","Action":"Block","Direction":"In"}`,
		id)}
}

// endpointOf is an endpoint with ACLs of those Ids, and with what every pod has besides.
func endpointOf(id, address string, acls ...string) hns.Endpoint {
	e := hns.Endpoint{ID: id, Policies: []hns.Policy{
		{Type: "OutBoundNAT", Settings: `{"Exceptions":["10.0.0.0/8"]}`}, {Type: "L2Driver", Settings: ""},
		{Type: "SomethingNew", Settings: `{"Id":"azure-acl-ns-web"}`},
		{Type: hns.PolicyTypeACL, Settings: `{"Action":"Allow","Direction":"Out","Priority":65500}`}, rule("azure-acl-baseallowinswitch"),
	}}
	for _, a := range strings.Fields(address) {
		e.IPs = append(e.IPs, testutil.IP(a))
	}
	for _, acl := range acls {
		e.Policies = append(e.Policies, rule(acl))
	}
	return e
}

func (f *fakeHNS) call(call string) error {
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
	if err := f.call(strings.TrimSpace("list " + strings.Replace(id, "00000000-0000-0000-0000-000000000000", "none", 1))); err != nil {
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
	err := f.call("list orphans")
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.orphans), err
}

func (f *fakeHNS) Delete(id string) error {
	err := f.call("delete " + id)
	f.mu.Lock()
	defer f.mu.Unlock()
	if err == nil {
		f.orphans = slices.DeleteFunc(f.orphans, func(e hns.Endpoint) bool { return e.ID == id })
	}
	return err
}

func (f *fakeHNS) change(call, id string, change func([]hns.Policy) ([]hns.Policy, error)) error {
	if err := f.call(call + " " + id); err != nil {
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
	return f.change("replace", id, func([]hns.Policy) ([]hns.Policy, error) {
		if f.halfway {
			return nil, errors.New("the adapter is busy")
		}
		return slices.Clone(policies), nil
	})
}

func (f *fakeHNS) Add(id string, policies []hns.Policy) error {
	return f.change("add", id, func(now []hns.Policy) ([]hns.Policy, error) { return append(now, policies...), nil })
}

// called are the calls since the last time.
func (f *fakeHNS) called() string {
	f.mu.Lock()
	defer f.mu.Unlock()
	calls := strings.Join(f.calls, ", ")
	f.calls = nil
	return calls
}

// set changes it while somebody may be calling.
func (f *fakeHNS) set(change func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	change()
}

// onHNS plays a test with an agent that keeps the endpoints clean.
func onHNS(t *testing.T, do func(*scene, *fakeHNS), endpoints ...hns.Endpoint) {
	t.Helper()
	onScene(t, "", func(s *scene) {
		service := &fakeHNS{endpoints: endpoints}
		s.targets = []Target{{Name: hns.ACLTargetName, Table: &hns.ACLTable{Prefix: "azure-acl-", Client: hns.NewClient(service)},
			Writer: Writer{Behavior: PerSandbox}, Scope: ScopeNode, Enforce: true}}
		s.configure()
		s.wait(time.Second)
		service.called()
		do(s, service)
	})
}

// selects says which network policies select a pod.
func (s *scene) selects(uid string, policies ...string) {
	s.api.mu.Lock()
	defer s.api.mu.Unlock()
	s.api.policies = map[string][]string{uid: policies}
}

// holdsACLs checks that an endpoint is as if it had been made with those ACLs, byte for byte.
func (f *fakeHNS) holdsACLs(t *testing.T, id string, acls ...string) {
	t.Helper()
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, e := range f.endpoints {
		if want := endpointOf(id, "", acls...); e.ID == id && !slices.Equal(e.Policies, want.Policies) {
			t.Errorf("endpoint %s has\n%v\nwant\n%v", id, e.Policies, want.Policies)
		}
	}
}

// Which ACLs leave the endpoint of a pod that has lost its address, by who has the address now and which policies
// select that pod.
func TestWhichACLsGo(t *testing.T) {
	for _, test := range []struct {
		name        string
		acls        string // on the endpoint
		now         string // the pods when A has lost the address
		policies    string // that select B
		want, asked string
	}{
		{"endpoint is attached while the status shows no IP", "ns-web ns-deny", "A run", "", "ns-web ns-deny", "node"},
		{"ACLs of other namespaces are kept", "ns-web third-web nsx-web", "A run, " + otherNamespacePod, "", "third-web nsx-web",
			"node node"},
		{"another namespace's pod has it", "ns-web other-web", "A run, B run 10.0.0.1 namespace=other", "", "other-web",
			"node node"},
		{"a pod of the same namespace has it, with policies of its own", "ns-web ns-deny ns-all",
			"A run, B run 10.0.0.1", "all deny", "ns-deny ns-all", "node policies of b node policies of b"},
		{"a pod of the same namespace has it, without policies", "ns-web", "A run, B run 10.0.0.1", "", "",
			"node policies of b node policies of b"},
		{"one that has the same policies", "ns-web", "A run, B run 10.0.0.1", "web", "ns-web", "node policies of b"},
		{"namespaces that look alike", "ns-a-web", "A run, B run 10.0.0.1 namespace=ns-a", "web", "ns-a-web",
			"node policies of b"},
		{"namespaces that look alike, another policy", "ns-a-web", "A run, B run 10.0.0.1 namespace=ns-a", "b", "",
			"node policies of b node policies of b"},
		{"it has the address back", "ns-web", "A run 10.0.0.1", "", "ns-web", ""},
		{"an annotation has it", "ns-web", "A run, B run note=10.0.0.1", "web", "ns-web", "node policies of b"},
		{"it has ended", "ns-web", "A failed 10.0.0.1", "", "ns-web", "node"},
	} {
		t.Run(test.name, func(t *testing.T) {
			prefixed := func(texts string) (ids []string) {
				for _, text := range strings.Fields(texts) {
					ids = append(ids, "azure-acl-"+text)
				}
				return ids
			}
			onHNS(t, func(s *scene, service *fakeHNS) {
				s.see("A run 10.0.0.1")
				s.wait(time.Second)
				s.selects("B", strings.Fields(test.policies)...)
				s.see(strings.Split(test.now, ", ")...)
				s.wait(9 * time.Second)
				service.holdsACLs(t, "E", prefixed(test.acls)...)
				s.wait(1500 * time.Millisecond)
				service.holdsACLs(t, "E", prefixed(test.want)...)
				if got := s.asked(); got != test.asked {
					t.Errorf("asked %q, want %q", got, test.asked)
				}
			}, endpointOf("E", "10.0.0.1", prefixed(test.acls)...))
		})
	}
}

// A pod restarts and stays without an address; or it does, and another gets its address and its endpoint, with the ACLs
// of both. Whatever the agent missed meanwhile, in the end the endpoint has what is the other's, and nothing of the
// first (azure-container-networking#1729).
func TestHNSWhileAgentsRestart(t *testing.T) {
	for name, steps := range map[string][]string{
		"no address":                 {"A run", ""},
		"another gets it afterwards": {"A run", "B run 10.0.0.1", ""},
		"another is seen first":      {"B run 10.0.0.1", "A run", ""},
		"the first is deleted":       {"B run 10.0.0.1", "A terminating stopped", "-A", ""},
	} {
		t.Run(name, func(t *testing.T) {
			// At each step the agent may go on (0), be started anew after it (1), or be away while it happens (2).
			ways := 1
			for range steps {
				ways *= 3
			}
			for way := range ways {
				playHNS(t, steps, way)
			}
		})
	}
}

func playHNS(t *testing.T, steps []string, way int) {
	t.Helper()
	onHNS(t, func(s *scene, service *fakeHNS) {
		s.selects("B", "b", "both")
		want := []string{"azure-acl-ns-a", "azure-acl-ns-both"}
		s.see("A run 10.0.0.1")
		s.wait(time.Second)
		digits := way
		for _, step := range steps {
			does := digits % 3
			digits /= 3
			if does == 2 {
				s.end()
			}
			switch {
			case step == "":
			case strings.HasPrefix(step, "-") && does == 2:
				s.outOfAPI(step[1:])
			case strings.HasPrefix(step, "-"):
				s.gone(step[1:])
			case does == 2:
				s.inAPI(step)
			default:
				s.see(step)
			}
			if strings.HasPrefix(step, "B") {
				want = []string{"azure-acl-ns-both", "azure-acl-ns-b"}
				service.set(func() {
					service.endpoints[0].Policies = append(service.endpoints[0].Policies, rule("azure-acl-ns-b"))
				})
			}
			s.wait(time.Second)
			if does == 1 {
				s.end()
			}
			if does > 0 {
				s.startOnAPI(way%2 == 0)
			}
			s.wait(time.Second)
		}
		s.wait(2 * time.Minute)
		service.holdsACLs(t, "E", want...)
		if t.Failed() {
			t.Fatalf("steps %q, way %d", steps, way)
		}
	}, endpointOf("E", "10.0.0.1", "azure-acl-ns-a", "azure-acl-ns-both"))
}

// startOnAPI starts an agent that hears of all pods that there are, in either order.
func (s *scene) startOnAPI(backwards bool) {
	s.start()
	pods, _ := s.api.ListNodePods(context.Background())
	if backwards {
		slices.Reverse(pods)
	}
	for _, p := range pods {
		s.UpdatePod(p)
	}
	s.MarkSynced()
	s.configure()
}

// Many pods that lose their addresses together cost one list of the endpoints; those that lost nothing are neither read
// alone nor changed.
func TestHNSManyEndpoints(t *testing.T) {
	var endpoints []hns.Endpoint
	for i := range 500 {
		endpoints = append(endpoints, endpointOf(fmt.Sprint("E", i), fmt.Sprintf("10.0.%d.%d", i/250, i%250+1),
			"azure-acl-ns-web"))
	}
	onHNS(t, func(s *scene, service *fakeHNS) {
		for i, e := range endpoints[:40] {
			s.see(fmt.Sprint("A", i, " run ", e.IPs[0]))
		}
		for i := range 40 {
			s.see(fmt.Sprint("A", i, " run"), fmt.Sprint("N", i, " run namespace=other ", endpoints[i].IPs[0]))
		}
		s.wait(11 * time.Second)
		calls := service.called()
		if lists := strings.Count(", "+calls+",", ", list,"); lists != 1 || strings.Count(calls, "replace") != 40 ||
			strings.Contains(calls, "E40") {
			t.Errorf("%d lists; called %s", lists, calls)
		}
		for i := range endpoints {
			if i < 40 {
				service.holdsACLs(t, fmt.Sprint("E", i))
			} else {
				service.holdsACLs(t, fmt.Sprint("E", i), "azure-acl-ns-web")
			}
		}
		s.wait(time.Hour)
		service.called()
		s.wait(time.Hour) // with nothing to do no endpoint is asked for
		if calls := strings.ReplaceAll(service.called(), "list none", ""); strings.Trim(calls, ", ") != "" {
			t.Errorf("called %s", calls)
		}
	}, endpoints...)
}

// A pod with two addresses keeps its ACLs while it has one of them.
func TestHNSTwoAddresses(t *testing.T) {
	onHNS(t, func(s *scene, service *fakeHNS) {
		s.see("A run 10.0.0.1 fd00::1")
		s.selects("A", "web")
		s.see("A run fd00::1")
		s.wait(11 * time.Second)
		service.holdsACLs(t, "E", "azure-acl-ns-web")
		s.said(hns.ACLTargetName, "azure-acl-ns-web In Block", "Keep PodHasAddress")
		s.see("A run", otherNamespacePod)
		s.wait(time.Minute)
		service.holdsACLs(t, "E")
	}, endpointOf("E", "10.0.0.1 fd00::1", "azure-acl-ns-web"))
}

// Where it cannot be asked which policies select the pod that has the address now, its namespace's ACLs stay, and it is
// asked again.
func TestHNSPoliciesUnknown(t *testing.T) {
	onHNS(t, func(s *scene, service *fakeHNS) {
		s.see("A run 10.0.0.1")
		s.see("A run", "B run 10.0.0.1")
		s.outOfAPI("B") // it is there by what was seen last only
		s.wait(11 * time.Second)
		f := s.said(hns.ACLTargetName, "azure-acl-ns-web In Block", "Keep Unconfirmed")
		if !strings.Contains(f.Message, "no such pod") {
			t.Error(f.Message)
		}
		s.inAPI("B run 10.0.0.1")
		s.wait(5 * time.Second)
		service.holdsACLs(t, "E")
	}, endpointOf("E", "10.0.0.1", "azure-acl-ns-web"))
}

// A plan says the same, and asks only about pods whose address another has lost.
func TestHNSPlan(t *testing.T) {
	service := &fakeHNS{endpoints: []hns.Endpoint{
		endpointOf("E", "10.0.0.1", "azure-acl-ns-web", "azure-acl-ns-both"),
		endpointOf("F", "10.0.0.2", "azure-acl-ns-web"),
	}}
	targets := []Target{{Name: hns.ACLTargetName, Table: &hns.ACLTable{Prefix: "azure-acl-", Client: hns.NewClient(service)},
		Writer: Writer{Behavior: PerSandbox}, Scope: ScopeNode}}
	pods := snapshot([]string{"A run", "B run 10.0.0.1", "C run 10.0.0.2"}, nil)
	var asked []string
	pods.Policies = func(_ context.Context, pod podip.PodRef) ([]string, error) {
		asked = append(asked, pod.Name)
		return []string{"both"}, nil
	}
	var got []string
	for _, f := range Plan(t.Context(), targets, journalOf("A run 10.0.0.1"), pods, func() (dataplane.HostState, error) {
		return dataplane.HostState{}, nil
	}, time.Second, testutil.Epoch)[0].Findings {
		got = append(got, fmt.Sprint(f.Table, " ", f.Text, ": ", f.Verdict, " ", f.Reason))
	}
	want := "E azure-acl-ns-web In Block: Remove NotMember, E azure-acl-ns-both In Block: Keep PodHasAddress, F " +
		"azure-acl-ns-web In Block: Keep PodHasAddress"
	if strings.Join(got, ", ") != want || fmt.Sprint(asked) != "[b]" {
		t.Errorf("got\n%s\nwant\n%s\nasked about %v", strings.Join(got, ", "), want, asked)
	}
}
