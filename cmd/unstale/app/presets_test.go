package app

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
	"github.com/unstale/unstale/test/integration/presets"
)

// TestPresets verifies that the presets command lists the presets, and prints the configuration or the RBAC rules of
// one.
func TestPresets(t *testing.T) {
	t.Parallel()
	runCLI(t, "presets").expect(t, exitOK, "nri-plugins", "nfd", "azure-npm", "aws-network-policy")
	runCLI(t, "presets", "azure-npm", "--rbac").expect(t, exitOK, "- pods", "- watch") // its kernel tables hold pod IPs
	runCLI(t, "presets", "nri-plugins").expect(t, exitOK, "# Impact: ", "# Upstream: ", "# Manual step: ", "topologyawarepolicies")
	for _, name := range config.PresetNames() {
		runCLI(t, "validate", writeFile(t, runCLI(t, "presets", name).expect(t, exitOK).stdout)).expect(t, exitOK)
	}
	expectGolden(t, "presets-nri-plugins-rbac.yaml", runCLI(t, "presets", "nri-plugins", "--rbac").expect(t, exitOK).stdout)
	runCLI(t, "presets", "nonesuch").expect(t, exitUsage, `unknown preset "nonesuch"`, "nri-plugins")
	clusterRole, role, _ := strings.Cut(runCLI(t, "presets", "kured", "--rbac").expect(t, exitOK).stdout, "---")
	if strings.Contains(clusterRole, "patch") || !strings.Contains(role, "patch") {
		t.Errorf("kured's roles must allow patches only in its namespace:\n%s%s", clusterRole, role)
	}
	runCLI(t, "presets", "--rbac").expect(t, exitUsage, "requires the name of a preset")
}

// bindRole applies the manifest of a ClusterRole, and returns a new user that is bound to it.
func bindRole(t *testing.T, server *apiserver.Server, manifest string) (user string) {
	t.Helper()
	user = apiserver.Unique("user")
	role := server.Apply(t, "", manifest)[0]
	server.Apply(t, "", fmt.Sprintf(`
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: %[1]s}
roleRef: {kind: ClusterRole, name: %[2]s}
subjects: [{kind: User, name: %[1]s}]
`, user, role.GetName()))
	server.WaitForNodeAccess(t, user)
	return user
}

// TestPresetRBACAllowsSweep verifies that the ClusterRole from "presets --rbac" is sufficient to sweep that preset.
func TestPresetRBACAllowsSweep(t *testing.T) {
	f := newFixtureOn(t, emptyServer(t)) // the preset sweeps all namespaces
	f.server.Install(t, apiserver.NodeResourceTopologyCRD)
	f.server.Apply(t, "",
		"{apiVersion: topology.node.k8s.io/v1alpha2, kind: NodeResourceTopology, metadata: {name: gone-a}, zones: []}")
	user := bindRole(t, f.server, runCLI(t, "presets", "nri-plugins", "--rbac").stdout)

	// The sweep removes three entries of the policy and the NodeResourceTopology.
	f.configure("presets: [nri-plugins]")
	f.sweep("--as", user).expect(t, exitOK, "Removed 4 of 4").expectAbsent(t, "Warning")
	f.expectKeys(liveKeys)
}

// scanTotals is the part of a scan's JSON that tells whether it found anything.
type scanTotals struct {
	v1alpha1.Counts
	PossiblyStale []any `json:"possiblyStale"`
}

func scanCounts(t *testing.T, args ...string) (counts scanTotals) {
	t.Helper()
	if err := json.Unmarshal([]byte(runCLI(t, append(args, "-o", "json")...).expect(t, exitOK).stdout), &counts); err != nil {
		t.Fatal(err)
	}
	return counts
}

