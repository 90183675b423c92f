//go:build linux && advice

package advice

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// scenario is a workload with one pod, on a Node whose machine is gone.
type scenario struct {
	workload, volume, toleration, state string

	*cluster
	node, namespace string
	// The pod template, which the operator may change.
	hasNodeName, isTolerant bool
}

// scenarios returns every combination of the factors, or a third of them that still has every pair.
func scenarios(all bool) (list []scenario) {
	for i, workload := range []string{"StatefulSet", "Deployment", "nodeName", "DaemonSet", "Job", "Pod", "operator"} {
		for j, volume := range []string{"none", "attached", "local", "provisioned"} {
			for k, toleration := range []string{"default", "tolerant"} {
				for l, state := range []string{"Unknown", "deleted", "terminating"} {
					if all || (i+j+k)%3 == l {
						id := fmt.Sprint(1000*i + 100*j + 10*k + l + 1111)
						list = append(list, scenario{workload: workload, volume: volume, toleration: toleration, state: state, node: "dead-" + id, namespace: "team-" + id})
					}
				}
			}
		}
	}
	return list
}

func (s *scenario) name() string {
	return strings.Join([]string{s.workload, s.volume, s.toleration, s.state}, "-")
}

// setUp runs the workload on its Node, and then loses the machine.
func (s *scenario) setUp(t *testing.T) {
	var finalizer string
	if s.state == "terminating" {
		finalizer = "example.com/termination" // no controller removes it
	}
	s.addNode(t, s.node, s.namespace, finalizer)
	s.addNamespace(t)
	if s.volume != "none" {
		s.addVolume(t)
	}
	s.hasNodeName, s.isTolerant = s.workload == "nodeName", s.toleration == "tolerant"
	s.Apply(t, s.namespace, s.workloadManifest())
	var pod *corev1.Pod
	waitFor(t, "the pod to run", func() bool {
		all := s.pods()
		i := slices.IndexFunc(all, func(p *corev1.Pod) bool { return p.Spec.NodeName == s.node && p.Status.Phase == corev1.PodRunning })
		if i >= 0 {
			pod = all[i]
		}
		return pod != nil
	})

	// With two Ready Nodes for each dead one, there is no outage.
	for _, suffix := range []string{"a", "b"} {
		s.addNode(t, strings.Replace(s.node, "dead", "ready", 1)+suffix, s.namespace, "")
	}
	s.powerOff(t, s.node)
	waitFor(t, "Kubernetes to taint the Node as unreachable", func() bool {
		return slices.ContainsFunc(s.nodes(), func(n *corev1.Node) bool {
			return n.Name == s.node && len(n.Spec.Taints) == 2 && // NoSchedule and NoExecute
				n.Spec.Taints[0].Key == corev1.TaintNodeUnreachable && n.Spec.Taints[1].Key == corev1.TaintNodeUnreachable
		})
	})
	// Kubernetes evicts such a pod after five minutes, but a cloud provider deletes a Node sooner.
	if s.state != "deleted" && !s.isTolerant && s.workload != "DaemonSet" {
		must(t, s.Dynamic().Resource(pods).Namespace(s.namespace).Delete(t.Context(), pod.Name, metav1.DeleteOptions{}))
	}
	if s.state != "Unknown" {
		must(t, s.Dynamic().Resource(nodes).Delete(t.Context(), s.node, metav1.DeleteOptions{}))
	}
}

func (s *scenario) addNamespace(t *testing.T) {
	s.Apply(t, s.namespace, `{apiVersion: v1, kind: Namespace, metadata: {name: `+s.namespace+`}}
---
{apiVersion: v1, kind: ServiceAccount, metadata: {name: default}, automountServiceAccountToken: false}`)
}

// addVolume creates a volume that is named after the namespace, and its claim. It binds them too, because the controller
// manager binds one claim at a time, which takes minutes on a busy machine.
func (s *scenario) addVolume(t *testing.T) {
	affinity := `, nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [` + s.node + `]}]}]}}`
	var metadata, source string
	switch s.volume {
	case "attached":
		source = `csi: {driver: ` + diskDriver + `, volumeHandle: ` + s.namespace + `}`
	case "local":
		source = `local: {path: /data}` + affinity
	case "provisioned": // only the provisioner on the dead Node would remove the finalizer
		metadata = `finalizers: [external-provisioner.volume.kubernetes.io/finalizer], annotations: {pv.kubernetes.io/provisioned-by: ` + localDriver + `}`
		source = `persistentVolumeReclaimPolicy: Delete, csi: {driver: ` + localDriver + `, volumeHandle: ` + s.namespace + `}` + affinity
	}
	claim := s.Apply(t, s.namespace, `{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data-app-0},
		spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}, volumeName: `+s.namespace+`}}`)[0]
	s.Apply(t, "", fmt.Sprintf(`{apiVersion: v1, kind: PersistentVolume, metadata: {name: %[1]s, %[2]s},
		spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], claimRef: {namespace: %[1]s, name: data-app-0, uid: %[3]q}, %[4]s}}`,
		s.namespace, metadata, claim.GetUID(), source))
	must(t, s.patch(t.Context(), volumes, "", s.namespace, `{"status": {"phase": "Bound"}}`, "status"))
	must(t, s.patch(t.Context(), claims, s.namespace, claim.GetName(), `{"metadata": {"annotations": {"pv.kubernetes.io/bind-completed": "yes"}},
		"status": {"phase": "Bound", "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}}}`, "status"))
	waitFor(t, "the volume to be cached", func() bool { return s.objects()[ref{volumes, "", s.namespace}] != nil })
}

// workloadManifest returns the workload. Its pods prefer the dead Node, so a replacement returns there whenever it can.
func (s *scenario) workloadManifest() string {
	pod := fmt.Sprintf(`nodeSelector: {pool: %s}, affinity: {nodeAffinity: {preferredDuringSchedulingIgnoredDuringExecution: [
		{weight: 100, preference: {matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [%s]}]}}]}}`, s.namespace, s.node)
	if s.hasNodeName {
		pod += `, nodeName: ` + s.node
	}
	if s.isTolerant {
		pod += `, tolerations: [{operator: Exists}]`
	}
	var mounts, claimTemplates string
	if s.volume != "none" {
		mounts = `{name: data, mountPath: /data}`
		if s.workload == "StatefulSet" {
			claimTemplates = `volumeClaimTemplates: [{metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}]`
		} else {
			pod += `, volumes: [{name: data, persistentVolumeClaim: {claimName: data-app-0}}]`
		}
	}
	pod += `, containers: [{name: main, image: none, volumeMounts: [` + mounts + `]}]`

	switch s.workload {
	case "Pod":
		return `{apiVersion: v1, kind: Pod, metadata: {name: app}, spec: {` + pod + `}}`
	case "operator":
		return `{apiVersion: operator.example.com/v1, kind: Instance, metadata: {name: app}, spec: {template: {spec: {` + pod + `}}}}`
	case "Job":
		return `{apiVersion: batch/v1, kind: Job, metadata: {name: app}, spec: {template: {spec: {restartPolicy: Never, ` + pod + `}}}}`
	}
	return fmt.Sprintf(`{apiVersion: apps/v1, kind: %s, metadata: {name: app},
		spec: {selector: {matchLabels: {app: app}}, template: {metadata: {labels: {app: app}}, spec: {%s}}, %s}}`, s.kind(), pod, claimTemplates)
}

func (s *scenario) kind() string { return strings.Replace(s.workload, "nodeName", "Deployment", 1) }
