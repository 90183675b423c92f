package advice

import (
	"cmp"
	"fmt"
	"net/http"
	"path"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/yaml"

	"github.com/unstale/unstale/diagnosis/scan"
	"github.com/unstale/unstale/diagnosis/stuck"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/test/framework/apiserver"
)

var (
	endsMachine = regexp.MustCompile(`end (its|the) machine|delete the [A-Za-z ]+ Machine|terminates the instance|drain the Node`)
	stopsNode   = regexp.MustCompile(endsMachine.String() + `|(?i:drain|evict|reboot the|power(ed)? (it |the machine )?off|once it is off|remove (its|the) etcd member|delete (the|this) Node)`)
)

// nodeState describes the control plane Node w.
type nodeState struct {
	ready, taint string
	terminating  bool
}

const (
	byHand     = "{key: node.kubernetes.io/out-of-service, value: nodeshutdown, effect: NoExecute}"
	byRecovery = "{key: node.kubernetes.io/out-of-service, value: unstale, effect: NoExecute}"
	byCloud    = "{key: node.cloudprovider.kubernetes.io/shutdown, effect: NoSchedule}"
)

// controlPlane describes the servers, of which w is one.
type controlPlane struct {
	labeled           bool
	size, othersReady int
	// stopped is the number of Ready others whose API server has stopped, and has left the EndpointSlice. Without a label, nothing
	// would show that such a Node is a server.
	stopped int
	// renamed names a server whose machine has a second Node. That of w is the new, Ready one, and that of another server is the old one.
	renamed string
	// slice is "usable" if the EndpointSlice exists although the labels would do, and "foreign" if it has the address of no Node.
	slice string
}

func controlPlanes() (all []controlPlane) {
	for _, labeled := range []bool{true, false} {
		for _, size := range []int{1, 2, 3, 5} {
			for othersReady := range size {
				all = append(all, controlPlane{labeled: labeled, size: size, othersReady: othersReady})
			}
		}
	}
	for _, renamed := range []string{"w", "other-1"} {
		for _, p := range []controlPlane{{size: 2, othersReady: 1}, {size: 3, othersReady: 1}, {size: 3, othersReady: 2}} {
			p.renamed = renamed
			all = append(all, p)
			for _, slice := range []string{"", "usable", "foreign"} {
				p.labeled, p.slice = true, slice
				all = append(all, p)
			}
		}
	}
	return append(all,
		controlPlane{labeled: true, size: 3, othersReady: 2, stopped: 1},
		controlPlane{labeled: true, size: 5, othersReady: 3, stopped: 1},
		controlPlane{labeled: true, size: 5, othersReady: 4, stopped: 1}, // the other three are still a majority
		controlPlane{labeled: true, size: 5, othersReady: 4, stopped: 2},
	)
}

// serve returns a client of a cluster in which w has the given state, a pod and the local volume "data". The cluster is in
// memory, because there are hundreds of combinations. TestNextStep has control planes on a real API server.
func (p controlPlane) serve(t *testing.T, w nodeState, now time.Time) *kube.Client {
	anHourAgo := now.Add(-time.Hour).UTC().Format(time.RFC3339)
	ready := func(status string) string {
		return fmt.Sprintf("conditions: [{type: Ready, status: %q, lastTransitionTime: %q}]", status, anHourAgo)
	}
	role := ""
	if p.labeled {
		role = `node-role.kubernetes.io/control-plane: "",`
	}

	nodes := []string{"{metadata: {name: worker}, status: {" + ready("True") + "}}"}
	var endpoints []string
	for i := range p.size {
		name, state := "w", w
		if i > 0 {
			name, state = fmt.Sprint("other-", i), nodeState{ready: "True"}
		}
		if i > p.othersReady {
			state.ready = []string{"False", "Unknown"}[i%2]
		}
		metadata := fmt.Sprintf("name: %s, labels: {%s kubernetes.io/hostname: %[1]s}, finalizers: [%[3]s]", name, role, stuck.KarpenterFinalizer)
		if state.terminating {
			metadata += fmt.Sprintf(", deletionTimestamp: %q", anHourAgo)
		}
		address := fmt.Sprint("10.0.0.", i+1)
		machine := fmt.Sprintf("addresses: [{type: InternalIP, address: %s}], nodeInfo: {systemUUID: uuid-%d}", address, i)
		nodes = append(nodes, fmt.Sprintf("{metadata: {%s}, spec: {unschedulable: %t, taints: [%s]}, status: {%s, %s}}",
			metadata, state.terminating, state.taint, machine, ready(state.ready)))
		if name == p.renamed {
			status := "Unknown"
			if name == "w" {
				status = "True"
			}
			nodes = append(nodes, fmt.Sprintf("{metadata: {name: second, labels: {%s}}, status: {%s, %s}}", role, machine, ready(status)))
		}
		if i == 0 || i > p.stopped {
			endpoints = append(endpoints, "{addresses: ["+address+"]}")
		}
	}

	list := func(items ...string) string { return "{kind: List, items: [" + strings.Join(items, ", ") + "]}" }
	responses := map[string]string{ // by the last segment of the path
		"nodes":                  list(nodes...),
		"pods":                   list("{metadata: {namespace: shop, name: db-0}, spec: {nodeName: w}, status: {" + running + "}}"),
		"volumeattachments":      list(),
		"persistentvolumeclaims": list("{metadata: {namespace: shop, name: data}, spec: {volumeName: data}}"),
		"persistentvolumes": list(`{metadata: {name: data}, status: {phase: Bound}, spec: {local: {path: /d}, claimRef: {namespace: shop, name: data},
			nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [w]}]}]}}}}`),
	}
	if p.slice == "foreign" {
		endpoints = []string{"{addresses: [192.0.2.1]}"}
	}
	if !p.labeled || p.stopped > 0 || p.slice != "" {
		responses[stuck.APIServerSlice.Name] = "{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {name: kubernetes}, endpoints: [" +
			strings.Join(endpoints, ", ") + "]}"
	}

	client, err := kube.NewClient(apiserver.HandlerConfig(func(w http.ResponseWriter, r *http.Request) {
		response, found := responses[path.Base(r.URL.Path)]
		if !found {
			apiserver.StatusFault(http.StatusNotFound, metav1.StatusReasonNotFound, "not found").Respond(w)
			return
		}
		body, err := yaml.YAMLToJSON([]byte(response))
		if err != nil {
			t.Error(err)
		}
		w.Write(body)
	}), "test")
	if err != nil {
		t.Fatal(err)
	}
	return client
}

