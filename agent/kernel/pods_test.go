package kernel

import (
	"encoding/json"
	"math"
	"net/netip"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/yaml"

	"github.com/unstale/unstale/dataplane/podip"
	"github.com/unstale/unstale/test/framework"
)

func parsePod(t testing.TB, text string) *corev1.Pod {
	t.Helper()
	var p corev1.Pod
	if err := yaml.UnmarshalStrict([]byte(text), &p); err != nil {
		t.Fatalf("%v:\n%s", err, text)
	}
	return &p
}

var annotationKeys = []string{"cni.projectcalico.org/podIP", "vpc.amazonaws.com/pod-ips", "other"}

func TestConvertPod(t *testing.T) {
	const head = "metadata: {namespace: ns, name: p, uid: u, creationTimestamp: \"2026-01-02T03:04:05Z\"}\n"
	base := podip.Pod{
		PodRef:  podip.PodRef{Namespace: "ns", Name: "p", UID: "u"},
		Created: time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC),
	}
	a, b, ipv6 := netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("10.0.0.2"), netip.MustParseAddr("fd00::1")
	for _, test := range []struct {
		name, text string
		want       func(*podip.Pod)
	}{
		{"new", head, func(*podip.Pod) {}},
		{"dual stack", head + "status: {phase: Running, podIP: 10.0.0.1, podIPs: [{ip: 10.0.0.1}, {ip: \"fd00::1\"}]}",
			func(p *podip.Pod) {
				p.Phase, p.IPs = "Running", []netip.Addr{a, ipv6}
			}},
		{"only podIP", head + "status: {podIP: 10.0.0.1}", func(p *podip.Pod) { p.IPs = []netip.Addr{a} }},
		{"IPv4-mapped IPv6", head + "status: {podIPs: [{ip: \"::ffff:10.0.0.1\"}]}", func(p *podip.Pod) {
			p.IPs = []netip.Addr{a}
		}},
		{"no valid IP", head + "status: {podIP: \"\", podIPs: [{ip: \"\"}, {ip: nonsense}]}",
			func(*podip.Pod) {}},
		{"host network", head + "spec: {hostNetwork: true}", func(p *podip.Pod) { p.HostNetwork = true }},
		{"terminating", `
metadata:
  namespace: ns
  name: p
  uid: u
  creationTimestamp: "2026-01-02T03:04:05Z"
  deletionTimestamp: "2026-01-02T03:05:05Z"
  deletionGracePeriodSeconds: 0
spec: {terminationGracePeriodSeconds: 90}`,
			func(p *podip.Pod) { p.Terminating, p.GracePeriod = true, 90*time.Second }},
		{"mirror pod", `
metadata:
  namespace: ns
  name: p
  uid: u
  creationTimestamp: "2026-01-02T03:04:05Z"
  annotations: {kubernetes.io/config.mirror: x}
spec: {terminationGracePeriodSeconds: 30}`,
			func(p *podip.Pod) { p.GracePeriod = 150 * time.Second }},
		{"sandbox lost", head + `
status:
  conditions: [{type: Ready, status: "True"}, {type: PodReadyToStartContainers, status: "False"}]`,
			func(p *podip.Pod) { p.SandboxLost = true }},
		{"sandbox ready", head + "status: {conditions: [{type: PodReadyToStartContainers, status: \"True\"}]}",
			func(*podip.Pod) {}},
		{"annotations", `
metadata:
  namespace: ns
  name: p
  uid: u
  creationTimestamp: "2026-01-02T03:04:05Z"
  annotations: {cni.projectcalico.org/podIP: 10.0.0.1/32, vpc.amazonaws.com/pod-ips: "10.0.0.2,fd00::1", another: 10.0.0.9}`,
			func(p *podip.Pod) { p.AnnotatedIPs = []netip.Addr{a, b, ipv6} }},
		{"status supersedes default annotations", `
metadata:
  namespace: ns
  name: p
  uid: u
  creationTimestamp: "2026-01-02T03:04:05Z"
  annotations: {cni.projectcalico.org/podIP: 10.0.0.9, other: 10.0.0.2}
status: {podIP: 10.0.0.1, conditions: [{type: PodReadyToStartContainers, status: "True"}]}`,
			func(p *podip.Pod) { p.IPs, p.AnnotatedIPs = []netip.Addr{a}, []netip.Addr{b} }},
		{"all containers terminated", head + `
spec: {initContainers: [{name: i}], containers: [{name: c}]}
status:
  initContainerStatuses: [{name: i, state: {terminated: {exitCode: 0}}}]
  containerStatuses: [{name: c, state: {terminated: {exitCode: 1}}}]`,
			func(p *podip.Pod) { p.Stopped = true }},
		{"container without status",
			head + `
spec: {containers: [{name: c}, {name: d}]}
status: {containerStatuses: [{name: c, state: {terminated: {exitCode: 1}}}]}`,
			func(*podip.Pod) {}},
		{"waiting container", head + `
spec: {containers: [{name: c}]}
status:
  containerStatuses: [{name: c, state: {waiting: {reason: CrashLoopBackOff}}, lastState: {terminated: {exitCode: 1}}}]`,
			func(*podip.Pod) {}},
		{"running ephemeral container",
			head + `
spec: {containers: [{name: c}], ephemeralContainers: [{name: e}]}
status:
  containerStatuses: [{name: c, state: {terminated: {exitCode: 1}}}]
  ephemeralContainerStatuses: [{name: e, state: {running: {}}}]`,
			func(*podip.Pod) {}},
	} {
		t.Run(test.name, func(t *testing.T) {
			want := base
			test.want(&want)
			pod := parsePod(t, test.text)
			if test.name == "new" {
				huge := int64(math.MaxInt64)
				pod.Spec.TerminationGracePeriodSeconds = &huge
				want.GracePeriod = podip.GracePeriod(huge)
			}
			want.Identity = &podip.Identity{Namespace: "ns", Labels: pod.Labels}
			utc := func(p podip.Pod) podip.Pod {
				p.Created = p.Created.UTC()
				return p
			}
			framework.Equal(t, utc(convertPod(pod, annotationKeys)), want)
			// The informer transform must produce the same result.
			p := &podClient{annotations: annotationKeys}
			trimmed, err := p.trimPod(pod)
			if err != nil {
				t.Fatal(err)
			}
			framework.Equal(t, utc(trimmed.(*watchedPod).pod), want)
			if again, err := p.trimPod(trimmed); err != nil || again != trimmed {
				t.Errorf("trimPod(trimmed) = %v, %v, want the same object", again, err)
			}
		})
	}
}