// TestHealthyPresetsScanClean installs the test data of every preset while all of its Nodes exist. TestPresets in
// test/integration/presets checks each preset on its own.
func TestHealthyPresetsScanClean(t *testing.T) {
	t.Parallel()
	server := apiserver.Start(t)
	server.CreateNodes(t, append([]string{presets.DeletedNode}, presets.LiveNodes...)...)
	kubeconfig := "--kubeconfig=" + server.Proxy(t).Kubeconfig(t)

	// Every suggested command repeats the connection flags, and a hint about a target's paths is a question.
	hint := regexp.MustCompile(`--kubeconfig|unstale presets|Warning|\?`)
	search := regexp.MustCompile(`unstale why NAME .*`) // it points at nothing
	expectClean := func(t *testing.T, args ...string) scanTotals {
		t.Helper()
		args = append(args, kubeconfig)
		counts := scanCounts(t, args...)
		if counts.Total() != counts.Live || len(counts.PossiblyStale) > 0 {
			t.Errorf("got %+v, want only live items", counts)
		}
		for _, command := range [][]string{args, append([]string{"plan"}, args...)} {
			if r := runCLI(t, command...).expect(t, exitOK); hint.MatchString(search.ReplaceAllString(r.stdout, "") + r.stderr) {
				t.Errorf("%v prints a hint:\n%s%s", command, r.stdout, r.stderr)
			}
		}
		return counts
	}

	for _, name := range presets.Names() {
		presets.Install(t, server, name)
	}
	t.Run("nothing written yet", func(t *testing.T) {
		server.Apply(t, "", `
{apiVersion: scylla.scylladb.com/v1alpha1, kind: NodeConfig, metadata: {name: new}, status: {conditions: [{type: Available}]}}
---
{apiVersion: config.nri/v1alpha1, kind: BalloonsPolicy, metadata: {name: new, namespace: default}, spec: {}}
---
{apiVersion: metallb.io/v1beta1, kind: ConfigurationState, metadata: {name: controller, namespace: default}}
---`+kuredYAML("kured", "kube-system", ""))
		expectClean(t)
		expectClean(t, "--config", writeFile(t, configHeader+"presets: [scylla-operator, metallb, kured]"))
	})
	t.Run("all", func(t *testing.T) {
		for _, name := range presets.Names() {
			presets.Apply(t, server, name)
		}
		if counts := expectClean(t); counts.Live < int64(len(presets.Names())) {
			t.Errorf("got %+v, want at least as many live items as presets", counts)
		}
	})
	t.Run("until a k0s controller is removed", func(t *testing.T) {
		runCLI(t, "why", presets.DeletedNode, kubeconfig).expect(t, exitOK).expectAbsent(t, "leave etcd")
		server.DeleteNode(t, presets.DeletedNode)
		runCLI(t, "why", presets.DeletedNode, "-o", "wide", kubeconfig).expect(t, exitOK, presets.DeletedNode+" leave etcd")
	})
}

// kuredYAML returns a DaemonSet of kured. It has no lock if holder is empty.
func kuredYAML(name, namespace, holder string) string {
	lock := ""
	if holder != "" {
		lock = `weave.works/kured-node-lock: '{"nodeID":"` + holder + `","metadata":{"unschedulable":false},"created":"2026-01-01T00:00:00Z","TTL":0}'`
	}
	return fmt.Sprintf(`
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: %s, namespace: %s, annotations: {%s}}
spec:
  selector: {matchLabels: {name: kured}}
  template: {metadata: {labels: {name: kured}}, spec: {containers: [{name: kured, image: none}]}}
`, name, namespace, lock)
}

var daemonSets = schema.GroupVersionResource{Group: "apps", Version: "v1", Resource: "daemonsets"}

