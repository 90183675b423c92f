# The garbage collector has dropped the reference to the pod of worker-10.
apiVersion: nfd.k8s-sigs.io/v1alpha1
kind: NodeFeature
metadata: {name: worker-1, namespace: node-feature-discovery, labels: {nfd.node.kubernetes.io/node-name: worker-1}, ownerReferences: [{apiVersion: v1, kind: Pod, name: nfd-worker-a, uid: pod-uid}, {apiVersion: apps/v1, kind: DaemonSet, name: nfd-worker, uid: daemonset-uid}]}
spec: {}
---
apiVersion: nfd.k8s-sigs.io/v1alpha1
kind: NodeFeature
metadata: {name: worker-2, namespace: node-feature-discovery, labels: {nfd.node.kubernetes.io/node-name: worker-2}, ownerReferences: [{apiVersion: v1, kind: Pod, name: nfd-worker-b, uid: pod-uid}, {apiVersion: apps/v1, kind: DaemonSet, name: nfd-worker, uid: daemonset-uid}]}
spec: {}
---
apiVersion: nfd.k8s-sigs.io/v1alpha1
kind: NodeFeature
metadata: {name: worker-10, namespace: node-feature-discovery, labels: {nfd.node.kubernetes.io/node-name: worker-10}, ownerReferences: [{apiVersion: apps/v1, kind: DaemonSet, name: nfd-worker, uid: daemonset-uid}]}
spec: {}
---
apiVersion: nfd.k8s-sigs.io/v1alpha1
kind: NodeFeatureGroup
metadata: {name: gpu, namespace: node-feature-discovery}
spec: {featureGroupRules: []}
status: {nodes: [{name: worker-1}, {name: worker-2}, {name: worker-10}]}
---
apiVersion: topology.node.k8s.io/v1alpha2
kind: NodeResourceTopology
metadata: {name: worker-1, ownerReferences: [{apiVersion: v1, kind: Namespace, name: node-feature-discovery, uid: namespace-uid}]}
topologyPolicies: [SingleNUMANodePodLevel]
zones: [{name: node-0, type: Node}]
---
apiVersion: topology.node.k8s.io/v1alpha2
kind: NodeResourceTopology
metadata: {name: worker-2, ownerReferences: [{apiVersion: v1, kind: Namespace, name: node-feature-discovery, uid: namespace-uid}]}
topologyPolicies: [SingleNUMANodePodLevel]
zones: [{name: node-0, type: Node}]
---
apiVersion: topology.node.k8s.io/v1alpha2
kind: NodeResourceTopology
metadata: {name: worker-10, ownerReferences: [{apiVersion: v1, kind: Namespace, name: node-feature-discovery, uid: namespace-uid}]}
topologyPolicies: [SingleNUMANodePodLevel]
zones: [{name: node-0, type: Node}]