// The size of a cached pod is bounded regardless of its spec, labels and annotations.
func TestTrimmedPodIsSmall(t *testing.T) {
	pod := parsePod(t, "metadata: {namespace: ns, name: p, uid: u}\nstatus: {podIP: 10.0.0.1}")
	large := string(make([]byte, 100_000))
	pod.Annotations = map[string]string{"large": large, annotationKeys[0]: strings.Repeat("1::1,", 50_000),
		"other": "10.0.0.1"}
	pod.Labels = map[string]string{"large": large}
	pod.Spec.Containers = []corev1.Container{{Name: "c", Args: []string{large}}}
	trimmed, err := (&podClient{annotations: annotationKeys}).trimPod(pod)
	if err != nil {
		t.Fatal(err)
	}
	w := trimmed.(*watchedPod)
	text, err := json.Marshal(map[string]any{"meta": w.ObjectMeta, "pod": w.pod})
	if err != nil || len(text) > 1000 {
		t.Errorf("trimmed pod is %d bytes (error: %v), want at most 1000", len(text), err)
	}
}

func TestParseAnnotatedIPs(t *testing.T) {
	for text, want := range map[string]int{
		"": 0, "10.0.0.1": 1, "10.0.0.1/32": 1, "10.0.0.1,fd00::1": 2, "10.0.0.1/32, fd00::1/128": 2,
		`["10.0.0.1","10.0.0.2"]`: 2, "{10.0.0.1}": 1, "none": 0, "10.0.0.1 10.0.0.300": 1, "///": 0,
	} {
		if got := parseAnnotatedIPs(map[string]string{"a": text}, []string{"a"}); len(got) != want {
			t.Errorf("parseAnnotatedIPs(%q) = %v, want %d IPs", text, got, want)
		}
	}
}

func FuzzParseAnnotatedIPs(f *testing.F) {
	for _, text := range []string{"10.0.0.1/32", "fd00::1%eth0", `["10.0.0.1", "::ffff:10.0.0.1"]`} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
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
	before := convertPod(pod, nil)
	framework.Equal(t, before.Identity, &podip.Identity{
		Namespace: "ns", Labels: pod.Labels, NamedPorts: []podip.NamedPort{{Name: "dns", Protocol: "UDP", Port: 53}},
	})
	pod.Labels = map[string]string{"app": "db"}
	if !podip.IsRelevantUpdate(before, convertPod(pod, nil)) {
		t.Error("IsRelevantUpdate() = false for a label change, want true")
	}
}
