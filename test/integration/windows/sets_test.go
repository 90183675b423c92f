//go:build wine

package windows

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"math/big"
	"slices"
	"strings"
	"testing"

	"github.com/unstale/unstale/test/framework/apiserver"
)

const networkID = "00000000-0000-0000-0001-000000000001"

// npm simulates how Azure NPM writes its sets on Windows: it replaces a whole set from its cache at each change, and never
// looks at the members in HNS. Tests call it only for the updates that NPM does not miss.
type npm struct {
	*fixture
	cache map[string][]string // members by set name
}

// startNPM creates the network "azure" and an unrelated one.
func (f *fixture) startNPM() *npm {
	const natID = "00000000-0000-0000-0001-000000000000"
	f.writeHNSFile(natID+".network", `{"ID":"`+natID+`","Name":"nat"`)
	f.writeHNSFile(networkID+".network", `{"ID":"`+networkID+`","Name":"azure","Type":"L2Bridge"`)
	return &npm{fixture: f, cache: map[string][]string{}}
}

// npmSetID returns the Id of a SetPolicy. It is deliberately independent of the agent's implementation.
func npmSetID(name string) string {
	sum := sha256.Sum256([]byte(name))
	return "azure-npm-" + new(big.Int).SetBytes(sum[:]).Text(36)[:20]
}

func policyFile(id string) string { return networkID + "." + id + ".policy" }

func setPolicy(id, name, policyType string, members ...string) string {
	return fmt.Sprintf(`{"Type":"SetPolicy","Settings":{"Id":%q,"Name":%q,"PolicyType":%q,"Values":%q}}`,
		id, name, policyType, strings.Join(members, ","))
}

func (n *npm) setsOf(app string) []string {
	return []string{"ns-" + n.namespace, "podlabel-app", "podlabel-app:" + app}
}

// addPod adds the IP of a pod on any node to the sets of its namespace and its app label.
func (n *npm) addPod(app, ip string) {
	for _, name := range n.setsOf(app) {
		n.cache[name] = append(n.cache[name], ip)
		n.writeHNSFile(policyFile(npmSetID(name)), setPolicy(npmSetID(name), name, "IPSET", n.cache[name]...))
	}
}

// waitForSets waits until each set equals NPM's cache, except that the named sets lack ip.
func (n *npm) waitForSets(log *logBuffer, ip string, lacking ...string) {
	n.Helper()
	apiserver.Eventually(n.T, fmt.Sprintf("only %q to lack %s", lacking, ip), func() error {
		for name, cached := range n.cache {
			members := slices.DeleteFunc(slices.Clone(cached), func(m string) bool { return m == ip && slices.Contains(lacking, name) })
			slices.Sort(members)
			want := map[string]string{"Id": npmSetID(name), "Name": name, "PolicyType": "IPSET", "Values": strings.Join(members, ",")}

			var got struct {
				Type     string
				Settings map[string]string
			}
			if err := json.Unmarshal([]byte(n.readHNSFile(policyFile(npmSetID(name)))), &got); err != nil {
				return err
			}
			got.Settings["Values"] = strings.Join(slices.Sorted(strings.SplitSeq(got.Settings["Values"], ",")), ",")
			if got.Type != "SetPolicy" || !maps.Equal(got.Settings, want) {
				return fmt.Errorf("got %v, want %v; agent log:\n%s", got, want, log)
			}
		}
		return nil
	})
}

// TestAgentScrubsSetPolicies restarts a pod without an IP while NPM misses the update. The agent must remove only that IP, only
// from the pod's sets, and put it back in the sets of each later pod that gets the IP.
func TestAgentScrubsSetPolicies(t *testing.T) {
	const ip = "10.3.0.1"
	f := newFixture(t)
	f.kernelOptions, f.enforce = "nodeLocalIPs: true", "hns, hns-sets"
	n := f.startNPM()
	web := map[string]string{"app": "web"}
	f.setPodIP("neighbor", "10.3.0.10", web)
	n.addPod("web", "10.3.0.10")
	f.setPodIP("a", ip, web)
	n.addPod("web", ip)
	n.addPod("db", "10.3.1.1") // on another node
	const cidrSet, nestedSet = "cidr-web-in-ns-a-0-0IN", "nslabel-all-namespaces"
	others := map[string]string{
		npmSetID(cidrSet):   setPolicy(npmSetID(cidrSet), cidrSet, "IPSET", ip, "10.9.0.0/16"),
		npmSetID(nestedSet): setPolicy(npmSetID(nestedSet), nestedSet, "NESTEDIPSET", npmSetID("ns-"+f.namespace)),
		"foreign":           setPolicy("foreign", "podlabel-app:web", "IPSET", ip),
		"route":             `{"Type":"HostRoute","Settings":{}}`,
	}
	for id, policy := range others {
		f.writeHNSFile(policyFile(id), policy)
	}

	stop, log := f.startAgent()
	f.waitForJournal(log, ip)
	n.addPod("web", "10.3.1.2")
	f.setPodIP("a", "", nil)
	n.waitForSets(log, ip, n.setsOf("web")...)

	// The successor shares the namespace and the label's key, but not its value.
	f.addEndpoint(1, ip, attachedSharing)
	f.setPodIP("db", ip, map[string]string{"app": "db"})
	n.waitForSets(log, ip, "podlabel-app:web")
	stop()

	// The tombstone outlives the agent, and is restored even in Report mode.
	f.setPodIP("db", "", nil)
	f.setPodIP("web", ip, web)
	f.enforce = "hns"
	stop, log = f.startAgent()
	n.waitForSets(log, ip)
	stop()

	for id, want := range others {
		if got := f.readHNSFile(policyFile(id)); got != want {
			t.Errorf("got policy %s, want %s", got, want)
		}
	}
}

// TestSetPoliciesAreOnlyReportedByDefault verifies that "*" in enforce does not make the agent write a set.
func TestSetPoliciesAreOnlyReportedByDefault(t *testing.T) {
	const ip = "10.4.0.1"
	f := newFixture(t)
	f.kernelOptions = "nodeLocalIPs: true"
	n := f.startNPM()
	f.setPodIP("a", ip, map[string]string{"app": "web"})
	n.addPod("web", ip)
	stop, log := f.startAgent()
	f.waitForJournal(log, ip)

	f.setPodIP("a", "", nil)
	f.waitForDebug(log, "decisions?key="+ip, func(body []byte) bool {
		var list struct{ Items []struct{ Verdict string } }
		return json.Unmarshal(body, &list) == nil && len(list.Items) > 0 && list.Items[0].Verdict == "Remove"
	})
	f.waitForDebug(log, "targets", func(body []byte) bool {
		type target struct{ Target, Mode string }
		var list struct{ Items []target }
		return json.Unmarshal(body, &list) == nil &&
			slices.Contains(list.Items, target{"hns", "Enforce"}) && slices.Contains(list.Items, target{"hns-sets", "Report"})
	})
	stop()
	n.waitForSets(log, ip)
	if requests := f.readHNSFile("requests"); requests != "" {
		t.Errorf("got HNS updates in Report mode:\n%s", requests)
	}
}
