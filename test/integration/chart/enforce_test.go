//go:build chart

package chart

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/status"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
	"github.com/unstale/unstale/test/integration/presets"
)

// TestEnforceAndPause installs a release that enforces kserve, and only reports volcano and node recovery. It then pauses and
// resumes with the commands in the notes. No kubelet passes on the ConfigMap here, so each step has new agents.
func TestEnforceAndPause(t *testing.T) {
	c := &cluster{Server: apiserver.Start(t)}
	createNamespaces(t, c.Server, "unstale", "kube-node-lease")
	presets.Apply(t, c.Server, "kserve")
	presets.Apply(t, c.Server, "volcano")
	c.CreateNodes(t, append([]string{"agent"}, presets.LiveNodes...)...)
	c.CreateNode(t, "pruner", map[string]string{"node-role.kubernetes.io/control-plane": ""})
	c.CreateNode(t, "failed", map[string]string{"unstale.dev/removable": "true"})
	for node, ready := range map[string]string{"pruner": "True", "failed": "Unknown"} {
		c.PatchStatus(t, apiserver.Nodes, "", node, fmt.Sprintf(`{"status":{"conditions":[{"type":"Ready","status":%q,"lastTransitionTime":%q}]}}`,
			ready, time.Now().Add(-time.Hour).UTC().Format(time.RFC3339)))
	}
	failedNode := c.Get(t, apiserver.Nodes, "", "failed")
	recovery := "Report [failed]"

	// step runs a Helm command, and then agents until each target shows its mode and the state that it has left in place.
	step := func(command string, kserveMode status.Mode, wantWrites ...string) (notes string) {
		t.Helper()
		notes = runHelmScript(t, c.Server, command)
		for _, account := range []string{"unstale", "unstale-pruner"} {
			writes := slices.DeleteFunc(slices.Sorted(maps.Keys(tokenPermissions(t, c.Server, account))),
				regexp.MustCompile(`^(events|sweepreports)|: (get|list|watch)\b`).MatchString)
			if !slices.Equal(writes, wantWrites) {
				t.Fatalf("after %s\n%s may write %q, want %q", command, account, writes, wantWrites)
			}
		}

		manifest, err := runHelm(t, c.Server, "unstale", "get", "manifest", "unstale")
		if err != nil {
			t.Fatal(err)
		}
		c.objects = decodeObjects(t, manifest)
		c.config = parseAgentConfig(t, c.objects)
		defer c.startAgents(t, "agent", "pruner")()
		kserve := map[status.Mode]string{status.Enforce: "Enforce []", status.Report: "Report [worker-10]"}[kserveMode]
		want := map[string]string{
			"kserve-model-caches": kserve, "kserve-model-namespace-caches": kserve, "kserve-model-nodes": kserve,
			"volcano-numatopologies": "Report [worker-10]", v1alpha1.RecoveryTarget: recovery,
		}
		apiserver.Eventually(t, "the results in the SweepReport", func() error {
			var report v1alpha1.SweepReport
			if err := json.Unmarshal(c.GetJSON(t, reportPath), &report); err != nil {
				return err
			}
			got := map[string]string{}
			for _, target := range report.Status.Targets {
				got[target.Name] = fmt.Sprint(target.Mode, " ", target.StaleNames)
			}
			if !maps.Equal(got, want) || report.Status.Paused != c.config.Paused {
				return fmt.Errorf("got %v, want %v, in %+v", got, want, report.Status)
			}
			return c.checkReportIsComplete(t, []string{"agent", "pruner"})
		})
		return notes
	}
	// generations covers the pod templates and the policies, because the API server counts each change to a spec.
	generations := func() map[string]string {
		found := map[string]string{}
		for _, gvr := range []schema.GroupVersionResource{
			{Group: "apps", Version: "v1", Resource: "daemonsets"},
			{Group: "admissionregistration.k8s.io", Version: "v1", Resource: "validatingadmissionpolicies"},
			{Group: "admissionregistration.k8s.io", Version: "v1", Resource: "validatingadmissionpolicybindings"},
		} {
			list, err := c.Dynamic().Resource(gvr).List(t.Context(), metav1.ListOptions{})
			if err != nil || len(list.Items) == 0 {
				t.Fatalf("got no %s, and the error %v", gvr.Resource, err)
			}
			for _, obj := range list.Items {
				found[gvr.Resource+"/"+obj.GetName()] = fmt.Sprint(obj.GetUID(), " ", obj.GetGeneration())
			}
		}
		return found
	}

	kserveWrites := []string{
		"localmodelcaches/status.serving.kserve.io: patch",
		"localmodelnamespacecaches/status.serving.kserve.io: patch",
		"localmodelnodes.serving.kserve.io: delete",
		"removals.unstale.dev: create",
		"removals.unstale.dev: delete",
	}
	// The copy of kserve-model-nodes does not wait for five minutes.
	notes := step(`helm install unstale CHART --namespace unstale --set-json 'config={"presets": ["kserve", "volcano"], "enforce": ["kserve"],
  "objects": [{"name": "kserve-model-nodes", "nodeName": {"name": {}}, "trusted": true,
    "resource": {"group": "serving.kserve.io", "version": "v1alpha1", "resource": "localmodelnodes"}}],
  "gracePeriod": "1s", "sweepInterval": "2s", "nodeRecovery": {"confirm": "Label", "maxUnhealthy": "100%", "taint": {"after": "1s"}}}'`,
		status.Enforce, kserveWrites...)
	installed := generations()
	framework.Equal(t, c.Get(t, apiserver.Nodes, "", "failed"), failedNode)
	c.DeleteNode(t, "failed") // each new pruner would watch its Lease for another minute
	recovery = "Report []"

	presets.Apply(t, c.Server, "kserve") // the stale state returns
	notes = step(findHelmCommand(t, notes, "paused=true"), status.Report, "removals.unstale.dev: create")
	framework.Equal(t, generations(), installed)

	step(findHelmCommand(t, notes, "paused=false"), status.Enforce, kserveWrites...)
	framework.Equal(t, generations(), installed)
}

