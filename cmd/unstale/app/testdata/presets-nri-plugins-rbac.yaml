apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: unstale-nri-plugins
rules:
- apiGroups:
  - ""
  resources:
  - nodes
  verbs:
  - get
  - list
  - watch
- apiGroups:
  - ""
  resourceNames:
  - kube-system
  resources:
  - namespaces
  verbs:
  - get
- apiGroups:
  - unstale.dev
  resources:
  - sweepreports
  verbs:
  - get
  - list
- apiGroups:
  - ""
  resourceNames:
  - unstale
  resources:
  - configmaps
  verbs:
  - get
- apiGroups:
  - config.nri
  resources:
  - topologyawarepolicies
  verbs:
  - get
  - list
- apiGroups:
  - config.nri
  resources:
  - topologyawarepolicies/status
  verbs:
  - patch
- apiGroups:
  - apiextensions.k8s.io
  resourceNames:
  - topologyawarepolicies.config.nri
  resources:
  - customresourcedefinitions
  verbs:
  - get
- apiGroups:
  - config.nri
  resources:
  - balloonspolicies
  verbs:
  - get
  - list
- apiGroups:
  - config.nri
  resources:
  - balloonspolicies/status
  verbs:
  - patch
- apiGroups:
  - apiextensions.k8s.io
  resourceNames:
  - balloonspolicies.config.nri
  resources:
  - customresourcedefinitions
  verbs:
  - get
- apiGroups:
  - config.nri
  resources:
  - templatepolicies
  verbs:
  - get
  - list
- apiGroups:
  - config.nri
  resources:
  - templatepolicies/status
  verbs:
  - patch
- apiGroups:
  - apiextensions.k8s.io
  resourceNames:
  - templatepolicies.config.nri
  resources:
  - customresourcedefinitions
  verbs:
  - get
- apiGroups:
  - topology.node.k8s.io
  resources:
  - noderesourcetopologies
  verbs:
  - list
  - get
  - delete
- apiGroups:
  - apiextensions.k8s.io
  resourceNames:
  - noderesourcetopologies.topology.node.k8s.io
  resources:
  - customresourcedefinitions
  verbs:
  - get
- apiGroups:
  - config.nri
  resources:
  - topologyawarepolicies
  verbs:
  - list
- apiGroups:
  - config.nri
  resources:
  - balloonspolicies
  verbs:
  - list
- apiGroups:
  - config.nri
  resources:
  - templatepolicies
  verbs:
  - list
