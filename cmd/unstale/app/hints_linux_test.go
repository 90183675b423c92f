package app

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
	"github.com/unstale/unstale/test/integration/presets"
)

// TestInitOffersOneSweepForAllNames runs the command in the header of a generated file, in which most names are stale.
func TestInitOffersOneSweepForAllNames(t *testing.T) {
	f := newFixture(t)
	live, deleted := f.createPool(2, 8)
	crd := f.installOwnWidgets()
	for _, name := range slices.Concat(live, deleted) {
		f.applyWidget(crd, name, "")
	}
	generate := func(args ...string) result {
		return runCLI(t, append(args, "init", crd.Name(), "--kubeconfig", f.kubeconfig)...).expect(t, exitOK, deleted[0])
	}
	generate("--namespace="+f.namespace).expectAbsent(t, "--trusted")
	generate("--selector=!a").expectAbsent(t, "--trusted")
	f.run("why", deleted[0], "-n", f.namespace).expect(t, exitOK, "unstale init", "7 in "+crd.Name(), "all at once").expectAbsent(t, "--trusted")

	config := generate().stdout
	command := regexp.MustCompile(`(?m)^#   unstale (.* --trusted)$`).FindStringSubmatch(config)
	if command == nil {
		t.Fatalf("no command for all names:\n%s", config)
	}
	args := strings.Fields(command[1])
	args[slices.Index(args, "FILE")] = writeFile(t, config+"gracePeriod: 1s\n")
	startInTerminal(t, newCommand(t, append(args, "--kubeconfig", f.kubeconfig)...)).waitFor(prompt).send("y\n").wait().expect(t, exitOK)
	framework.Equal(t, f.widgetNames(crd), strings.Join(live, " "))

	f.applyWidget(crd, deleted[0], "")
	f.run("why", deleted[0], "-n", f.namespace).expect(t, exitOK, "unstale init").expectAbsent(t, "all at once")
}

