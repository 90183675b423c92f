package kernel

import (
	"context"
	"fmt"
	"net/http"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"
	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/yaml"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/api/v1alpha1"
	"github.com/unstale/unstale/api/verdict"
	"github.com/unstale/unstale/dataplane"
	"github.com/unstale/unstale/dataplane/backend"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/dataplane/scrub"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/test/framework/apiserver"
)

const sliceTemplate = `apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: %s, namespace: %s, labels: {endpointslice.kubernetes.io/managed-by: endpointslice-controller.k8s.io}}
addressType: IPv4
ports: [{name: a, port: 80}, {name: b, port: 53, protocol: UDP}, {name: c, port: 9, protocol: SCTP}, {name: all}]
endpoints:
- {addresses: [%s], nodeName: node-1, conditions: {ready: true}, targetRef: {kind: Pod, namespace: %[2]s, name: web, uid: uid}}
`

func TestConvertSlice(t *testing.T) {
	ports := []backend.Port{{Protocol: 6, Number: 80}, {Protocol: 17, Number: 53}, {Protocol: 132, Number: 9}}
	withPod := []backend.Endpoint{{IP: netip.MustParseAddr("10.0.0.1"), Pod: webPod}}
	withoutPod := []backend.Endpoint{{IP: withPod[0].IP}}
	notServing := []backend.Endpoint{{IP: withPod[0].IP, Pod: webPod, NotServing: true}}
	const ofService = "labels: {kubernetes.io/service-name: web, "
	tests := []struct {
		name, old, new string
		want           backend.Slice
	}{
		{"managed", "", "", backend.Slice{Ports: ports, Endpoints: withPod}},
		{"mirrored", "endpointslice-controller", "endpointslicemirroring-controller", backend.Slice{Unmanaged: true, Ports: ports, Endpoints: withPod}},
		{"of a Service", "labels: {", ofService, backend.Slice{Service: "ns/web", Ports: ports, Endpoints: withPod}},
		{"headless", "labels: {", ofService + `service.kubernetes.io/headless: "", `, backend.Slice{Ports: ports, Endpoints: withPod}},
		{"no conditions", "ready: true", "", backend.Slice{Ports: ports, Endpoints: withPod}},
		{"terminating", "ready: true", "ready: false, serving: true", backend.Slice{Ports: ports, Endpoints: withPod}},
		{"published although unready", "ready: true", "ready: true, serving: false", backend.Slice{Ports: ports, Endpoints: notServing}},
		{"only unready", "ready: true", "ready: false", backend.Slice{Ports: ports, Endpoints: notServing}},
		{"not a pod", "kind: Pod", "kind: Node", backend.Slice{Ports: ports, Endpoints: withoutPod}},
		{"no UID", ", uid: uid", "", backend.Slice{Ports: ports, Endpoints: withoutPod}},
		{"other namespace", "Pod, namespace: ns", "Pod, namespace: victim", backend.Slice{Ports: ports, Endpoints: withoutPod}},
		{"static pod", "name: web", "name: web-node-1", backend.Slice{Ports: ports, Endpoints: withoutPod}},
		{"FQDN", "10.0.0.1", "example.com", backend.Slice{Ports: ports, Endpoints: []backend.Endpoint{}}},
	}
	for _, test := range tests {
		var slice discoveryv1.EndpointSlice
		manifest := strings.Replace(fmt.Sprintf(sliceTemplate, "a", "ns", "10.0.0.1"), test.old, test.new, 1)
		if err := yaml.UnmarshalStrict([]byte(manifest), &slice); err != nil {
			t.Fatal(err)
		}
		if got := convertSlice(&slice); !reflect.DeepEqual(got, test.want) {
			t.Errorf("%s: got %v, want %v", test.name, got, test.want)
		}
	}
}

