package app

import (
	"fmt"
	"io"
	"maps"
	"net/http"
	"regexp"
	"strconv"
	"testing"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/cmd/unstale/printer"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// TestAllViewsCountAlike gives one cluster, with items of every class, to each command and to an agent in Report mode.
func TestAllViewsCountAlike(t *testing.T) {
	f := newFixtureOn(t, emptyServer(t)) // the scan reads the whole cluster
	live, deleted, unknown := f.nodes[0], "deleted-1", "unknown-1"
	f.createNodes(deleted)

	// Each node has two entries in status.conditions, and one in status.nodes.
	shared, perNode, reported := f.installOwnWidgets(), f.installOwnWidgets(), f.installOwnWidgets()
	nodes := []string{live, deleted, unknown}
	entries := fmt.Sprintf("status: {nodes: {%s}, conditions: [%s]}", repeatForNodes("NODE: 1", ", ", nodes),
		repeatForNodes("{node: NODE, type: A}, {node: NODE, type: B}", ", ", nodes))
	f.applyWidget(shared, "plain", entries)
	f.applyWidgetWithMetadata(shared, "kept", "annotations: {unstale.dev/keep: 'true'}", entries)
	owner := fmt.Sprintf("{apiVersion: %s/v1, kind: Widget, name: plain, uid: %s}", shared.Group, f.getWidget(shared, "plain").GetUID())
	for _, node := range nodes {
		f.applyWidget(reported, node, "")
		for name, metadata := range map[string]string{
			"plain":     "",
			"finalizer": "finalizers: [example.com/f]",
			"owned":     "ownerReferences: [" + owner + "]",
			"kept":      "annotations: {unstale.dev/keep: 'true'}",
		} {
			f.applyWidgetWithMetadata(perNode, name+"-"+node, "labels: {node: "+node+"}, "+metadata, "")
		}
	}
	want := map[string]v1alpha1.Counts{
		"entries":     {Live: 6, Stale: 3, Blocked: 3, Unverified: 6},
		"objects":     {Live: 4, Stale: 1, Blocked: 3, Unverified: 4},
		"report-only": {Live: 1, Blocked: 2}, // trusted
	}
	wantTotal := v1alpha1.Counts{Live: 11, Stale: 4, Blocked: 8, Unverified: 10}

	ip := apiserver.LoopbackIP()
	f.configure(fmt.Sprintf(`enforce: []
sweepInterval: 1s
gossip: {bindAddress: %[1]s, keyFile: %[2]q}
http: {debugAddress: '%[1]s:7950', metricsAddress: '%[1]s:7951'}
entries:
- {name: entries, resource: {group: %[3]s, version: v1, resource: widgets}, paths: [{path: status.nodes}, {path: status.conditions, nodeField: node}]}
objects:
- {name: objects, resource: {group: %[4]s, version: v1, resource: widgets}, nodeName: {label: node}}
- {name: report-only, resource: {group: %[5]s, version: v1, resource: widgets}, nodeName: {name: {}}, reportOnly: true, trusted: true}
`, ip, writeFile(t, gossip.GenerateKey()+"\n"), shared.Group, perNode.Group, reported.Group))
	f.createReport()
	agent := startAgent(t, f.command("agent", "--node", live))
	defer agent.wait()
	defer agent.sendSIGTERM()

	// The untrusted targets learn of the deletion from the agent.
	var summary printer.Status
	waitForStatus := func(stale int64) {
		apiserver.Eventually(t, "the agent reports", func() error {
			summary = printer.Status{}
			r := runCLI(t, "status", "-o", "json", "--kubeconfig", f.kubeconfig)
			r.decode(t, &summary)
			if summary.Health != v1alpha1.Healthy || summary.Report.Stale != stale || (stale > 0 && len(summary.Report.DeletedNodes) == 0) {
				return fmt.Errorf("got %s", r.stdout)
			}
			return nil
		})
	}
	waitForStatus(0)
	f.server.DeleteNode(t, deleted)
	waitForStatus(wantTotal.Stale)

	type byTarget = map[string]v1alpha1.Counts
	add := func(to byTarget, target string, counts v1alpha1.Counts) {
		sum := v1alpha1.Result{Counts: to[target]}
		sum.Merge(&v1alpha1.Result{Counts: counts})
		to[target] = sum.Counts
	}
	// The groups of the pattern are the class, the target and the count.
	scrape := func(got byTarget, url, pattern string) {
		response, err := http.Get(url)
		if err != nil {
			t.Fatal(err)
		}
		defer response.Body.Close()
		body, err := io.ReadAll(response.Body)
		if err != nil {
			t.Fatal(err)
		}
		for _, match := range regexp.MustCompile(pattern).FindAllStringSubmatch(string(body), -1) {
			var counts v1alpha1.Counts
			n, _ := strconv.Atoi(match[3])
			counts.Add(v1alpha1.Class(match[1]), n)
			add(got, match[2], counts)
		}
	}

	for _, view := range []struct {
		name  string
		want  byTarget
		count func(got byTarget)
	}{
		{"scan", want, func(got byTarget) {
			var scan printer.Scan
			f.run("-o", "json").expect(t, exitOK).decode(t, &scan)
			framework.Equal(t, scan.Counts, wantTotal)
			for _, target := range scan.Targets {
				add(got, target.Name, target.Counts)
			}
		}},
		{"plan", want, func(got byTarget) {
			for _, target := range f.run("plan", "-o", "json").expect(t, exitOK).decodePlan(t) {
				add(got, target.Target, target.Counts)
			}
		}},
		{"why", want, func(got byTarget) {
			for _, node := range nodes {
				var why printer.Why
				f.run("why", node, "-o", "json").expect(t, exitOK).decode(t, &why)
				for _, target := range why.Targets {
					add(got, target.Name, target.Counts)
				}
			}
		}},
		{"status", want, func(got byTarget) {
			var summary printer.Status
			runCLI(t, "status", "-o", "json", "--kubeconfig", f.kubeconfig).decode(t, &summary)
			for _, target := range summary.Report.Targets {
				add(got, target.Name, target.Counts)
			}
		}},
		{"metrics", want, func(got byTarget) {
			scrape(got, "http://"+ip+":7951/metrics", `(?m)^unstale_entries\{class="(\w+)",target="([\w-]+)"\} (\d+)$`)
		}},
		{"page", byTarget{"": wantTotal}, func(got byTarget) {
			scrape(got, "http://"+ip+":7950/", `<dd data-class="(\w+)"()>(\d+)</dd>`)
			scrape(got, "http://"+ip+":7950/", `data-label="(Live)"()>(\d+)</td>`)
		}},
	} {
		// The agent sweeps its targets one by one.
		apiserver.Eventually(t, view.name+" has the expected counts", func() error {
			got := byTarget{}
			if view.count(got); !maps.Equal(got, view.want) {
				return fmt.Errorf("got %+v, want %+v", got, view.want)
			}
			return nil
		})
	}

	const kept = "Kept: 11 live, 8 blocked, 10 unverified."
	f.run("plan", "--exit-code").expect(t, exitAttention, kept)
	f.run("sweep", "--dry-run").expect(t, exitOK, kept)
	runCLI(t, "status", "--exit-code", "--kubeconfig", f.kubeconfig).expect(t, exitOK, "11 live, 4 stale, 8 blocked, 10 unverified")
}