// renderNotes returns the notes for a release whose config value is the given YAML mapping.
func renderNotes(t *testing.T, fields string) (string, error) {
	t.Helper()
	// "helm template" omits the notes, so a copy of the chart gets a template that includes them.
	dir := t.TempDir()
	if err := os.CopyFS(dir, os.DirFS(chartDir(t))); err != nil {
		t.Fatal(err)
	}
	writeFile(t, filepath.Join(dir, "templates/notes.yaml"), `notes: {{ include "unstale/templates/NOTES.txt" . | toJson }}`)
	values := filepath.Join(dir, "test-values.yaml")
	writeFile(t, values, "{config: {"+fields+"}}")
	out, err := output(Helm(t), "template", "unstale", dir, "--kube-version", "1.37.0", "--values", values, "--show-only", "templates/notes.yaml")
	if err != nil {
		return "", err
	}
	return decodeObjects(t, out)[0].Object["notes"].(string), nil
}

const (
	objectFields = "resource: {version: v1, resource: configmaps}, nodeName: {name: {}}"
	entryFields  = "resource: {group: a.test, version: v1, resource: widgets}, paths: [{path: status.nodes}]"
	ipsetFields  = `namePattern: "^a$", types: ["hash:net"], scope: Cluster, writer: PerSandbox`
	bpfMapFields = "pinPath: /sys/fs/bpf/a, expect: {type: Hash, keySize: 4}, ipFields: [{offset: 0, size: 4}], scope: Node, writer: PerSandbox"
)

