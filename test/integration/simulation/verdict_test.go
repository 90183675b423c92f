package simulation

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/test/framework"
)

const recoveryConfig = "nodeRecovery: {confirm: Label, taint: {after: 10m}}"

// kernelConfig configures one kernel table, which no machine has. Checking that needs no privileges, and is a success,
// because the table only reports.
func kernelConfig(stateDir string, fields ...string) string {
	const table = "{name: pods, writer: PerSandbox, scope: Node, pinPath: /nonexistent/pods, expect: {type: Hash, keySize: 4}, ipFields: [{offset: 0, size: 4}]}"
	return fmt.Sprintf("kernel: {stateDir: %q, conntrack: {enabled: false}, bpfMaps: [%s], %s}\n", stateDir, table, strings.Join(fields, ", "))
}

// startScrubbing starts n agents with a kernel table on Ready Nodes, and waits until they are healthy.
func (f *fixture) startScrubbing(n int) []string {
	f.extraConfig += kernelConfig("$STATE")
	f.setReady(corev1.ConditionTrue, rankedNodes(n)...)
	f.start(time.Hour, rankedNodes(n)...)
	f.eventually(time.Minute, f.isReady)
	f.advance(time.Minute)
	return rankedNodes(n)
}

// startPruner starts one agent that performs node recovery, and waits until it is healthy.
func (f *fixture) startPruner() {
	f.extraConfig, f.setOptions = recoveryConfig, setPrunerRole
	f.setReady(corev1.ConditionTrue, "pruner")
	f.start(time.Hour, "pruner")
	f.eventually(time.Minute, f.isReady)
}

// installBroken starts three agents with a mistake in their configuration. They must not be healthy at any time.
func (f *fixture) installBroken(config string) {
	f.extraConfig = config
	f.always(f.isNotHealthy)
	f.start(0, rankedNodes(3)...)
}

// crash kills agents for good. Their Nodes stay Ready, and their pods do not.
func (f *fixture) crash(nodes ...string) {
	f.kill(nodes...)
	for _, node := range nodes {
		f.endpoints[node].Conditions.Serving = new(false)
	}
}

// powerOff kills agents with their machines, which Kubernetes needs 50 seconds to notice.
func (f *fixture) powerOff(nodes ...string) {
	f.kill(nodes...)
	f.advance(50 * time.Second)
	f.setReady(corev1.ConditionUnknown, nodes...)
	for _, node := range nodes {
		f.endpoints[node].Conditions.Serving = new(false)
	}
}

func (f *fixture) reconfigureAll(config string) {
	for node := range f.agents {
		f.writeConfig(node, config)
	}
}