// TestBackendVerdict takes the API server's answer about a backend that has left its EndpointSlice to the verdict on its connection.
func TestBackendVerdict(t *testing.T) {
	const (
		notFound = `{"kind": "Status", "apiVersion": "v1", "status": "Failure", "reason": "NotFound", "code": 404,
			"details": {"kind": "pods", "name": "web"}}`

		running    = `{"running": {"startedAt": "2027-01-04T10:00:00Z"}}`
		waiting    = `{"waiting": {"reason": "ContainerCreating"}}`
		completed  = `{"terminated": {"exitCode": 0, "reason": "Completed"}}`
		terminated = `{"terminated": {"exitCode": 255, "reason": "Unknown"}}`
	)
	// pod takes the status of the condition PodReadyToStartContainers as sandbox, and the states of three containers.
	pod := func(phase, podIPs, sandbox, init, sidecar, main string) string {
		return fmt.Sprintf(`{"metadata": {"namespace": "ns", "name": "web", "uid": "uid"},
			"spec": {"initContainers": [{"name": "init"}, {"name": "sidecar", "restartPolicy": "Always"}], "containers": [{"name": "main"}]},
			"status": {"phase": %q, "podIPs": [%s], "conditions": [{"type": "PodReadyToStartContainers", "status": %q}],
				"initContainerStatuses": [{"name": "init", "state": %s}, {"name": "sidecar", "state": %s}],
				"containerStatuses": [{"name": "main", "state": %s}]}}`, phase, podIPs, sandbox, init, sidecar, main)
	}
	rebooted := pod("Running", "", "False", completed, terminated, terminated)
	tests := []struct {
		name   string
		status int
		body   string
		want   string
	}{
		// Real kubelets with containerd report these states without an IP. Only after the reboot does the old IP not answer.
		{"node rebooted", 200, rebooted, "Remove IPReleased"},
		{"containers outlive the sandbox", 200, pod("Running", "", "False", completed, running, running), "Keep IPInUse"},
		{"sidecar outlives the sandbox", 200, pod("Pending", "", "False", completed, running, terminated), "Keep IPInUse"},
		{"runtime lost its database", 200, pod("Running", "", "False", completed, waiting, waiting), "Keep IPInUse"},

		{"terminated in its sandbox", 200, pod("Running", "", "True", completed, terminated, terminated), "Keep IPInUse"},
		{"no sandbox condition", 200, strings.Replace(rebooted, "PodReadyToStartContainers", "Ready", 1), "Keep IPInUse"},
		{"terminated with its IP", 200, pod("Running", `{"ip": "10.0.0.1"}`, "False", completed, terminated, terminated), "Keep IPInUse"},
		{"two IPs", 200, pod("Running", `{"ip": "fd00::1"}, {"ip": "10.0.0.1"}`, "True", completed, running, running), "Keep IPInUse"},
		{"another IP", 200, pod("Running", `{"ip": "10.0.0.2"}`, "True", completed, running, running), "Remove IPReleased"},
		{"finished", 200, pod("Failed", `{"ip": "10.0.0.1"}`, "False", completed, terminated, terminated), "Remove PodFinished"},
		{"replaced", 200, `{"metadata": {"namespace": "ns", "name": "web", "uid": "new"}}`, "Remove PodNotFound"},
		{"deleted", 404, notFound, "Remove PodNotFound"},

		{"invalid IP", 200, pod("Running", `{"ip": "010.0.0.1"}`, "False", completed, terminated, terminated), "Keep Unconfirmed"},
		{"invalid second IP", 200, pod("Running", `{"ip": "fd00::1"}, {"ip": "010.0.0.1"}`, "True", completed, running, running), "Keep Unconfirmed"},
		{"404 from a proxy", 404, `"no such route"`, "Keep Unconfirmed"},
		{"not a pod", 200, `{}`, "Keep Unconfirmed"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				decision := decideBackend(t, test.status, test.body)
				if got := fmt.Sprint(decision.Verdict, " ", decision.Reason); got != test.want {
					t.Errorf("got %s (%s), want %s", got, decision.Message, test.want)
				}
			})
		})
	}
}