// TestEveryRuleSparesTheControlPlane runs each rule on its own, so that no other hides it, for each state of a Node and each size
// of the control plane.
func TestEveryRuleSparesTheControlPlane(t *testing.T) {
	var states []nodeState
	for _, ready := range []string{"True", "False", "Unknown"} {
		for _, taint := range []string{"", byHand, byRecovery, byCloud} {
			states = append(states, nodeState{ready, taint, false}, nodeState{ready, taint, true})
		}
	}
	for _, plane := range controlPlanes() {
		t.Run(fmt.Sprintf("%+v", plane), func(t *testing.T) {
			for _, s := range states {
				t.Run(fmt.Sprint(s), func(t *testing.T) {
					now := time.Now()
					result := stuck.Find(t.Context(), plane.serve(t, s, now), "", "", now)
					if !result.Complete {
						t.Fatalf("Find could not read the cluster: %+v", result.Lists)
					}
					n := result.Others["w"]
					if i := slices.IndexFunc(result.Nodes, func(n stuck.Node) bool { return n.Name == "w" }); i >= 0 {
						n = &result.Nodes[i]
					}
					isNeeded := (s.ready != "True" || s.terminating) && 2*(plane.othersReady-plane.stopped) <= plane.size
					isOff := s.ready == "Unknown" && plane.renamed != "w" && (s.taint == byHand || s.taint == byCloud)
					mustAskEtcd := s.terminating || (s.ready != "True" && !isOff)
					checkEveryRule(t, *n, isNeeded && !isOff, mustAskEtcd)
					if n.State == stuck.Unknown {
						renamed := *n
						renamed.RenamedTo, n.AgentRuns = "new", true
						checkEveryRule(t, renamed, isNeeded, true)
						checkEveryRule(t, *n, isNeeded, true)
					}
				})
			}
		})
	}
}

// checkedStep has all that the assertions of checkEveryRule depend on.
type checkedStep struct {
	text                                           string
	hasArgs, onlyUntaints, mustStayOn, mustAskEtcd bool
}

var checkedSteps sync.Map

// checkEveryRule gives a rule that does not apply the worst step instead, so that the result holds whatever its conditions are.
func checkEveryRule(t *testing.T, n stuck.Node, mustStayOn, mustAskEtcd bool) {
	f := newFacts(&scan.Node{Node: n}, Cluster{Complete: true})
	worst := &stuck.Step{Action: stuck.DeleteMachine, Instruction: "Power it off."}
	for i, r := range rules {
		step := firstStep([]rule{{func(f *facts) *stuck.Step { return cmp.Or(r.step(f), worst) }, r.requirement}}, f)
		text := step.Instruction + " " + step.Expect
		onlyUntaints := step.Action == stuck.Untaint
		// Thousands of states share a few steps, and the regular expressions are slow.
		key := checkedStep{text: text, hasArgs: len(step.Args) > 0, onlyUntaints: onlyUntaints, mustStayOn: mustStayOn, mustAskEtcd: mustAskEtcd}
		if _, isChecked := checkedSteps.LoadOrStore(key, true); isChecked {
			continue
		}
		if mustStayOn && (stopsNode.MatchString(text) || (len(step.Args) > 0 && !onlyUntaints)) {
			t.Errorf("rule %d can stop a machine that the control plane needs: %s %q", i, text, step.Args)
		}
		if !mustStayOn && strings.Contains(text, "Leave the machine on") {
			t.Errorf("rule %d keeps a machine that the control plane can do without: %s", i, text)
		}
		const askEtcd = "etcd itself must show"
		if beforeEtcd, _, _ := strings.Cut(text, askEtcd); mustAskEtcd && stopsNode.MatchString(beforeEtcd) {
			t.Errorf("rule %d can stop a server before the operator has asked etcd: %s", i, text)
		}
		if count := strings.Count(text, askEtcd); count > 1 || (count > 0 && !mustAskEtcd) {
			t.Errorf("rule %d sends the operator to etcd more often than necessary: %s", i, text)
		}
		if end := endsMachine.FindStringIndex(text); end != nil && !strings.Contains(text[:end[0]], "/data") {
			t.Errorf("rule %d ends the machine before it has named its data: %s", i, text)
		}
	}
}
