//go:build linux && advice

package advice

import (
	"bytes"
	"encoding/json"
	"flag"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	storagev1 "k8s.io/api/storage/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/util/sets"

	"github.com/unstale/unstale/cmd/unstale/app"
	"github.com/unstale/unstale/diagnosis/stuck"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

// runCLIEnv makes the test binary act as the unstale command, with extended deadlines.
const runCLIEnv = "UNSTALE_TEST_RUN_CLI"

// maxRounds limits the steps that the operator takes for one Node. Waiting is no round, because the number of waits depends
// on the speed of the machine.
const maxRounds = 10

var all = flag.Bool("all", false, "test every combination of the factors, instead of every pair")

func TestMain(m *testing.M) {
	if os.Getenv(runCLIEnv) != "" {
		framework.ExtendDeadlines()
		os.Exit(app.Main(app.BuildInfo{Version: "test"}))
	}
	os.Exit(apiserver.Run(m))
}

func TestFollowingWhyEnds(t *testing.T) {
	c := startCluster(t)
	var wg sync.WaitGroup // unlike t.Parallel, not limited by the number of cores
	for _, s := range scenarios(*all) {
		s.cluster = c
		wg.Go(func() {
			t.Run(s.name(), func(t *testing.T) {
				s.setUp(t)
				s.follow(t)
			})
		})
	}
	for _, kind := range []string{"StatefulSet", "Deployment"} {
		wg.Go(func() { t.Run(kind+"-selector", func(t *testing.T) { followSelectorStep(t, c, kind) }) })
	}
	wg.Wait()
}

// follow acts as an operator who knows that the machine is gone, until why has no step and nothing is left of the node.
func (s *scenario) follow(t *testing.T) {
	start, printed := time.Now(), sets.New[string]()
	var previous string
	var waited time.Duration // since the last round, and without the time that commands take
	for rounds := 0; rounds <= maxRounds; {
		before := s.objects()
		step := s.why(t, false)
		if text := step.Instruction + " " + step.Command; text != previous {
			t.Logf("%3.0fs %s: %s", time.Since(start).Seconds(), step.Action, text)
			previous = text
		}

		switch {
		case step.Action == "" && len(s.leftovers(before)) == 0 && !s.hasNodeName:
			return
		case step.Command != "":
			if s.runCommand(t, step, before, printed) {
				rounds, waited = rounds+1, 0
			}
		case step.Action == stuck.RemoveNodeName && s.hasNodeName:
			s.changeTemplate(t, step)
			rounds, waited = rounds+1, 0
		// why does not read templates, so it repeats RemoveNodeName until the old pods are gone. The CSI driver always works.
		case slices.Contains([]stuck.Action{"", stuck.Wait, stuck.RemoveNodeName, stuck.CheckDriver}, step.Action):
			if waited > patience {
				t.Fatalf("waiting has led to no other step within %s; left: %v", patience, s.leftovers(before))
			}
			since := time.Now()
			time.Sleep(4*pollInterval + waited/4) // one change leads to others, and each run of why costs CPU time
			waitFor(t, fmt.Sprint("a change of ", s.leftovers(before)), func() bool {
				return !maps.EqualFunc(before, s.objects(), func(a, b metav1.Object) bool { return a.GetResourceVersion() == b.GetResourceVersion() })
			})
			waited += time.Since(since)
		default:
			t.Fatal("the step has no command, and says nothing that changes the cluster")
		}
	}
	t.Fatalf("the steps have not ended after %d rounds; left: %v", maxRounds, s.leftovers(s.objects()))
}

var forbidden = regexp.MustCompile(`--force|--grace-period|kubernetes.io/pvc?-protection`)

// runCommand checks the command of a step, and runs it. before holds the objects from before why ran, and printed the earlier
// commands, each with the UID of a target. It returns false if it does nothing, because why may have seen other objects.
func (s *scenario) runCommand(t *testing.T, step stuck.Step, before map[ref]metav1.Object, printed sets.Set[string]) bool {
	if forbidden.MatchString(step.Command) {
		t.Fatal("the command overrides a protection of Kubernetes")
	}
	verb, targets := parseCommand(t, step.Command)
	isReplaced := func(target ref) bool {
		now := s.get(t, target)
		return now == nil || before[target] == nil || before[target].GetUID() != now.GetUID()
	}
	if slices.ContainsFunc(targets, isReplaced) {
		return false
	}
	for _, target := range targets {
		key := step.Command + " " + string(before[target].GetUID())
		if pod, ok := before[target].(*corev1.Pod); ok && pod.Spec.NodeName == "" {
			return false // the cache has yet to show where it was scheduled
		}
		switch {
		case !s.isOnDeadNode(before[target]):
			t.Fatalf("the command targets %s, which does not depend on the dead Node", target)
		case printed.Has(key):
			t.Fatalf("the command is printed a second time for the same %s", target)
		case verb == "delete" && before[target].GetDeletionTimestamp() != nil:
			t.Fatalf("the command deletes %s, which is already terminating", target)
		}
		printed.Insert(key)
	}
	if volume := s.get(t, ref{volumes, "", s.namespace}); volume != nil && (step.Action == stuck.DeleteClaim || step.Action == stuck.DeleteVolume) {
		if policy, _, _ := unstructured.NestedString(volume.(*unstructured.Unstructured).Object, "spec", "persistentVolumeReclaimPolicy"); policy != "Retain" {
			t.Fatalf("the command would make a driver erase a volume with the policy %s", policy)
		}
	}
	// In these scenarios, every command assumes that the machine is off.
	if other := s.why(t, true); other.Command != "" {
		t.Errorf("while the node's agent runs, why prints: %s", other.Command)
	}

	if step.Action == stuck.NarrowToleration || step.Action == stuck.RemoveNodeName {
		s.changeTemplate(t, step)
	}
	if _, err := s.run(exec.Command("sh", "-c", step.Command), nil); err != nil && !slices.ContainsFunc(targets, isReplaced) {
		t.Fatal(err)
	}
	return true
}

// changeTemplate does what a step says about the pod template, and no more.
func (s *scenario) changeTemplate(t *testing.T, step stuck.Step) {
	hadNodeName, wasTolerant := s.hasNodeName, s.isTolerant
	s.hasNodeName = hadNodeName && step.Action != stuck.RemoveNodeName
	s.isTolerant = wasTolerant && !strings.Contains(step.Instruction, "no longer tolerates")
	if s.hasNodeName == hadNodeName && s.isTolerant == wasTolerant {
		return
	}

	background := metav1.DeleteOptions{PropagationPolicy: new(metav1.DeletePropagationBackground)} // as kubectl deletes
	if strings.Contains(step.Expect, "delete the Job") {
		must(t, s.Dynamic().Resource(jobs).Namespace(s.namespace).Delete(t.Context(), "app", background))
	}
	client := s.Dynamic().Resource(replicaSets).Namespace(s.namespace)
	old, err := client.List(t.Context(), metav1.ListOptions{})
	must(t, err)
	workload := s.Apply(t, s.namespace, s.workloadManifest())[0]
	if s.workload == "Job" {
		return
	}
	s.waitForController(t, workload)
	if strings.Contains(step.Expect, "delete that ReplicaSet") {
		for _, set := range old.Items {
			must(t, client.Delete(t.Context(), set.GetName(), background))
		}
	}
}

func (s *scenario) waitForController(t *testing.T, workload *unstructured.Unstructured) {
	resource, _ := meta.UnsafeGuessKindToResource(workload.GroupVersionKind())
	waitFor(t, "the controller to see the new template", func() bool {
		seen, _, _ := unstructured.NestedInt64(s.Get(t, resource, s.namespace, "app").Object, "status", "observedGeneration")
		return seen >= workload.GetGeneration()
	})
}

// get reads an object from the API server. It returns nil if there is none.
func (s *scenario) get(t *testing.T, r ref) metav1.Object {
	object, err := s.Dynamic().Resource(r.resource).Namespace(r.namespace).Get(t.Context(), r.name, metav1.GetOptions{})
	if apierrors.IsNotFound(err) {
		return nil
	}
	must(t, err)
	return object
}

// why returns the next step, which is zero if there is none. The SweepReport lists the node's agent as running or missing.
// The time that why gives the controller of a Node's finalizer has always passed.
func (s *scenario) why(t *testing.T, agentRuns bool) stuck.Step {
	cmd := exec.Command(os.Args[0], "why", s.node, "--output=json", "--server="+s.laterURL)
	cmd.Env = append(os.Environ(), runCLIEnv+"=1")
	out, err := s.run(cmd, func() { s.reportAgent(t, s.node, agentRuns) })
	must(t, err)
	var result struct {
		Nodes []struct{ NextStep stuck.Step }
	}
	must(t, json.Unmarshal(out, &result))
	return result.Nodes[0].NextStep
}

func (c *cluster) run(cmd *exec.Cmd, prepare func()) ([]byte, error) {
	c.programs <- struct{}{}
	defer func() { <-c.programs }()
	if prepare != nil {
		prepare()
	}
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("%s: %w: %s", cmd, err, &stderr)
	}
	return out, nil
}