// TestKuredPresetKeepsPause verifies that a sweep releases a lock only if its holder is known to have been a Node.
func TestKuredPresetKeepsPause(t *testing.T) {
	f := newFixtureOn(t, emptyServer(t))
	config := writeFile(t, strings.Replace(runCLI(t, "presets", "kured").stdout, "gracePeriod: 1h", "gracePeriod: 1s", 1)+"enforce: [kured-lock]\n")
	for _, test := range []struct {
		holder   string
		flag     string
		wantKept bool
	}{
		{holder: "manual", flag: "--trusted=false", wantKept: true},
		{holder: "manual", flag: "--trusted", wantKept: true},
		{holder: "change-freeze", flag: "--trusted=false", wantKept: true},
		{holder: f.nodes[0], flag: "--trusted", wantKept: true},
		{holder: "manual", flag: "--node=manual", wantKept: true},
		{holder: "change-freeze", flag: "--node=lost-1", wantKept: true},
		{holder: "lost-1", flag: "--node=lost-1", wantKept: false},
	} {
		f.server.Apply(t, "", kuredYAML("kured", "kube-system", test.holder))
		runCLI(t, "sweep", "--yes", test.flag, "--config", config, "--kubeconfig", f.kubeconfig).expect(t, exitOK)
		_, kept := f.server.Get(t, daemonSets, "kube-system", "kured").GetAnnotations()["weave.works/kured-node-lock"]
		if kept != test.wantKept {
			t.Errorf("lock of %s with %s: kept = %v, want %v", test.holder, test.flag, kept, test.wantKept)
		}
	}
}

// TestKuredPresetFindsAnyRelease verifies that the CLI finds a lock under the name and namespace that kured's chart
// derives from the release, and reads no DaemonSet without a lock.
func TestKuredPresetFindsAnyRelease(t *testing.T) {
	server := emptyServer(t)
	server.CreateNodes(t, presets.LiveNodes...)
	namespace := server.Namespace(t)
	kubeconfig := "--kubeconfig=" + server.Proxy(t).Kubeconfig(t)
	for name, holder := range map[string]string{"ops-kured": "lost-1", "rebooting": presets.LiveNodes[0], "paused": "manual", "idle": ""} {
		server.Apply(t, "", kuredYAML(name, namespace, holder))
	}

	counts := scanCounts(t, kubeconfig)
	framework.Equal(t, counts.Counts, v1alpha1.Counts{Live: counts.Live, Unverified: 1})
	runCLI(t, kubeconfig).expect(t, exitOK, "lost-1  not found", "ops-kured").expectAbsent(t, "Possibly stale", "rebooting", "paused", "--node")
	runCLI(t, "why", "lost-1", kubeconfig).expect(t, exitOK, "ops-kured", "unstale sweep kured --node=lost-1 ").expectAbsent(t, "/rebooting", "paused")
	runCLI(t, "sweep", "kured", "--node=lost-1", "--dry-run", kubeconfig).
		expect(t, exitOK, "the sweep of kured waits for", "before a sweep releases the lock of kured, check that no member")
	runCLI(t, "plan", "kured", "--trusted", "-o", "json", kubeconfig).expect(t, exitOK, "ops-kured", "NodeNotFound").expectAbsent(t, `"idle"`)
}

// TestPresetOfOtherVersion verifies that only a target that the user has selected fails because of its API version.
func TestPresetOfOtherVersion(t *testing.T) {
	f := newFixtureOn(t, emptyServer(t))
	f.server.Install(t, apiserver.CRD{Group: "trident.netapp.io", Plural: "tridentnodes", Kind: "TridentNode", Versions: []string{"v2"}}.YAML())
	kubeconfig := "--kubeconfig=" + f.kubeconfig
	runCLI(t, "-o", "wide", kubeconfig).expect(t, exitOK, "Not checked (its preset needs version v1, which is not served): tridentnodes")
	runCLI(t, "sweep", "--dry-run", kubeconfig).expect(t, exitOK, "tridentnodes.trident.netapp.io was not checked")
	runCLI(t, "plan", "trident", kubeconfig).expect(t, exitFailed, "not served")
	f.configure("presets: [trident]")
	f.run().expect(t, exitFailed, "trident-nodes is Invalid")
}
