package kernel

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"
	"sigs.k8s.io/yaml"

	"github.com/unstale/unstale/agent/config"
	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/status/kube"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

func parsePod(t testing.TB, text string) *corev1.Pod {
	t.Helper()
	var p corev1.Pod
	if err := yaml.UnmarshalStrict([]byte(text), &p); err != nil {
		t.Fatalf("%v:\n%s", err, text)
	}
	return &p
}

// annotationKeys are the configured pod IP annotations: the two defaults and a custom one.
var annotationKeys = []string{"cni.projectcalico.org/podIP", "vpc.amazonaws.com/pod-ips", "custom"}

// TestConvertPod checks the fields that convertPod extracts from a pod, and that the informer's transform yields the same.
func TestConvertPod(t *testing.T) {
	// Each case appends to this YAML. Indented lines continue the metadata.
	const metadata = `
metadata:
  namespace: ns
  name: p
  uid: u
  creationTimestamp: "2026-01-02T03:04:05Z"
`
	ip1 := netip.MustParseAddr("10.0.0.1")
	ip2 := netip.MustParseAddr("10.0.0.2")
	ipv6 := netip.MustParseAddr("fd00::1")

	tests := []struct {
		name string
		yaml string
		want podip.Pod // without the fields that follow from the common metadata
	}{
		{
			name: "new pod with the largest possible grace period",
			yaml: fmt.Sprintf("spec: {terminationGracePeriodSeconds: %d}", int64(math.MaxInt64)),
			want: podip.Pod{GracePeriod: podip.GracePeriod(math.MaxInt64)},
		},
		{
			name: "dual stack",
			yaml: `status: {phase: Running, podIP: 10.0.0.1, podIPs: [{ip: 10.0.0.1}, {ip: "fd00::1"}]}`,
			want: podip.Pod{Phase: "Running", IPs: []netip.Addr{ip1, ipv6}},
		},
		{
			name: "only podIP",
			yaml: `status: {podIP: 10.0.0.1}`,
			want: podip.Pod{IPs: []netip.Addr{ip1}},
		},
		{
			name: "IPv4-mapped IPv6",
			yaml: `status: {podIPs: [{ip: "::ffff:10.0.0.1"}]}`,
			want: podip.Pod{IPs: []netip.Addr{ip1}},
		},
		{
			name: "no valid IP",
			yaml: `status: {podIP: "", podIPs: [{ip: ""}, {ip: nonsense}]}`,
			want: podip.Pod{IPs: nil},
		},
		{
			name: "host network",
			yaml: `spec: {hostNetwork: true}`,
			want: podip.Pod{HostNetwork: true},
		},
		{
			name: "force-deleted pod keeps the grace period of its spec",
			yaml: `
  deletionTimestamp: "2026-01-02T03:05:05Z"
  deletionGracePeriodSeconds: 0
spec: {terminationGracePeriodSeconds: 90}`,
			want: podip.Pod{Terminating: true, GracePeriod: 90 * time.Second},
		},
		{
			name: "mirror pod has no start time",
			yaml: `
  annotations: {kubernetes.io/config.mirror: x}
spec: {terminationGracePeriodSeconds: 30}
status: {startTime: "2026-01-02T03:05:05Z"}`,
			want: podip.Pod{Mirror: true, GracePeriod: 30*time.Second + 2*time.Minute}, // extended by mirrorPodGracePeriod
		},
		{
			name: "sandbox lost",
			yaml: `status: {conditions: [{type: Ready, status: "True"}, {type: PodReadyToStartContainers, status: "False"}]}`,
			want: podip.Pod{SandboxLost: true},
		},
		{
			name: "sandbox ready",
			yaml: `status: {conditions: [{type: PodReadyToStartContainers, status: "True"}]}`,
			want: podip.Pod{SandboxReady: true},
		},
		{
			name: "only configured annotations are read",
			yaml: `
  annotations: {cni.projectcalico.org/podIP: 10.0.0.1/32, vpc.amazonaws.com/pod-ips: "10.0.0.2,fd00::1", unconfigured: 10.0.0.9}`,
			want: podip.Pod{AnnotatedIPs: []netip.Addr{ip1, ip2, ipv6}},
		},
		{
			name: "status supersedes default annotations, but not custom ones",
			yaml: `
  annotations: {cni.projectcalico.org/podIP: 10.0.0.9, custom: 10.0.0.2}
status: {podIP: 10.0.0.1, conditions: [{type: PodReadyToStartContainers, status: "True"}]}`,
			want: podip.Pod{SandboxReady: true, IPs: []netip.Addr{ip1}, AnnotatedIPs: []netip.Addr{ip2}},
		},
		{
			name: "all containers terminated",
			yaml: `
spec: {initContainers: [{name: i}], containers: [{name: c}]}
status:
  initContainerStatuses: [{name: i, state: {terminated: {exitCode: 0}}}]
  containerStatuses: [{name: c, state: {terminated: {exitCode: 1}}}]`,
			want: podip.Pod{Stopped: true},
		},
		{
			name: "container without status",
			yaml: `
spec: {containers: [{name: c}, {name: d}]}
status: {containerStatuses: [{name: c, state: {terminated: {exitCode: 1}}}]}`,
			want: podip.Pod{Stopped: false},
		},
		{
			name: "waiting container",
			yaml: `
spec: {containers: [{name: c}]}
status:
  containerStatuses: [{name: c, state: {waiting: {reason: CrashLoopBackOff}}, lastState: {terminated: {exitCode: 1}}}]`,
			want: podip.Pod{Stopped: false},
		},
		{
			name: "running ephemeral container",
			yaml: `
spec: {containers: [{name: c}], ephemeralContainers: [{name: e}]}
status:
  containerStatuses: [{name: c, state: {terminated: {exitCode: 1}}}]
  ephemeralContainerStatuses: [{name: e, state: {running: {}}}]`,
			want: podip.Pod{Stopped: false},
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			pod := parsePod(t, metadata+test.yaml)
			want := test.want
			want.PodRef = podip.PodRef{Namespace: "ns", Name: "p", UID: "u"}
			want.Created = time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
			want.Identity = &podip.Identity{Namespace: "ns"}

			framework.Equal(t, inUTC(convertPod(pod, annotationKeys)), want)

			// The informer transform must produce the same result, and be idempotent.
			client := &podClient{annotations: annotationKeys}
			trimmed, err := client.trimPod(pod)
			if err != nil {
				t.Fatal(err)
			}
			framework.Equal(t, inUTC(trimmed.(*watchedPod).pod), want)
			again, err := client.trimPod(trimmed)
			if err != nil || again != trimmed {
				t.Errorf("trimPod(trimmed) = %v, %v, want the same object", again, err)
			}
		})
	}
}