type ref struct {
	resource        schema.GroupVersionResource
	namespace, name string
}

func (r ref) String() string { return r.resource.Resource + "/" + r.name }

var kubectlCommand = regexp.MustCompile(`^kubectl (\w+) (\w+)((?: \w[\w.-]*)+)(?: --namespace=(\S+))? `)

func parseCommand(t *testing.T, command string) (verb string, targets []ref) {
	resources := map[string]schema.GroupVersionResource{"node": nodes, "pod": pods, "pvc": claims, "pv": volumes, "volumeattachment": attachments}
	match := kubectlCommand.FindStringSubmatch(command)
	if match == nil || resources[match[2]].Empty() {
		t.Fatalf("cannot tell the targets of %s", command)
	}
	for name := range strings.FieldsSeq(match[3]) {
		targets = append(targets, ref{resources[match[2]], match[4], name})
	}
	return match[1], targets
}

// objects returns the scenario's part of the caches.
func (s *scenario) objects() map[ref]metav1.Object {
	found := map[ref]metav1.Object{}
	add := func(resource schema.GroupVersionResource, object metav1.Object, namespace string) {
		if namespace == s.namespace {
			found[ref{resource, object.GetNamespace(), object.GetName()}] = object
		}
	}
	for _, n := range s.nodes() {
		add(nodes, n, n.Labels["pool"])
	}
	for _, p := range s.pods() {
		add(pods, p, p.Namespace)
	}
	for _, c := range s.claims() {
		add(claims, c, c.Namespace)
	}
	for _, v := range s.volumes() {
		add(volumes, v, v.Name)
	}
	for _, a := range s.attachments() {
		add(attachments, a, *a.Spec.Source.PersistentVolumeName)
	}
	return found
}

// isOnDeadNode reports whether one of the scenario's objects is its dead Node, or of no use without that Node.
func (s *scenario) isOnDeadNode(object metav1.Object) bool {
	switch object := object.(type) {
	case *corev1.Pod:
		return object.Spec.NodeName == s.node
	case *corev1.PersistentVolumeClaim:
		return object.Spec.VolumeName != "" && s.volume != "attached"
	case *corev1.PersistentVolume:
		return s.volume != "attached"
	case *storagev1.VolumeAttachment:
		return object.Spec.NodeName == s.node
	}
	return object.GetName() == s.node
}

func (s *scenario) leftovers(objects map[ref]metav1.Object) (left []ref) {
	for key, object := range objects {
		if s.isOnDeadNode(object) {
			left = append(left, key)
		}
	}
	return left
}