// TestVerdict lets a fault or an ordinary event happen, and verifies that the exit code of the status command, the Ready
// condition, the status page of each agent and the metric all show the same verdict.
func TestVerdict(t *testing.T) {
	skipUnderRace(t)
	const ghost = "objects: [{name: ghosts, resource: {group: example.com, version: v1, resource: ghosts}, nodeName: {name: {}}}]\n"
	const onlyLock = "namespace: default, names: [lock]" // limits the target to a widget that does not exist at first
	for name, test := range map[string]struct {
		run    func(f *fixture)
		want   v1alpha1.State
		within time.Duration // after run; defaults to two minutes
		output string        // what the status command must say
		page   string        // what the status page of every agent must say
		// The remaining fields are for the limits that docs/concepts/health.md lists.
		staysReady bool   // no agent can write the Ready condition
		metric     string // the sample, if that is not the verdict
	}{
		"the runtime's socket is wrong": {
			run:  func(f *fixture) { f.installBroken(kernelConfig("$STATE", "runtimeEndpoint: /nonexistent/cri.sock")) },
			want: v1alpha1.Unavailable, output: "kernel scrubbing fails on: node-0, node-1, node-2",
		},
		"stateDir cannot be read": {
			run:  func(f *fixture) { f.installBroken(kernelConfig(filepath.Join(os.DevNull, "state"))) },
			want: v1alpha1.Unavailable, output: "search the log of the agent on node-0",
		},
		"stateDir cannot be written": {
			run: func(f *fixture) {
				link := filepath.Join(f.dir, "link")
				framework.Equal(f, os.Symlink("/nonexistent/state", link), nil)
				f.installBroken(kernelConfig(link))
			},
			want: v1alpha1.Unavailable, output: "kernel scrubbing fails on",
		},
		"agents may not list pods": {
			run: func(f *fixture) {
				f.extraConfig = kernelConfig("$STATE")
				f.injectOn("list pods", fault{err: errForbidden})
				f.start(0, rankedNodes(3)...)
			},
			want: v1alpha1.Unavailable, output: "kernel scrubbing fails on",
		},
		"the first check of kernel tables hangs": {
			run: func(f *fixture) {
				f.extraConfig = kernelConfig("$STATE")
				f.injectOn("list pods", fault{delay: 150 * time.Second})
				f.start(0, rankedNodes(3)...)
				f.consistently(time.Minute, f.isNotHealthy)
			},
			want: v1alpha1.Unavailable, output: "kernel scrubbing fails on",
		},
		"scrubbing fails on one node of eleven": {
			run: func(f *fixture) {
				f.startScrubbing(11)
				f.writeConfig("node-7", kernelConfig("$STATE", "runtimeEndpoint: /nonexistent/cri.sock"))
				f.eventually(time.Minute, f.hasState(v1alpha1.Partial))

				f.always(f.isNotHealthy)
				inject := f.inject
				f.inject = func(req request) fault {
					if req.action == "list pods" {
						return fault{delay: 20 * time.Second} // the new configuration has no result for a while
					}
					return inject(req)
				}
				f.writeConfig("node-7", kernelConfig("$STATE", "runtimeEndpoint: /nonexistent/other.sock"))
			},
			want: v1alpha1.Partial, output: "kernel scrubbing fails on: node-7",
		},
		"two agents of three crash": {
			run:  func(f *fixture) { f.startScrubbing(3); f.crash("node-1", "node-2") },
			want: v1alpha1.NotSwept, within: 4 * time.Minute, output: "Ready Nodes: node-1, node-2",
		},
		"an agent crashes soon after each start": {
			run: func(f *fixture) {
				node := without(f.startScrubbing(3), f.report.Status.Reporter)[0]
				f.crash(node)
				for restart := range 8 {
					if restart == 4 {
						f.always(f.isNotHealthy)
					}
					f.advance(80 * time.Second)
					f.start(0, node)
					f.advance(5 * time.Second)
					f.crash(node)
				}
			},
			want: v1alpha1.NotSwept, output: "no agent scrubs",
		},
		"one agent of three never starts": {
			run: func(f *fixture) {
				f.setReady(corev1.ConditionTrue, "broken")
				f.addEndpoint("broken").Conditions.Serving = new(false)
				f.installBroken(kernelConfig("$STATE"))
			},
			want: v1alpha1.NotSwept, within: 4 * time.Minute, output: "the agent's pod on broken",
		},
		"only Windows has tables, and none of its agents starts": {
			run: func(f *fixture) {
				f.setReady(corev1.ConditionTrue, "linux", "windows")
				f.nodes["windows"].Labels[corev1.LabelOSStable] = "windows"
				f.addEndpoint("linux").Conditions.Serving = new(false)
				f.addEndpoint("windows").Conditions.Serving = new(false)
				f.installBroken("kernel: {stateDir: '$STATE', conntrack: {enabled: false}}")
			},
			want: v1alpha1.NotSwept, within: 4 * time.Minute, output: "Ready Nodes: windows\n",
		},
		"an agent has crashed, and the reporter changes": {
			run: func(f *fixture) {
				f.crash(without(f.startScrubbing(4), f.report.Status.Reporter)[0])
				f.eventually(4*time.Minute, f.hasState(v1alpha1.NotSwept))
				f.always(f.isNotHealthy)
				f.stopCleanly(f.report.Status.Reporter)
			},
			want: v1alpha1.NotSwept, output: "no agent scrubs",
		},
		"a forgotten pause": {
			run: func(f *fixture) {
				f.startCluster(3)
				f.always(f.hasReadyCondition(metav1.ConditionTrue))
				f.reconfigureAll("paused: true")
			},
			want: v1alpha1.Partial, output: "PAUSED",
		},
		"a forgotten pause of node recovery": {
			run: func(f *fixture) {
				f.startPruner()
				f.report.Annotations = map[string]string{v1alpha1.PausedAnnotation: "incident"}
			},
			want: v1alpha1.Partial, output: v1alpha1.PausedAnnotation,
		},
		"an enforced resource does not exist": {
			run:  func(f *fixture) { f.installBroken(ghost + "enforce: [widgets, ghosts]") },
			want: v1alpha1.Partial, output: "so check them: ghosts",
		},
		"the only resource of an enforced target is missing": {
			run:  func(f *fixture) { f.targetConfig = onlyLock; f.installBroken("enforce: [widgets]") },
			want: v1alpha1.Partial, output: "default/lock does not exist", page: "default/lock does not exist",
		},
		"the only resource cannot be read": {
			run: func(f *fixture) {
				f.targetConfig = onlyLock
				f.injectOn("get widgets", fault{err: errForbidden})
				f.start(0, rankedNodes(3)...)
			},
			want: v1alpha1.Forbidden, output: "a request for widgets was denied",
		},
		"the only resource appears and goes again": {
			run: func(f *fixture) {
				f.targetConfig, f.extraConfig = onlyLock, "enforce: [widgets]"
				f.start(0, rankedNodes(3)...)
				f.eventually(2*time.Minute, f.hasState(v1alpha1.Partial))
				f.always(f.hasReadyCondition(metav1.ConditionTrue))
				f.createWidget("lock").Status.Nodes["node-0"] = 1
				f.eventually(6*time.Minute, f.isReady)
				delete(f.widgets, "lock")
			},
			want: v1alpha1.Partial, within: 6 * time.Minute, output: "so check them: widgets",
		},
		"one node has failed, and the other agents have stopped": {
			run: func(f *fixture) {
				f.startCluster(3)
				f.powerOff("node-0")
				f.stopCleanly("node-1", "node-2")
				f.expect(f.hasState(v1alpha1.NoAgents))
			},
			want: v1alpha1.NoAgents, output: "all agents have shut down", metric: "none",
		},
		"all agents are killed": {
			run:  func(f *fixture) { f.kill(f.startCluster(3)...); f.advance(3 * time.Minute) },
			want: v1alpha1.NoAgents, output: "no agent is reporting", staysReady: true, metric: "none",
		},
		"agents cannot write the report": {
			run: func(f *fixture) {
				f.startCluster(3)
				f.injectOn("patch sweepreports", fault{err: errForbidden})
				f.advance(3 * time.Minute)
			},
			want: v1alpha1.NoAgents, output: "read their logs", staysReady: true, metric: `{state="Forbidden"} 0`,
		},
		"one agent of eleven rejects its configuration": {
			run: func(f *fixture) {
				f.startCluster(11)
				f.always(f.hasReadyCondition(metav1.ConditionTrue))
				f.writeConfig("node-7", "unknown: true")
			},
			want: v1alpha1.Partial, output: "rejected on node-7",
		},
		"all agents reject their configuration": {
			run:  func(f *fixture) { f.startCluster(3); f.reconfigureAll("unknown: true") },
			want: v1alpha1.ConfigurationRejected, output: "unstale validate",
		},
		"a lost permission": {
			run:  func(f *fixture) { f.startCluster(3); f.injectOn("list widgets", fault{err: errForbidden}) },
			want: v1alpha1.Forbidden, within: 7 * time.Minute, output: "a request for widgets was denied",
		},
		"the pruner has lost its permission": {
			run: func(f *fixture) {
				f.startPruner()
				f.deniesNodeWrites = true
				f.consistently(6*time.Minute, f.isReady) // it might be a pause through Helm
			},
			want: v1alpha1.Forbidden, within: 6 * time.Minute, output: "may not patch Nodes",
		},
		"no pruner": {
			run:  func(f *fixture) { f.installBroken(recoveryConfig) },
			want: v1alpha1.NotSwept, within: 3 * time.Minute, output: "some or all of nodeRecovery",
		},
		"the gossip port is blocked on one node of three": {
			run:  func(f *fixture) { f.network.Partition(rankedNodes(3)[2]); f.installBroken("") },
			want: v1alpha1.AgentsUnreachable, within: 3 * time.Minute, output: "gossip port",
		},
		"the gossip port is blocked on one node of eleven": {
			run: func(f *fixture) {
				f.always(f.isNotHealthy)
				f.network.Partition(rankedNodes(11)[10])
				f.start(time.Hour, rankedNodes(11)...)
			},
			want: v1alpha1.Partial, within: 3 * time.Minute, output: "gossip port",
		},
		"a hold": {
			run:  func(f *fixture) { f.startCluster(3); f.addStaleEntries(numbered("deleted", 9)...) },
			want: v1alpha1.TooManyStale, output: "unstale sweep",
		},

		"a rolling update": {want: v1alpha1.OK, run: func(f *fixture) {
			nodes := f.startScrubbing(3)
			f.always(f.isReady)
			for _, node := range nodes {
				hostIPs := f.endpoints[node].Addresses
				framework.Equal(f, f.stop(node), nil)
				f.addEndpoint(node).Conditions.Serving = new(false)
				f.advance(time.Minute) // the image is pulled
				f.startPod(node, readinessPeriod, hostIPs...)
				f.advance(readinessPeriod)
			}
		}},
		"Node churn": {want: v1alpha1.OK, run: func(f *fixture) {
			nodes := f.startScrubbing(4)
			f.always(f.isReady)
			for i, node := range nodes[:3] {
				f.setReady(corev1.ConditionTrue, fmt.Sprint("new-", i))
				f.startPod(fmt.Sprint("new-", i), readinessPeriod)
				f.powerOff(node)
				f.deleteNode(node)
				f.advance(4 * time.Minute) // the pod outlives its Node
				delete(f.endpoints, node)
			}
		}},
		"a dead node": {want: v1alpha1.OK, run: func(f *fixture) {
			f.startScrubbing(3)
			f.always(f.isReady)
			f.powerOff(f.report.Status.Reporter)
			f.advance(5 * time.Minute)
		}},
		"a node reboots slowly": {want: v1alpha1.OK, run: func(f *fixture) {
			node := without(f.startScrubbing(3), f.report.Status.Reporter)[0]
			f.always(f.isReady)
			for i := range 3 { // each time at another point between two reads of the Node
				f.powerOff(node)
				f.advance(4*time.Minute + time.Duration(i)*20*time.Second)
				f.nodes[node].Status.Conditions[0] = corev1.NodeCondition{Type: corev1.NodeReady, Status: corev1.ConditionTrue, LastTransitionTime: metav1.Now()}
				f.advance(25 * time.Second)
				f.startPod(node, readinessPeriod, f.endpoints[node].Addresses...)
				f.advance(time.Minute)
			}
		}},
		"a node has just joined": {want: v1alpha1.OK, run: func(f *fixture) {
			f.startScrubbing(2)
			f.setReady(corev1.ConditionTrue, "new")
			f.injectOn("list pods", fault{delay: 30 * time.Second})
			f.startPod("new", readinessPeriod)
			f.consistently(time.Minute, f.isReady)
		}},
		"an agent crashes, and there are no kernel tables": {want: v1alpha1.OK, run: func(f *fixture) {
			f.setReady(corev1.ConditionTrue, rankedNodes(3)...)
			f.crash(f.startCluster(3)[0])
			f.consistently(5*time.Minute, f.isReady)
		}},
		"a short API outage": {want: v1alpha1.OK, run: func(f *fixture) {
			f.startScrubbing(3)
			// The report cannot be written during the outage, so only gossip shows what the agents say meanwhile.
			observer := f.join("observer", nil)
			tablesWork := func() error {
				member, ok := observer.Member("node-0")
				return compare("node-0 is a member, and reports no failure", ok && member.Kernel != gossip.KernelFailing, true)
			}
			f.eventually(time.Minute, tablesWork)
			f.setDown(true)
			f.consistently(15*time.Second, tablesWork)
			f.setDown(false)
			f.consistently(2*time.Minute, tablesWork, func() error { return compare("nodes", f.report.Status.NodesByState(), nil) })
		}},
		"Report mode": {want: v1alpha1.OK, output: "Kernel tables: pods (Report)\n", run: func(f *fixture) {
			f.extraConfig = ghost + "enforce: []\n"
			f.startScrubbing(3)
			f.always(f.isReady)
			f.addStaleEntries(numbered("deleted", 9)...)
		}},
		"a staggered reload": {want: v1alpha1.OK, run: func(f *fixture) {
			f.extraConfig = "enforce: []\n"
			nodes := f.startScrubbing(4)
			f.always(func() error { // it is Pending until the owner has swept with the new configuration
				state, _ := f.report.Status.State(time.Now())
				return compare("degraded", state.Health() == v1alpha1.Degraded, false)
			})
			for _, node := range nodes {
				f.writeConfig(node, kernelConfig("$STATE")+"enforce: [widgets]")
				f.advance(25 * time.Second)
			}
		}},
		"a preset is not installed under *": {want: v1alpha1.OK, output: "Not installed: 1 preset", run: func(f *fixture) {
			f.extraConfig = "presets: [nri-plugins]"
			f.startCluster(3)
			f.always(f.isReady)
		}},
		"a target of objects is not installed, and only reports": {
			run:  func(f *fixture) { f.extraConfig = ghost + "enforce: [widgets]"; f.startCluster(3) },
			want: v1alpha1.OK, output: "Not installed: ghosts.", page: "Not installed in this cluster: ghosts.",
		},
		"the only resource is missing, and the target only reports": {
			run:  func(f *fixture) { f.targetConfig, f.extraConfig = onlyLock, "enforce: []"; f.startCluster(3) },
			want: v1alpha1.OK, output: "default/lock does not exist", page: "default/lock does not exist",
		},
		"the only resource has no entries": {want: v1alpha1.OK, run: func(f *fixture) {
			f.targetConfig = onlyLock
			f.createWidget("lock")
			f.start(time.Hour, rankedNodes(3)...)
			f.widgets["lock"].Status.Nodes = nil // each agent's start has added an entry
			f.advance(6 * time.Minute)
			framework.Equal(f, f.report.Status.Target("widgets").Total(), 0)
		}},
		"all of several named resources are missing": {want: v1alpha1.OK, output: "default/lock does not exist", run: func(f *fixture) {
			f.targetConfig = "namespace: default, names: [lock, other]"
			f.startCluster(3)
		}},
		"no namespace has the named resource": {want: v1alpha1.OK, run: func(f *fixture) {
			f.targetConfig = "names: [lock]"
			f.startCluster(3)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			var report *v1alpha1.SweepReport
			var heartbeatAge time.Duration
			runScenario(t, func(f *fixture) {
				test.run(f)
				f.eventually(max(test.within, 2*time.Minute), f.hasVerdict(test.want))
				// The verdict must last. After a minute, the reporter and the pages have read it, whoever wrote it.
				f.consistently(v1alpha1.HeartbeatInterval+15*time.Second, f.hasVerdict(test.want))

				ready := map[v1alpha1.Health]metav1.ConditionStatus{
					v1alpha1.Healthy: metav1.ConditionTrue, v1alpha1.Degraded: metav1.ConditionFalse, v1alpha1.Unknown: metav1.ConditionUnknown,
				}[test.want.Health()]
				if test.want == v1alpha1.Partial || test.staysReady {
					ready = metav1.ConditionTrue
				}
				metric := fmt.Sprintf("{state=%q} 0", test.want)
				if test.want == v1alpha1.OK {
					metric = `{state="OK"} 1`
				} else if test.metric != "" {
					metric = test.metric
				}
				f.expect(f.hasReadyCondition(ready), f.pagesShow(test.want, test.page), f.exportsHealth(metric))
				report, heartbeatAge = f.report.DeepCopy(), time.Since(f.report.Status.LastHeartbeatTime.Time)
			})
			if t.Failed() {
				return
			}

			report.Status.LastHeartbeatTime = metav1.NewTime(time.Now().Add(-heartbeatAge)) // from virtual time to real time
			output, exitCode := runStatus(t, report)
			wantCode := 3
			if test.want == v1alpha1.OK {
				wantCode = 0
			}
			if exitCode != wantCode || !strings.Contains(output, ": "+string(test.want.Health())+" (") || !strings.Contains(output, test.output) {
				t.Errorf("status exited with %d, want %d, %s and %q:\n%s", exitCode, wantCode, test.want.Health(), test.output, output)
			}
		})
	}
}

