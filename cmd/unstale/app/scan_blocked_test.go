package app

import (
	"regexp"
	"strings"
	"testing"

	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// TestPinnedPodOutlivesTheEvidence sweeps everything that shows that a name was a Node, while a pod still waits for that name.
func TestPinnedPodOutlivesTheEvidence(t *testing.T) {
	f := newFixture(t)
	pod := func(name, metadata, spec, status string) {
		f.applyLabeled("v1", "Pod", name, metadata, "spec: {"+spec+", containers: [{name: c, image: none}]}, status: {"+status+"}")
	}
	pin := func(hostname string) string { return "nodeSelector: {kubernetes.io/hostname: " + hostname + "}" }
	scan := func() result { return f.run("-n", f.namespace, "--exit-code") }

	// None of these waits for a name that is no Node.
	pod("no-room", "", pin(f.nodes[0]), "")
	pod("failed", "", pin("lost-1"), "phase: Failed")
	pod("leaving", "finalizers: [example.com/hold]", pin("lost-2"), "")
	f.startDeletion(apiserver.Pods, "leaving")
	pod("either", "", `affinity: {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [
		{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [lost-3, `+f.nodes[0]+`]}]}]}}}`, "")

	pod("monitor", "", pin("gone-a"), "")
	monitor := "Pod " + f.namespace + "/monitor"
	framework.Equal(t, scan().expect(t, exitAttention).tableRows()[0], "gone-a | deleted | 1 entry | "+monitor)

	f.sweep().expect(t, exitOK, "Removed 3 of 3")
	after := scan().expect(t, exitAttention, "unstale why gone-a")
	framework.Equal(t, after.tableRows(), []string{"gone-a | not found | - | " + monitor})
	after.expectAbsent(t, "unstale sweep")

	f.server.Delete(t, apiserver.Pods, f.namespace, "monitor")
	scan().expect(t, exitOK, cleanScopeText)
}

// TestLockIsTheOnlyTrace covers the holders of a lock that nothing shows to have been a Node.
func TestLockIsTheOnlyTrace(t *testing.T) {
	server := emptyServer(t)
	server.CreateNodes(t, "well-1", "well-2")
	kubeconfig := "--kubeconfig=" + server.Proxy(t).Kubeconfig(t)
	run := func(args ...string) result { return runCLI(t, append(args, kubeconfig)...) }
	takeLock := func(holder string) { server.Apply(t, "", kuredYAML("kured", "kube-system", holder)) }

	takeLock("lost-1")
	scan := run("--exit-code").expect(t, exitAttention)
	scan.expectAbsent(t, "unstale sweep", "deleted", "Possibly stale")
	why := run("why", "lost-1").expect(t, exitOK)
	why.expectAbsent(t, "metadata.annotations", "the product")
	text := variableText["=FILE"].ReplaceAllString(scan.stdout+"\n"+why.stdout, "=FILE")
	expectGolden(t, "lock.txt", regexp.MustCompile(`Checked \d+`).ReplaceAllString(text, "Checked N"))

	// With --node, the plan is that of the sweep. Without it, the plan shows what agents would remove.
	for _, args := range [][]string{{"--node=lost-1"}, {"--node=lost-1", "--trusted"}, {"kured", "--node=lost-1"}} {
		for _, command := range [][]string{{"plan"}, {"sweep", "--dry-run"}} {
			out := run(append(command, args...)...).expect(t, exitOK).stdout
			if got, want := strings.Contains(out, "lost-1  Remove"), args[0] == "kured"; got != want {
				t.Errorf("%q with %q prints:\n%s", command, args, out)
			}
		}
	}
	run("plan", "--node=lost-1", "--exit-code").expect(t, exitAttention, "a sweep skips kured for lost-1")
	run("plan", "--trusted").expect(t, exitOK, "lost-1  Remove")

	// One sweep releases all locks of the holder, so one step must name them all.
	server.Apply(t, "", kuredYAML("second", "default", "lost-1"))
	why = run("why", "lost-1").expect(t, exitOK, "release the lock of DaemonSet default/second, the lock of DaemonSet kube-system/kured:")
	framework.Equal(t, strings.Count(why.stdout, "unstale sweep"), 1)
	server.Delete(t, daemonSets, "default", "second")

	// A Node that is certainly down comes first, even if it blocks nothing.
	server.Apply(t, "", `{apiVersion: v1, kind: Node, metadata: {name: offline},
		status: {conditions: [{type: Ready, status: Unknown, lastTransitionTime: "2020-01-01T00:00:00Z"}]}}`)
	run().expect(t, exitOK, "unstale why offline", "unstale why lost-1")
	server.DeleteNode(t, "offline")

	// People pause reboots under any name. The scan must not suggest a command that rejects it.
	takeLock("Freeze")
	run("--exit-code").expect(t, exitAttention, "Freeze  not found", "unstale why Freeze")
	run("why", "Freeze").expect(t, exitOK, "No node reboots", "taken the lock by hand").expectAbsent(t, "unstale sweep")
	for _, holder := range []string{"ops/1234", "--server=other"} {
		takeLock(holder)
		run("--exit-code").expect(t, exitAttention, holder).expectAbsent(t, "why "+holder)
		run("-o", "wide").expect(t, exitOK, "taken the lock by hand")
	}

	// The preset skips a lock that expires, and a list of several locks. Only why finds them.
	for _, change := range []*strings.Replacer{
		strings.NewReplacer(`"TTL":0`, `"TTL":1800000000000`),
		strings.NewReplacer(`'{`, `'{"maxOwners":2,"locks":[{`, `}'`, `},{"nodeID":"other","TTL":0}]}'`),
	} {
		server.Apply(t, "", change.Replace(kuredYAML("kured", "kube-system", "lost-1")))
		run("--exit-code").expect(t, exitOK, cleanText)
		run("why", "lost-1").expect(t, exitOK, "DaemonSet kube-system/kured", "edit it by hand").
			expectAbsent(t, "No node reboots", "unstale sweep", "unstale.dev/keep")
		run("why", "lost-10").expect(t, exitOK).expectAbsent(t, "kured")
	}

	for _, holder := range []string{"manual", "well-1", ""} {
		takeLock(holder)
		run("--exit-code").expect(t, exitOK, cleanText)
	}
	server.Apply(t, "", strings.Replace(kuredYAML("kured", "kube-system", "freeze"), "weave.works/", "unstale.dev/keep: 'true', weave.works/", 1))
	run("--exit-code").expect(t, exitOK, cleanText)
}
