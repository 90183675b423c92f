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

	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/yaml"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/dataplane/backend"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/test/framework/apiserver"
)

const sliceTemplate = `apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: %s, namespace: %s, labels: {endpointslice.kubernetes.io/managed-by: endpointslice-controller.k8s.io}}
addressType: IPv4
ports: [{name: a, port: 80}, {name: b, port: 53, protocol: UDP}, {name: c, port: 9, protocol: SCTP}, {name: all}]
endpoints:
- {addresses: [%s], nodeName: node-1, conditions: {ready: false}, targetRef: {kind: Pod, namespace: %[2]s, name: web, uid: uid}}
`

func TestConvertSlice(t *testing.T) {
	ports := []backend.Port{{Protocol: 6, Number: 80}, {Protocol: 17, Number: 53}, {Protocol: 132, Number: 9}}
	withPod := []backend.Endpoint{{IP: netip.MustParseAddr("10.0.0.1"), Pod: webPod}}
	withoutPod := []backend.Endpoint{{IP: withPod[0].IP}}
	tests := []struct {
		name, old, new string
		want           backend.Slice
	}{
		{"managed", "", "", backend.Slice{Ports: ports, Endpoints: withPod}},
		{"mirrored", "endpointslice-controller", "endpointslicemirroring-controller", backend.Slice{Endpoints: withPod}},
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

// TestGetBackend verifies that only the API server's own answer counts as proof that a pod is deleted or replaced.
func TestGetBackend(t *testing.T) {
	const notFound = `{"kind": "Status", "apiVersion": "v1", "status": "Failure", "reason": "NotFound", "code": 404,
		"details": {"kind": "pods", "name": "web"}}`
	tests := []struct {
		status  int
		body    string
		want    *podip.Pod
		wantErr bool
	}{
		{200, `{"metadata": {"name": "web", "uid": "uid"}, "status": {"phase": "Failed"}}`, &podip.Pod{PodRef: webPod, Phase: "Failed"}, false},
		{200, `{"metadata": {"name": "web", "uid": "uid"}, "status": {"podIPs": [{"ip": "10.0.0.1"}, {"ip": "fd00::1"}]}}`,
			&podip.Pod{PodRef: webPod, IPs: []netip.Addr{netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("fd00::1")}}, false},
		{200, `{"metadata": {"name": "web", "uid": "uid"}, "status": {"podIPs": [{"ip": "010.0.0.1"}]}}`, nil, true},
		{404, notFound, nil, false},
		{404, `"no such route"`, nil, true},
		{200, `{}`, nil, true},
	}
	for _, test := range tests {
		client, err := kube.NewClient(apiserver.HandlerConfig(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", "application/json")
			w.WriteHeader(test.status)
			fmt.Fprint(w, test.body)
		}), "unstale-test")
		if err != nil {
			t.Fatal(err)
		}
		got, err := (&podClient{api: client}).getBackend(t.Context(), podip.PodRef{Namespace: "ns", Name: "web", UID: "old"})
		if !reflect.DeepEqual(got, test.want) || (err != nil) != test.wantErr {
			t.Errorf("%d %s: got %+v, %v", test.status, test.body, got, err)
		}
	}
}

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