// TestChartAndAgentAgree compares the chart with the agent, because each resolves enforce by itself. The chart must grant what
// the agent's modes require. It must reject a name that the agent rejects, unless that is built in or the agents are paused, and then
// grant nothing for it.
func TestChartAndAgentAgree(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		targets            string
		accepted, rejected []string // values of enforce
	}{
		"no targets": {
			targets:  "presets: []",
			accepted: []string{"", "'*'"},
			rejected: []string{"nfd", "conntrack", "hns-sets", "nodeRecovery", "''"},
		},
		"every preset": {
			targets:  "presets: [" + strings.Join(allPresetNames(), ", ") + "], nodeRecovery: {}, kernel: {runtimeEndpoint: /run/a}",
			accepted: []string{"", "'*'", "'*', nodeRecovery, hns-sets", "nfd", "nri-plugins", "kubernetes, azure-npm, aws-network-policy", "kured, kured-lock, kured"},
			rejected: []string{"longhorn", "longhorn-nodes", "nri-balloons-of-node", "host-local", "'nri-*'", "Kured"},
		},
		"replaced targets": {
			targets: `presets: [nfd, nri-plugins, kured, longhorn, azure-npm], entries: [{name: nfd-features, ` + entryFields + `}], objects: [
  {name: node-resource-topologies, reportOnly: true, ` + objectFields + `}, {name: kured-lock, reportOnly: true, ` + objectFields + `},
  {name: longhorn-nodes, ` + objectFields + `}, {name: npm-pods, reportOnly: true, ` + objectFields + `}]`,
			accepted: []string{"'*'", "nfd", "nri-plugins", "longhorn", "nfd-features"},
			rejected: []string{"kured", "azure-npm", "node-resource-topologies"},
		},
		"replaced table": {
			targets:  "presets: [azure-npm], objects: [{name: npm-pods, " + objectFields + "}, {name: nfd-features, " + objectFields + "}]",
			accepted: []string{"azure-npm"},
			rejected: []string{"nfd"},
		},
		"kernel tables": {
			targets: `presets: [azure-npm, kured], kernel: {runtimeEndpoint: /run/a, hostLocalNetworks: [/cni/a],
  ipsets: [{name: npm-pods, ` + ipsetFields + `}, {name: set, ` + ipsetFields + `}], bpfMaps: [{name: kured-lock, ` + bpfMapFields + `}]}`,
			accepted: []string{"'*'", "azure-npm", "kured", "set, host-local", "conntrack, hns", "service-backends, hns-sets"},
			rejected: []string{"kernel", "aws-network-policy"},
		},
		"conntrack disabled": {
			targets:  "presets: [], kernel: {conntrack: {enabled: false}}",
			accepted: []string{"'*'"},
			rejected: []string{"conntrack", "service-backends"},
		},
		"hns disabled": {
			targets:  "presets: [aws-network-policy], kernel: {runtimeEndpoint: /run/a, hns: {enabled: false}}",
			accepted: []string{"'*'"},
			rejected: []string{"hns", "hns-sets"},
		},
		"paused": {
			targets:  "paused: true, presets: [nfd, azure-npm], nodeRecovery: {}, kernel: {runtimeEndpoint: /run/a}",
			accepted: []string{"", "'*', nodeRecovery, hns-sets"},
			rejected: []string{"kured"},
		},
	} {
		for _, list := range slices.Concat(test.accepted, test.rejected) {
			t.Run(name+"/"+strings.ReplaceAll(list, ",", ""), func(t *testing.T) { // Helm splits a path at commas
				fields := "enforce: [" + list + "], " + test.targets
				cfg, agentErr := config.Parse([]byte("{apiVersion: unstale.dev/v1alpha1, kind: AgentConfiguration, " + fields + "}"))
				isAccepted := slices.Contains(test.accepted, list)
				if (agentErr == nil) != isAccepted {
					t.Fatalf("got the error %v from the agent, want the list to be accepted: %t", agentErr, isAccepted)
				}
				isBuiltIn := slices.Contains([]string{"nodeRecovery", "conntrack", "service-backends", "host-local", "hns", "hns-sets"}, list)
				if !isAccepted && !isBuiltIn && name != "paused" {
					assertRejected(t, "config.enforce: "+strconv.Quote(strings.Trim(list, "'")), "config: {"+fields+"}")
					return
				}
				objects := renderObjects(t, "config: {"+fields+"}")
				if isAccepted {
					assertTargetPermissions(t, objects, cfg, false)
					return
				}
				unenforced := renderObjects(t, "config: {"+test.targets+"}")
				for _, role := range []string{"unstale", "unstale-targets", "unstale-pruner"} {
					framework.Equal(t, rolePermissions(t, objects, role), rolePermissions(t, unenforced, role))
				}
			})
		}
	}
}

