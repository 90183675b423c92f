//go:build chart

package chart

import (
	"context"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/util/intstr"
	"k8s.io/utils/ptr"

	"github.com/unstale/unstale/agent"
	"github.com/unstale/unstale/gossip"
	"github.com/unstale/unstale/test/framework"
	"github.com/unstale/unstale/test/framework/apiserver"
)

const (
	deploymentValues = "kind: Deployment\n"
	untrustedWidgets = "name: widgets, resource: {group: chart.test, version: v1, resource: widgets}, paths: [{path: status.nodes}]"
)

// TestDeploymentManifests verifies that the Deployment runs one agent that can leave a dead node, and gets nothing that only
// the DaemonSet needs. TestPodsAcceptAssignedUser covers its user.
func TestDeploymentManifests(t *testing.T) {
	objects := renderObjects(t, deploymentValues+"tolerations: [{operator: Exists}, {key: a, operator: Exists}]")
	for _, obj := range objects {
		if slices.Contains([]string{"DaemonSet", "ResourceQuota", "Secret", "Service"}, obj.GetKind()) {
			t.Errorf("the chart rendered the %s %s", obj.GetKind(), obj.GetName())
		}
	}

	spec := objectsOfKind[appsv1.Deployment](t, objects, "Deployment")[0].Spec
	framework.Equal(t, spec.Replicas, ptr.To[int32](1))
	framework.Equal(t, spec.Strategy, appsv1.DeploymentStrategy{RollingUpdate: &appsv1.RollingUpdateDeployment{
		MaxSurge: new(intstr.FromInt32(0)), MaxUnavailable: new(intstr.FromInt32(1)),
	}})
	pod := spec.Template.Spec
	framework.Equal(t, pod.HostNetwork, false)
	framework.Equal(t, pod.PriorityClassName, "")
	framework.Equal(t, pod.Tolerations, []corev1.Toleration{
		{Key: corev1.TaintNodeUnreachable, Operator: "Exists", Effect: "NoExecute", TolerationSeconds: ptr.To[int64](60)},
		{Key: corev1.TaintNodeNotReady, Operator: "Exists", Effect: "NoExecute", TolerationSeconds: ptr.To[int64](60)},
		{Key: "a", Operator: "Exists"},
	})
}

// TestDeploymentProbes verifies that the kubelet probes the metrics address, because it cannot reach the pod's loopback address.
func TestDeploymentProbes(t *testing.T) {
	for http, want := range map[string]corev1.HTTPGetAction{
		"{}":                        {Path: "/healthz", Port: intstr.FromInt32(7951), Scheme: "HTTP"},
		`{metricsAddress: ":1234"}`: {Path: "/healthz", Port: intstr.FromInt32(1234), Scheme: "HTTP"},
		"{secureMetrics: true}":     {Path: "/healthz", Port: intstr.FromInt32(7951), Scheme: "HTTPS"},
	} {
		objects := renderObjects(t, deploymentValues+"config: {http: "+http+"}")
		container := podSpecs(t, objects)["unstale"].Containers[0]
		framework.Equal(t, *container.ReadinessProbe.HTTPGet, want)
		framework.Equal(t, *container.LivenessProbe.HTTPGet, want)
		if got := agentConfigText(t, objects); !strings.Contains(got, "metricsAddress: :"+want.Port.String()) {
			t.Errorf("the agent does not listen on port %s of the pod:\n%s", &want.Port, got)
		}
	}
}

func TestDeploymentInvalidValues(t *testing.T) {
	for values, wantErr := range map[string]string{
		"config: {entries: [{" + untrustedWidgets + ", clearOnStop: true}]}": "clearOnStop in target widgets",

		"config: {kernel: {}}":                               "config.kernel",
		"config: {presets: [aws-network-policy]}":            "a preset with kernel tables",
		"config: {nodeRecovery: {}}":                         "config.nodeRecovery",
		"windows: {enabled: true}":                           "windows.enabled",
		"config: {gossip: {port: 1234}}":                     "config.gossip",
		"gossip: {existingSecret: a}":                        "gossip.existingSecret",
		`config: {http: {metricsAddress: ""}}`:               "that the kubelet can probe",
		`config: {http: {metricsAddress: "127.0.0.1:7951"}}`: "that the kubelet can probe",
		`config: {http: {metricsAddress: "localhost:7951"}}`: "that the kubelet can probe",
		`config: {http: {metricsAddress: "[::1]:7951"}}`:     "that the kubelet can probe",
	} {
		t.Run(values, func(t *testing.T) { assertRejected(t, wantErr, deploymentValues+values) })
	}
}