// TestDeadNodesAreReadSlowly verifies that the requests for the Nodes of unready agents do not grow with an outage, and that
// these Nodes do not hide a Ready one.
func TestDeadNodesAreReadSlowly(t *testing.T) {
	runScenario(t, func(f *fixture) {
		f.startScrubbing(1)
		dead := numbered("dead", 50)
		f.setReady(corev1.ConditionUnknown, dead...)
		f.setReady(corev1.ConditionTrue, "crashed")
		for _, node := range append(dead, "crashed") {
			f.addEndpoint(node).Conditions.Serving = new(false)
		}
		reads := 0
		f.onGetNode = func(req request) {
			if f.agents[req.name] == nil {
				reads++
			}
		}
		f.advance(10 * time.Minute)
		f.expect(f.hasState(v1alpha1.NotSwept))
		framework.Equal(f, f.report.Status.AbsentAgents, map[string]v1alpha1.State{"crashed": v1alpha1.NotSwept})
		if reads > 80 {
			f.Errorf("got %d reads, want at most 10 in each of the last 8 minutes", reads)
		}
	})
}

func (f *fixture) hasVerdict(want v1alpha1.State) condition {
	return func() error {
		state, message := f.report.Status.State(time.Now())
		return compare("state ("+message+")", state, want)
	}
}