// inUTC converts the creation time of pod, which is decoded in the local time zone, to UTC.
func inUTC(pod podip.Pod) podip.Pod {
	pod.Created = pod.Created.UTC()
	return pod
}

// TestTrimmedPodIsSmall checks that the size of a cached pod is bounded regardless of its spec, labels and annotations.
func TestTrimmedPodIsSmall(t *testing.T) {
	const maxBytes = 1000
	large := string(make([]byte, 100_000))
	pod := parsePod(t, "metadata: {namespace: ns, name: p, uid: u}\nstatus: {podIP: 10.0.0.1}")
	pod.Annotations = map[string]string{
		"large":                       large,
		"cni.projectcalico.org/podIP": strings.Repeat("1::1,", 50_000),
		"custom":                      "10.0.0.1",
	}
	pod.Labels = map[string]string{"large": large}
	pod.Spec.Containers = []corev1.Container{{Name: "c", Args: []string{large}}}

	client := &podClient{annotations: annotationKeys}
	trimmed, err := client.trimPod(pod)
	if err != nil {
		t.Fatal(err)
	}

	// Use the JSON encoding as a measure of the retained data.
	cached := trimmed.(*watchedPod)
	encoded, err := json.Marshal(map[string]any{"meta": cached.ObjectMeta, "pod": cached.pod})
	if err != nil {
		t.Fatal(err)
	}
	if len(encoded) > maxBytes {
		t.Errorf("trimmed pod is %d bytes, want at most %d", len(encoded), maxBytes)
	}
}

// TestParseAnnotatedIPs checks how many IPs are found in each annotation format.
func TestParseAnnotatedIPs(t *testing.T) {
	tests := []struct {
		annotation string
		wantIPs    int
	}{
		{annotation: "", wantIPs: 0},
		{annotation: "10.0.0.1", wantIPs: 1},
		{annotation: "10.0.0.1/32", wantIPs: 1},
		{annotation: "10.0.0.1,fd00::1", wantIPs: 2},
		{annotation: "10.0.0.1/32, fd00::1/128", wantIPs: 2},
		{annotation: `["10.0.0.1","10.0.0.2"]`, wantIPs: 2},
		{annotation: "{10.0.0.1}", wantIPs: 1},
		{annotation: "none", wantIPs: 0},
		{annotation: "10.0.0.1 10.0.0.300", wantIPs: 1}, // the invalid IP is skipped
		{annotation: "///", wantIPs: 0},
	}
	for _, test := range tests {
		got := parseAnnotatedIPs(map[string]string{"a": test.annotation}, []string{"a"})
		if len(got) != test.wantIPs {
			t.Errorf("parseAnnotatedIPs(%q) = %v, want %d IPs", test.annotation, got, test.wantIPs)
		}
	}
}

// FuzzParseAnnotatedIPs checks that any annotation yields at most maxAnnotatedIPs IPs, all valid and normalized.
func FuzzParseAnnotatedIPs(f *testing.F) {
	for _, text := range []string{"10.0.0.1/32", "fd00::1%eth0", `["10.0.0.1", "::ffff:10.0.0.1"]`} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		// The key "b" covers an annotation that is configured, but that the pod does not have.
		ips := parseAnnotatedIPs(map[string]string{"a": text}, []string{"b", "a"})
		if len(ips) > maxAnnotatedIPs {
			t.Errorf("got %d IPs, want at most %d", len(ips), maxAnnotatedIPs)
		}
		for _, ip := range ips {
			if !ip.IsValid() || ip.Zone() != "" || ip.Is4In6() {
				t.Errorf("parseAnnotatedIPs(%q) returned %v, want a valid, unmapped IP without a zone", text, ip)
			}
		}
	})
}