// TestDeployment runs the agent with the rendered configuration, and the token of a pod in a restricted namespace. The target
// is untrusted, so the agent must remove the entry of the Node whose deletion it sees, and keep the unknown name.
func TestDeployment(t *testing.T) {
	values := deploymentValues + "config: {enforce: [widgets], gracePeriod: 1s, sweepInterval: 2s, presets: [], entries: [{" + untrustedWidgets + "}]}"
	c := installChart(t, apiserver.Start(t), values)
	c.CreateNodes(t, "self", "deleted")
	c.Apply(t, "here", "{apiVersion: chart.test/v1, kind: Widget, metadata: {name: a}, status: {nodes: {self: {}, deleted: {}, unknown: {}}}}")

	podManifest := func(objects []*unstructured.Unstructured) string {
		pod := corev1.Pod{TypeMeta: metav1.TypeMeta{APIVersion: "v1", Kind: "Pod"}, Spec: *podSpecs(t, objects)["unstale"]}
		pod.Name, pod.Spec.NodeName = "a", "self"
		return toYAML(t, pod)
	}
	c.Apply(t, "", "{apiVersion: v1, kind: Namespace, metadata: {name: unstale, labels: {pod-security.kubernetes.io/enforce: restricted}}}")
	hostPod := podManifest(renderObjects(t, ""))
	apiserver.Eventually(t, "Pod Security admission to reject the DaemonSet's pod", func() error {
		if err := c.DryRun(t, "unstale", hostPod); err == nil || !strings.Contains(err.Error(), "violates PodSecurity") {
			return fmt.Errorf("got the result %w", err)
		}
		return nil
	})
	api := c.Token(t, "unstale", "unstale", c.Apply(t, "unstale", podManifest(c.objects))[0])

	// Wait for the RBAC rules and the admission policies to take effect.
	for _, path := range c.agentReadPaths(t) {
		getRequest(path).waitUntilAllowed(t, api)
	}
	addEntry := patchRequest("/apis/chart.test/v1/namespaces/here/widgets/a/status", `{"status": {"nodes": {"new": {}}}}`)
	addEntry.waitUntilForbidden(t, api, "may only be removed")

	// An address of its own stands in for the pod's network namespace, so that no port collides.
	ip := apiserver.LoopbackIP()
	text := strings.NewReplacer("127.0.0.1", ip, "metricsAddress: :7951", "metricsAddress: "+ip+":7951\n  debugAddress: "+ip+":7950").
		Replace(agentConfigText(t, c.objects))
	configFile := filepath.Join(t.TempDir(), "unstale.yaml")
	writeFile(t, configFile, text)
	core, logs := observer.New(zap.InfoLevel)
	a, err := agent.New(agent.Options{
		ConfigFile: configFile, Node: "self", Role: gossip.RoleAgent, Version: "test", API: api, UserAgent: "unstale-test", Log: zap.New(core),
	})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- a.Run(ctx) }()
	defer func() {
		cancel()
		if err := <-done; err != nil {
			t.Errorf("agent failed: %v", err)
		}
		assertNoDenials(t, logs)
	}()

	apiserver.Eventually(t, "the SweepReport to be Ready", func() error { return c.checkReportIsComplete(t, []string{"self"}) })
	c.DeleteNode(t, "deleted")
	apiserver.Eventually(t, "only the deleted Node's entry to be removed", func() error {
		nodes, _, _ := unstructured.NestedMap(c.Get(t, c.config.StatusTargets()[0].Resource, "here", "a").Object, "status", "nodes")
		if got := slices.Sorted(maps.Keys(nodes)); !slices.Equal(got, []string{"self", "unknown"}) {
			return fmt.Errorf("got the entries %v", got)
		}
		return nil
	})
	runCLI(t, c.Kubeconfig, "status", "--exit-code") // fails unless the report is Healthy
}
