package scrub

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/hns"
	"github.com/unstale/unstale/dataplane/internal/testutil"
	"github.com/unstale/unstale/dataplane/npm"
)

// neighbors are members that no test may remove. They begin with the text of webIP.
const neighbors = "10.0.0.10,10.0.0.1/32"

// newSetPolicy returns a SetPolicy with an unknown field, which updates must preserve. Its fields are in alphabetical order,
// as the table writes them.
func newSetPolicy(id, name, policyType, values string) hns.Policy {
	return hns.Policy{Type: "SetPolicy", Settings: fmt.Sprintf(
		`{"Future":[1,2.50],"Id":%q,"Name":%q,"PolicyType":%q,"Values":%q}`, id, name, policyType, values)}
}

func newPodSet(name, values string) hns.Policy {
	return newSetPolicy(npmSet(name), name, "IPSET", values)
}

func (f *fakeHNS) Network(name string) (hns.Network, error) {
	if err := f.recordCall("read " + name); err != nil {
		return hns.Network{}, err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if name != f.network {
		return hns.Network{}, nil
	}
	return hns.Network{ID: "id-" + name, Policies: slices.Clone(f.policies)}, nil
}

// UpdateNetwork replaces the policy that has the same Id. Like the fake HNS in NPM's repository, it fails if there is none.
func (f *fakeHNS) UpdateNetwork(id string, policy hns.Policy) error {
	if err := f.recordCall("update"); err != nil {
		return err
	}
	idOf := func(p hns.Policy) string {
		var settings struct{ ID string }
		json.Unmarshal([]byte(p.Settings), &settings)
		return settings.ID
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	i := slices.IndexFunc(f.policies, func(p hns.Policy) bool { return idOf(p) == idOf(policy) })
	if id != "id-"+f.network || i < 0 {
		return errors.New("element not found")
	}
	f.policies[i] = policy
	return nil
}

// webPolicies returns webSets. Each has the neighbors, and those named in withWebIP also have webIP.
func webPolicies(withWebIP ...string) (policies []hns.Policy) {
	for _, name := range webSets {
		values := neighbors
		if slices.Contains(withWebIP, name) {
			values += "," + webIP
		}
		policies = append(policies, newPodSet(name, values))
	}
	return policies
}

func (f *fakeHNS) expectPolicies(t *testing.T, want []hns.Policy) {
	t.Helper()
	f.withLock(func() {
		if !slices.Equal(f.policies, want) {
			t.Errorf("the network has\n%v\nwant\n%v", f.policies, want)
		}
	})
}

// withHNSSets runs test with a Scrubber that enforces the SetPolicies, and with pod A running and in webSets.
func withHNSSets(t *testing.T, test func(*fixture, *fakeHNS)) {
	withFixture(t, func(f *fixture) {
		service := &fakeHNS{network: "azure", policies: webPolicies(webSets...)}
		table := &hns.SetTable{Client: hns.NewClient(service)}
		f.targets = []Target{{Name: hns.SetTargetName, Table: table, Strategy: npm.SetStrategy{Cluster: f.api}, Scope: ScopeCluster, Enforce: true}}
		f.hnsSets = &hns.SetTable{Client: hns.NewClient(service)}
		f.reload()
		f.updatePods(webPod)
		f.wait(time.Second)
		test(f, service)
	})
}

// TestHNSSetsRead verifies that only the single IPs in NPM's pod sets are entries, in either network that NPM supports.
func TestHNSSetsRead(t *testing.T) {
	policies := []hns.Policy{
		newPodSet(namespaceSet, "10.0.0.0/24,10.0.0.1,10.0.0.2 nomatch,,x"),
		newPodSet(appWebSet, "10.0.0.3"),
		newPodSet(appKeySet, ""),
		newPodSet("cidr-web-in-ns-ns-0-0IN", webIP),
		newSetPolicy("azure-npm-1", "ns-nested", "NESTEDIPSET", webIP),
		newSetPolicy("other-1", namespaceSet, "IPSET", webIP),
		{Type: "NetworkACL", Settings: newPodSet("ns-acl", webIP).Settings},
		{Type: "SetPolicy", Settings: "null"},
		{Type: "SetPolicy"},
	}
	found := []string{npmSet(namespaceSet) + " 10.0.0.1", npmSet(appWebSet) + " 10.0.0.3"}
	slices.Sort(found)
	for _, tc := range []struct {
		network string
		filter  *dataplane.IPFilter
		want    []string
		state   v1alpha1.State
	}{
		{network: "azure", want: found, state: v1alpha1.OK},
		{network: "Calico", want: found, state: v1alpha1.OK},
		{network: "azure", filter: testutil.IPFilter(webIP), want: []string{npmSet(namespaceSet) + " 10.0.0.1"}, state: v1alpha1.OK},
		{network: "nat", state: v1alpha1.NotInstalled},
	} {
		table := &hns.SetTable{Client: hns.NewClient(&fakeHNS{network: tc.network, policies: policies})}
		var got []string
		err := table.Read(t.Context(), tc.filter, func(e dataplane.Entry) { got = append(got, e.Table+" "+e.Text) })
		if state, _ := dataplane.StateOf(err); state != tc.state || !slices.Equal(got, tc.want) {
			t.Errorf("network %s: got %q and error %v, want %q and state %s", tc.network, got, err, tc.want, tc.state)
		}
	}
}

// TestHNSSetsWrite removes webIP from a set that NPM has changed since it was read.
func TestHNSSetsWrite(t *testing.T) {
	set := func(values string) []hns.Policy { return []hns.Policy{newPodSet(appWebSet, values)} }
	for _, tc := range []struct {
		name          string
		current, want []hns.Policy
		overwritten   bool // NPM writes the set again right after the table
		result        dataplane.Result
	}{
		{name: "members added", current: set("10.0.0.9,10.0.0.1," + neighbors), want: set("10.0.0.9," + neighbors), result: dataplane.Removed},
		{name: "last member", current: set(webIP), want: set(""), result: dataplane.Removed},
		{name: "member gone", current: set(neighbors), want: set(neighbors), result: dataplane.NotFound},
		{name: "set gone", result: dataplane.NotFound},
		{name: "overwritten", current: set(webIP), want: set(webIP), overwritten: true, result: dataplane.Failed},
	} {
		t.Run(tc.name, func(t *testing.T) {
			service := &fakeHNS{network: "azure", policies: set(webIP + ",10.0.0.2")}
			table := &hns.SetTable{Client: hns.NewClient(service)}
			var entries []dataplane.Entry
			testutil.NoError(t, table.Read(t.Context(), testutil.IPFilter(webIP), func(e dataplane.Entry) { entries = append(entries, e) }))

			service.policies = slices.Clone(tc.current)
			if tc.overwritten {
				service.before = func(string) error { service.policies = slices.Clone(tc.current); return nil }
			}
			if got := table.Remove(t.Context(), entries); got[0].Result != tc.result {
				t.Errorf("Remove() = %+v, want %s", got, tc.result)
			}
			service.expectPolicies(t, tc.want)
			if tc.result == dataplane.NotFound && slices.Contains(service.drainCalls(), "update") {
				t.Error("Remove wrote a set that it did not have to change")
			}
		})
	}
}

// TestHNSSetsRestore verifies that a removed IP returns to the sets of its next pod, also if HNS fails at first.
func TestHNSSetsRestore(t *testing.T) {
	withHNSSets(t, func(f *fixture, service *fakeHNS) {
		f.releaseWebIP()
		service.expectPolicies(f.T, webPolicies())

		service.beforeEachCall(func(string) error { return errors.New("the service is restarting") })
		f.updatePods("B run 10.0.0.1 label=app:db")
		f.wait(2 * npm.PruneInterval)
		service.beforeEachCall(nil)
		f.wait(retryInterval)
		service.expectPolicies(f.T, webPolicies(namespaceSet, appKeySet))
	})
}

// TestHNSSetsRewrittenFromCache lets NPM, which has missed the release, write its sets again. The member must go again.
func TestHNSSetsRewrittenFromCache(t *testing.T) {
	withHNSSets(t, func(f *fixture, service *fakeHNS) {
		f.releaseWebIP()
		f.wait(time.Hour)
		f.expectNoReleases()
		service.withLock(func() { service.policies = webPolicies(webSets...) })
		f.wait(npm.PruneInterval + 2*f.gracePeriod)
		service.expectPolicies(f.T, webPolicies())
	})
}

// TestHNSSetsDeleted verifies that the tombstones of sets that NPM has deleted are dropped, with one read of each network.
func TestHNSSetsDeleted(t *testing.T) {
	withHNSSets(t, func(f *fixture, service *fakeHNS) {
		f.releaseWebIP()
		f.wait(2 * f.gracePeriod)
		service.drainCalls()
		service.withLock(func() { service.policies = nil })
		f.wait(npm.PruneInterval)
		service.expectCalls(f.T, "read azure", "read Calico")
		if got := f.restorer.CountRemoved(); len(got) > 0 {
			f.Errorf("got tombstones %v, want none", got)
		}
	})
}

// TestHNSSetsAttachedEndpoint verifies that an endpoint keeps the members of its IP, unless it is known to be another pod's.
func TestHNSSetsAttachedEndpoint(t *testing.T) {
	for _, tc := range []struct {
		name string
		then func(*fixture, *fakeHNS)
		want []string
	}{
		{name: "attached", then: func(*fixture, *fakeHNS) {}, want: webSets},
		{name: "detached", then: func(_ *fixture, s *fakeHNS) { s.withLock(func() { s.endpoints = nil }) }},
		{name: "reused", then: func(f *fixture, _ *fakeHNS) { f.updatePods("B run 10.0.0.1") }, want: []string{namespaceSet}},
		{name: "unknown", want: webSets, then: func(_ *fixture, s *fakeHNS) {
			s.beforeEachCall(func(call string) error {
				if strings.HasPrefix(call, "list") {
					return errors.New("the service is busy")
				}
				return nil
			})
		}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			withHNSSets(t, func(f *fixture, service *fakeHNS) {
				service.withLock(func() { service.endpoints = []hns.Endpoint{newEndpoint("E", webIP)} })
				f.releaseWebIP()
				tc.then(f, service)
				f.wait(time.Minute)
				service.expectPolicies(f.T, webPolicies(tc.want...))
			})
		})
	}
}

// TestHNSSetsSlowRemoval verifies that the table hands the remaining sets back once the check of the IP's owner is outdated.
func TestHNSSetsSlowRemoval(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		service := &fakeHNS{network: "azure", policies: webPolicies(webSets...)}
		service.before = func(string) error { time.Sleep(time.Second); return nil }
		table := &hns.SetTable{Client: hns.NewClient(service)}
		var entries []dataplane.Entry
		testutil.NoError(t, table.Read(t.Context(), testutil.IPFilter(webIP), func(e dataplane.Entry) { entries = append(entries, e) }))

		var deferred []string
		for i, outcome := range table.Remove(t.Context(), entries) {
			if outcome.Result == dataplane.Deferred {
				deferred = append(deferred, webSets[slices.IndexFunc(webSets, func(s string) bool { return npmSet(s) == entries[i].Table })])
			}
		}
		if len(deferred) != len(webSets)-1 {
			t.Errorf("got deferred sets %q, want all but one", deferred)
		}
		service.expectPolicies(t, webPolicies(deferred...))
	})
}