// TestPodIdentity checks that a pod's identity consists of its namespace, its labels and the named ports of its regular
// containers.
func TestPodIdentity(t *testing.T) {
	pod := &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{Namespace: "ns", Labels: map[string]string{"app": "web"}},
		Spec: corev1.PodSpec{
			InitContainers: []corev1.Container{{Ports: []corev1.ContainerPort{{Name: "init", ContainerPort: 1}}}},
			Containers: []corev1.Container{{Ports: []corev1.ContainerPort{
				{Name: "dns", Protocol: corev1.ProtocolUDP, ContainerPort: 53}, {ContainerPort: 80},
			}}},
		},
	}
	framework.Equal(t, convertPod(pod, nil).Identity, &podip.Identity{
		Namespace:  "ns",
		Labels:     pod.Labels,
		NamedPorts: []podip.NamedPort{{Name: "dns", Protocol: "UDP", Port: 53}},
	})
}

// TestPodUpdateFilter verifies that only the updates that may matter reach the scrubber, which then saves its journal.
func TestPodUpdateFilter(t *testing.T) {
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		r := newReplay(t, dir, false)
		r.scrubber.MarkSynced()
		go r.scrubber.Run(t.Context())

		pod := &corev1.Pod{Status: corev1.PodStatus{Phase: corev1.PodRunning, PodIPs: []corev1.PodIP{{IP: "10.0.0.1"}}}}
		var previous *watchedPod
		for _, step := range []struct {
			name      string
			change    func()
			wantSaved bool
		}{
			{"new pod", func() {}, true},
			{"probe", func() { pod.Status.Conditions = []corev1.PodCondition{{Type: corev1.PodReady}} }, false},
			{"label", func() { pod.Labels = map[string]string{"app": "db"} }, true},
			{"oversized label", func() { pod.Labels = map[string]string{"app": strings.Repeat("a", 5000)} }, true},
			{"another oversized label", func() { pod.Labels = map[string]string{"app": strings.Repeat("b", 5000)} }, true},
		} {
			step.change()
			current := &watchedPod{pod: convertPod(pod, nil)}
			r.handler.onUpdate(previous, current)
			previous = current
			synctest.Sleep(time.Second)
			if saved := os.Remove(filepath.Join(dir, "journal")) == nil; saved != step.wantSaved {
				t.Errorf("%s: saved the journal: %v, want %v", step.name, saved, step.wantSaved)
			}
		}
	})
}

// TestUndecodableManagedFields verifies that a tenant cannot make the pods of a node, or the policies of a namespace,
// unreadable with a time that the API server accepts but metav1.Time does not.
func TestUndecodableManagedFields(t *testing.T) {
	const object = `{
		"metadata": {"namespace": "ns", "name": "p", "uid": "u", "managedFields": [{"time": "10000-01-01T22:59:59Z"}]},
		"status": {"podIP": "10.0.0.1"}}`
	api, err := kube.NewClient(apiserver.HandlerConfig(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		if strings.HasSuffix(r.URL.Path, "/p") {
			fmt.Fprint(w, object)
		} else {
			fmt.Fprintf(w, `{"kind": "List", "items": [%s]}`, object)
		}
	}), "test")
	if err != nil {
		t.Fatal(err)
	}
	client := &podClient{api: api}
	ref := podip.PodRef{Namespace: "ns", Name: "p", UID: "u"}

	if pods, err := client.ListNodePods(t.Context()); err != nil || len(pods) != 1 || len(pods[0].IPs) != 1 {
		t.Errorf("got pods %v and error %v, want one pod with an IP", pods, err)
	}
	if _, err := client.GetPod(t.Context(), ref); err != nil {
		t.Error(err)
	}
	if policies, err := client.ListPoliciesForPod(t.Context(), ref); err != nil || len(policies) != 1 {
		t.Errorf("got policies %v and error %v, want one policy", policies, err)
	}
}

// TestUnansweredWatchIsAFailure loses each connection, which client-go reports as a watch that has started.
func TestUnansweredWatchIsAFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// HTTP_PROXY does not apply to a loopback address.
		api := &rest.Config{Host: "http://127.0.0.1", Dial: func(context.Context, string, string) (net.Conn, error) { return nil, io.EOF }}
		client, err := newPodClient(api, nil, "test", "node-1", &config.Kernel{})
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		var results []error
		handler := podHandler{onWatch: func(err error) { results = append(results, err) }}
		informer, _, err := client.newInformer(handler, func(context.Context, *cache.Reflector, error) {})
		if err != nil {
			t.Fatal(err)
		}
		informer.RunWithContext(ctx)
		if len(results) == 0 || slices.Contains(results, nil) {
			t.Errorf("got the results %v, want only errors", results)
		}
	})
}