func TestNotesSuggestPlanWithoutReport(t *testing.T) {
	t.Parallel()
	s := apiserver.Start(t)
	createNamespaces(t, s, "unstale")
	s.CreateNodes(t, presets.LiveNodes...)
	presets.Apply(t, s, "volcano")
	notes := runHelmScript(t, s, `helm install unstale CHART --namespace unstale --set-json 'config={"presets": ["volcano"], "report": {"name": ""}}'`)
	if plan := string(runCLI(t, s.Kubeconfig, findCLIArgs(t, notes, "plan")...)); !strings.Contains(plan, "remove nothing from volcano") {
		t.Errorf("the plan does not say that volcano has stale state and is not enforced:\n%s", plan)
	}
}

func TestNotesMentionPause(t *testing.T) {
	for _, paused := range []bool{false, true} {
		notes, err := renderNotes(t, fmt.Sprint("presets: [nfd], enforce: [nfd], paused: ", paused))
		framework.Equal(t, err, nil)
		framework.Equal(t, strings.Contains(notes, "PAUSED:"), paused)
	}
}

func TestNotesWarnOfClearOnStop(t *testing.T) {
	notes, err := renderNotes(t, "entries: [{name: cleared, clearOnStop: true, "+entryFields+"}, {name: other, "+entryFields+"}]")
	if err != nil {
		t.Fatal(err)
	}
	if rows := regexp.MustCompile(`target (\S+) .*live nodes`).FindAllStringSubmatch(notes, -1); len(rows) != 1 || rows[0][1] != "cleared" {
		t.Errorf("want only the target with clearOnStop to mention live nodes:\n%s", notes)
	}
}

// TestNotesSuggestNoLockBesideRecovery verifies that the agents accept the list that the notes suggest for config.enforce.
func TestNotesSuggestNoLockBesideRecovery(t *testing.T) {
	const targets = "presets: [kured, nfd], nodeRecovery: {confirm: Label, prune: {after: 10m}}"
	for enforce, want := range map[string]string{"[]": `["kured"]`, "[nodeRecovery]": `["nodeRecovery","nfd"]`} {
		notes, err := renderNotes(t, "enforce: "+enforce+", "+targets)
		if err != nil || !strings.Contains(notes, "config.enforce="+want) {
			t.Errorf("%s: got the error %v and these notes, want them to suggest %s\n%s", enforce, err, want, notes)
		}
		parseAgentConfig(t, renderObjects(t, "config: {enforce: "+want+", "+targets+"}"))
	}
}

// TestEnforceMistakes verifies that the templates reject each mistake that could grant too much, because the hook can be skipped.
// The error must say what to write.
func TestEnforceMistakes(t *testing.T) {
	const rename = "target kured has the name of an enabled preset, so config.enforce could not tell them apart; rename it"
	for fields, wantErr := range map[string]string{
		"presets: [kured], pause: true": "pause",                               // a misspelled stop
		"enforce: ['*']":                "pass --set-json 'config.presets=[]'", // the detected presets
		"enforce: ['*'], paused: true":  "requires an explicit config.presets",

		"presets: [kured], enforce: [kured, kurd]":       `"kurd" is neither an enabled preset nor a configured target; those are ["kured","kured-lock"]`,
		"presets: [longhorn], enforce: [longhorn]":       `"longhorn" can only report, because of reportOnly: true; remove it from this list`,
		"presets: [longhorn], enforce: [longhorn-nodes]": `"longhorn-nodes" can only report`,

		"presets: [kured], entries: [{name: kured, " + entryFields + "}]":            rename,
		"presets: [kured], objects: [{name: kured, " + objectFields + "}]":           rename,
		"presets: [kured], kernel: {ipsets: [{name: kured, " + ipsetFields + "}]}":   rename,
		"presets: [kured], kernel: {bpfMaps: [{name: kured, " + bpfMapFields + "}]}": rename,
	} {
		t.Run(fields, func(t *testing.T) { assertRejected(t, wantErr, "config: {"+fields+"}", "--no-hooks") })
	}
}
