apiVersion: nfd.k8s-sigs.io/v1alpha1
kind: NodeFeature
metadata: {name: worker-1, namespace: node-feature-discovery, labels: {nfd.node.kubernetes.io/node-name: worker-1}}
spec: {}
---
apiVersion: nfd.k8s-sigs.io/v1alpha1
kind: NodeFeature
metadata: {name: worker-2, namespace: node-feature-discovery, labels: {nfd.node.kubernetes.io/node-name: worker-2}}
spec: {}
---
apiVersion: nfd.k8s-sigs.io/v1alpha1
kind: NodeFeature
metadata: {name: worker-10, namespace: node-feature-discovery, labels: {nfd.node.kubernetes.io/node-name: worker-10}}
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
metadata: {name: worker-1}
topologyPolicies: [SingleNUMANodePodLevel]
zones: [{name: node-0, type: Node}]
---
apiVersion: topology.node.k8s.io/v1alpha2
kind: NodeResourceTopology
metadata: {name: worker-2}
topologyPolicies: [SingleNUMANodePodLevel]
zones: [{name: node-0, type: Node}]
---
apiVersion: topology.node.k8s.io/v1alpha2
kind: NodeResourceTopology
metadata: {name: worker-10}
topologyPolicies: [SingleNUMANodePodLevel]
zones: [{name: node-0, type: Node}]