func (f *fixture) hasReadyCondition(want metav1.ConditionStatus) condition {
	return func() error {
		return compare("Ready", meta.FindStatusCondition(f.report.Status.Conditions, v1alpha1.ConditionReady).Status, want)
	}
}

// get returns the body that the agent on a node serves at a path.
func (f *fixture) get(node, path string) string {
	handler, response := f.agents[node].handler, httptest.NewRecorder()
	f.unlocked(func() { handler.ServeHTTP(response, httptest.NewRequest(http.MethodGet, path, nil)) })
	return response.Body.String()
}

// pagesShow holds if the status page of every agent shows the state and its health, and contains the text apart from its markup.
func (f *fixture) pagesShow(want v1alpha1.State, text string) condition {
	tag := regexp.MustCompile(`<[^>]*>`)
	tile := regexp.MustCompile(`<dt>Health</dt>\s*<dd[^>]*>(\w+)</dd>\s*<dd[^>]*><a[^>]*>(\w+)<`)
	return func() error {
		for _, node := range sortedKeys(f.agents) {
			page := f.get(node, "/")
			shown := tile.FindStringSubmatch(page)[1:]
			if err := compare("page of "+node, shown, []string{string(want.Health()), string(want)}); err != nil {
				return err
			}
			if !strings.Contains(tag.ReplaceAllString(page, ""), text) {
				return fmt.Errorf("the page of %s does not say %q", node, text)
			}
		}
		return nil
	}
}