// TestFollowingTheHints starts from the bare scan, and pastes only the printed commands into a shell. No file shortens the
// default grace period, so the sweeps wait for it side by side.
func TestFollowingTheHints(t *testing.T) {
	server := apiserver.Start(t)
	server.CreateNodes(t, presets.LiveNodes...)
	policies := apiserver.CRD{Group: "k8s.ovn.org", Plural: "egressqoses", Kind: "EgressQoS"}
	pools, backups := apiserver.CRD{Group: "pools.example.com"}, apiserver.CRD{Group: "backups.example.com"}
	for _, crd := range []string{apiserver.TopologyAwarePolicyCRD, policies.YAML(), pools.YAML(), backups.YAML()} {
		server.Install(t, crd)
	}
	presets.Apply(t, server, "bpfman") // report-only, with the state of worker-10
	server.Apply(t, "default", `
{apiVersion: config.nri/v1alpha1, kind: TopologyAwarePolicy, metadata: {name: trusted}, spec: {},
 status: {nodes: {worker-1: {status: Success, generation: 1}, worker-10: {status: Success, generation: 1}}}}
---
{apiVersion: k8s.ovn.org/v1, kind: EgressQoS, metadata: {name: untrusted},
 status: {conditions: [{type: Ready-In-Zone-worker-1}, {type: Ready-In-Zone-worker-10}, {type: Ready-In-Zone-east}]}}
---
{apiVersion: pools.example.com/v1, kind: Widget, metadata: {name: here}, status: {nodes: [worker-1, worker-2, lost-7, lost-8]}}
---
{apiVersion: pools.example.com/v1, kind: Widget, metadata: {name: other-cluster}, status: {nodes: [shop-1, shop-2]}}
---
{apiVersion: backups.example.com/v1, kind: Widget, metadata: {name: done}, status: {phase: Completed, nodes: [worker-1, worker-2, lost-7]}}
---`+kuredYAML("kured", "default", "worker-10"))

	shell := newCommand(t)
	if err := os.Symlink(shell.Path, filepath.Join(shell.Dir, "unstale")); err != nil {
		t.Fatal(err)
	}
	paste := func(line string) *exec.Cmd {
		cmd := exec.CommandContext(t.Context(), "sh", "-c", line)
		cmd.Dir = shell.Dir
		cmd.Env = append(shell.Environ(), "KUBECONFIG="+server.Kubeconfig, "PATH="+shell.Dir+":"+os.Getenv("PATH"))
		return cmd
	}

	var sweeps []*terminal
	var transcript strings.Builder
	pasted := map[string]bool{}
	var follow func(line string)
	follow = func(line string) {
		if pasted[line] {
			return
		}
		pasted[line] = true
		if strings.HasPrefix(line, "unstale sweep") {
			sweeps = append(sweeps, startInTerminal(t, paste(line)).waitFor(prompt))
			return
		}
		r := runCommand(t, paste(line)).expect(t, exitOK)
		fmt.Fprintf(&transcript, "$ %s\n%s\n", line, r.stdout)
		for _, match := range regexp.MustCompile(`(?m)  (unstale .*)$`).FindAllStringSubmatch(r.stdout, -1) {
			follow(match[1])
		}
	}
	follow("unstale")
	text := regexp.MustCompile(`Checked \d+`).ReplaceAllString(transcript.String(), "Checked N")
	expectGolden(t, "hints.txt", strings.ReplaceAll(text, server.Kubeconfig, "FILE"))
	for _, sweep := range sweeps {
		sweep.send("y\n").waitFor("Waiting for the grace period")
		started := time.Now().Unix()
		apiserver.Eventually(t, "another name for the next undo file", func() error {
			if time.Now().Unix() == started {
				return errors.New("the second has not changed")
			}
			return nil
		})
	}
	results := make(chan result, len(sweeps))
	for _, sweep := range sweeps {
		go func() { results <- sweep.wait() }()
	}
	t.Parallel() // only now, so that the grace period passes while the sequential tests run
	for range sweeps {
		(<-results).expect(t, exitOK)
	}

	statusOf := func(resource schema.GroupVersionResource, name string) string {
		return fmt.Sprint(server.Get(t, resource, "default", name).Object["status"])
	}
	framework.Equal(t, statusKeys(server.Get(t, apiserver.TopologyAwarePolicies, "default", "trusted")), []string{"worker-1"})
	framework.Equal(t, statusOf(policies.GVR(), "untrusted"), "map[conditions:[map[type:Ready-In-Zone-worker-1] map[type:Ready-In-Zone-east]]]")
	framework.Equal(t, statusOf(pools.GVR(), "here"), "map[nodes:[worker-1 worker-2 lost-8]]")
	framework.Equal(t, statusOf(pools.GVR(), "other-cluster"), "map[nodes:[shop-1 shop-2]]")
	framework.Equal(t, statusOf(backups.GVR(), "done"), "map[nodes:[worker-1 worker-2 lost-7] phase:Completed]")
	framework.Equal(t, server.Get(t, daemonSets, "default", "kured").GetAnnotations()["weave.works/kured-node-lock"], "")

	// What is left of the deleted node has a manual step.
	runCommand(t, paste("unstale why worker-10")).expect(t, exitOK, "Next step (preset bpfman): If the machine is gone").expectAbsent(t, "unstale sweep")
}

// TestLockBesideRecoveryIsReleasedByHand follows the way out for a lock that cannot be enforced. Every command on that way must ask
// about a bad update.
func TestLockBesideRecoveryIsReleasedByHand(t *testing.T) {
	f := newFixtureOn(t, emptyServer(t))
	crd := f.installOwnWidgets()
	f.applyWidget(crd, "slots", "status: {nodes: {holder-1: 1}}")
	targets := "\nnodeRecovery: {confirm: Label, prune: {after: 10m}}\nentries:\n" +
		f.widgetTarget(crd, "slots", "paths: [{path: status.nodes}], lock: true") + f.policyTarget("trusted: true")
	const badUpdate = "no bad update awaits the next node"

	f.configure("enforce: [nodeRecovery, slots]" + targets)
	f.sweep().expect(t, exitUsage, `remove "slots" from enforce`)

	// The plan suggests enforcing the lock only if the file would stay valid.
	f.configure("enforce: []" + targets)
	f.run("plan", "slots", "nri").expect(t, exitOK, badUpdate, "remove nothing from slots, nri;")
	f.configure("enforce: [nodeRecovery]" + targets)
	f.run("plan", "slots", "nri").expect(t, exitOK, badUpdate, "remove nothing from nri;", "without --yes")
	f.sweep("slots").expect(t, exitOK, "without --yes").expectAbsent(t, "to enforce")
	f.expectNoWrites()

	sweep := f.run("why", "holder-1").expect(t, exitOK, badUpdate).suggestions(t)[0]
	startInTerminal(t, newCommand(t, sweep...)).waitFor(prompt).send("y\n").wait().
		expect(t, exitOK, badUpdate).expectAbsent(t, "without --yes")
	framework.Equal(t, len(statusKeys(f.getWidget(crd, "slots"))), 0)
}