// decideBackend lets webPod, with the IP 10.0.0.1, leave its EndpointSlice, and returns the Collector's decision on its connection.
// status and body are the API server's answer about the pod. It needs virtual time.
func decideBackend(t *testing.T, status int, body string) (decision verdict.Decision) {
	t.Helper()
	client, err := kube.NewClient(apiserver.HandlerConfig(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(status)
		fmt.Fprint(w, body)
	}), "unstale-test")
	if err != nil {
		t.Fatal(err)
	}
	table := oneConnection{ip: netip.MustParseAddr("10.0.0.1"), port: backend.Port{Protocol: 6, Number: 80}, started: time.Now()}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	index := backend.NewIndex()
	collector := backend.Collector{
		Index:       index,
		Table:       table,
		GracePeriod: 10 * time.Second,
		GetPod:      (&podClient{api: client}).getBackend,
		NodePods:    func() []podip.Pod { return nil },
		OnReports: func(reports []scrub.TargetReport, _ time.Duration) {
			for _, finding := range reports[0].Findings {
				decision = finding.Decision
				cancel()
			}
		},
		Log: zap.NewNop(),
	}

	index.MarkCurrent()
	_ = index.Set("web", backend.Slice{Ports: []backend.Port{table.port}, Endpoints: []backend.Endpoint{{IP: table.ip, Pod: webPod}}})
	time.AfterFunc(time.Second, func() { _ = index.Set("web", backend.Slice{}) })
	collector.Run(ctx)
	return decision
}

// oneConnection is a table for a Collector that only reports.
type oneConnection struct {
	backend.Table
	ip      netip.Addr
	port    backend.Port
	started time.Time
}

func (c oneConnection) ReadDNAT(_ context.Context, filter *dataplane.IPFilter, visit func(dataplane.Entry, uint8, uint16)) error {
	if filter.Has(c.ip) {
		visit(dataplane.Entry{IP: c.ip, Connection: &dataplane.Connection{Started: c.started}}, c.port.Protocol, c.port.Number)
	}
	return nil
}

func (oneConnection) CheckResets() v1alpha1.Result { return v1alpha1.Result{State: v1alpha1.OK} }

func TestSliceWatch(t *testing.T) {
	server := apiserver.Shared(t)
	namespace, proxy := server.Namespace(t), server.Proxy(t)
	api, err := kube.NewClient(proxy.Config(), "unstale-test")
	if err != nil {
		t.Fatal(err)
	}
	client, err := newPodClient(proxy.Config(), api, "unstale-test", "node-1", &config.Kernel{})
	if err != nil {
		t.Fatal(err)
	}
	apply := func(name, ip string) { server.Apply(t, namespace, fmt.Sprintf(sliceTemplate, name, namespace, ip)) }
	web := podip.PodRef{Namespace: namespace, Name: "web", UID: "uid"}
	expect := func(ip string, want ...podip.PodRef) {
		t.Helper()
		apiserver.Eventually(t, fmt.Sprint(ip, " to be listed under ", want), func() error {
			got, err := client.EndpointPods(t.Context(), netip.MustParseAddr(ip))
			if err == nil && !slices.Equal(got, want) {
				return fmt.Errorf("got %v", got)
			}
			return err
		})
	}
	failWatch := func(code int, reason metav1.StatusReason) {
		t.Helper()
		proxy.SetFault(apiserver.On("WATCH endpointslices.discovery.k8s.io", apiserver.StatusFault(code, reason, "injected")))
		proxy.CutConnections()
		apiserver.Eventually(t, "the slices to be unknown", func() error {
			if _, err := client.EndpointPods(t.Context(), netip.Addr{}); !strings.Contains(fmt.Sprint(err), "injected") {
				return fmt.Errorf("got error %v", err)
			}
			return nil
		})
	}

	apply("a", "10.0.0.1")
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	wg.Go(func() { client.slices.run(ctx) })
	expect("10.0.0.1", web)
	apply("b", "10.0.0.2")
	expect("10.0.0.2", web)

	failWatch(http.StatusForbidden, metav1.StatusReasonForbidden)
	server.Delete(t, endpointSlices, namespace, "a")
	proxy.SetFault(nil)
	expect("10.0.0.1")
	if lists := proxy.Counts()["LIST endpointslices.discovery.k8s.io"]; lists != 1 {
		t.Errorf("got %d lists, want the watch to be resumed", lists)
	}

	failWatch(http.StatusGone, metav1.StatusReasonExpired)
	server.Delete(t, endpointSlices, namespace, "b")
	apply("c", "10.0.0.3")
	defer server.Delete(t, endpointSlices, namespace, "c") // the watch covers all namespaces of the shared server
	proxy.SetFault(nil)
	expect("10.0.0.2")
	expect("10.0.0.3", web)
	if lists := proxy.Counts()["LIST endpointslices.discovery.k8s.io"]; lists < 2 {
		t.Errorf("got %d lists, want another after the watch expired", lists)
	}
}