// exportsHealth holds if the agents export no other sample of unstale_healthy than the given one, which can be "none".
func (f *fixture) exportsHealth(want string) condition {
	sample := regexp.MustCompile(`(?m)^unstale_healthy(.*)$`)
	return func() error {
		var got []string
		for _, node := range sortedKeys(f.agents) {
			if match := sample.FindStringSubmatch(f.get(node, "/metrics")); match != nil {
				got = append(got, match[1])
			}
		}
		if len(got) == 0 {
			got = []string{"none"}
		}
		return compare("unstale_healthy", slices.Compact(got), []string{want})
	}
}

// runStatus runs "unstale status --exit-code" against a server that has only the given report.
func runStatus(t *testing.T, report *v1alpha1.SweepReport) (output string, exitCode int) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		if strings.HasSuffix(r.URL.Path, "/sweepreports/"+report.Name) {
			_, _ = w.Write(mustMarshal(report))
			return
		}
		w.WriteHeader(http.StatusNotFound)
		_, _ = w.Write(mustMarshal(statusOf(apierrors.NewNotFound(v1alpha1.Removals.GroupResource(), ""))))
	}))
	defer server.Close()

	cmd := exec.Command(os.Args[0], "status", report.Name, "--exit-code", "--server", server.URL)
	cmd.Args[0] = "unstale"
	cmd.Env = append(os.Environ(), cliEnv+"=true", "COLUMNS=1000")
	text, _ := cmd.CombinedOutput()
	return string(text), cmd.ProcessState.ExitCode()
}
