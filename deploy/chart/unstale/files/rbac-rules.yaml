# Written by make generate; do not edit.
access:
- apiGroups:
  - authentication.k8s.io
  resources:
  - tokenreviews
  verbs:
  - create
- apiGroups:
  - authorization.k8s.io
  resources:
  - subjectaccessreviews
  verbs:
  - create
entries Enforce:
- apiGroups:
  - GROUP
  namespace: NAMESPACE
  resources:
  - RESOURCE
  verbs:
  - get
  - list
- apiGroups:
  - GROUP
  namespace: NAMESPACE
  resources:
  - RESOURCE/status
  verbs:
  - patch
entries Enforce named:
- apiGroups:
  - GROUP
  namespace: NAMESPACE
  resourceNames:
  - NAMES
  resources:
  - RESOURCE
  verbs:
  - get
- apiGroups:
  - GROUP
  namespace: NAMESPACE
  resourceNames:
  - NAMES
  resources:
  - RESOURCE/status
  verbs:
  - patch
entries Report:
- apiGroups:
  - GROUP
  namespace: NAMESPACE
  resources:
  - RESOURCE
  verbs:
  - get
  - list
entries Report named:
- apiGroups:
  - GROUP
  namespace: NAMESPACE
  resourceNames:
  - NAMES
  resources:
  - RESOURCE
  verbs:
  - get
infrastructure:
- apiGroups:
  - GROUP
  namespace: NAMESPACE
  resources:
  - RESOURCE
  verbs:
  - get
  - list
kernel:
- apiGroups:
  - ""
  resources:
  - pods
  verbs:
  - get
  - list
  - watch
- apiGroups:
  - ""
  resources:
  - nodes
  verbs:
  - get
kernel on Windows:
- apiGroups:
  - networking.k8s.io
  resources:
  - networkpolicies
  verbs:
  - list
livenessSource pods:
- apiGroups:
  - ""
  namespace: NAMESPACE
  resources:
  - pods
  verbs:
  - list
  - watch
metadata entries Enforce:
- apiGroups:
  - GROUP
  namespace: NAMESPACE
  resources:
  - RESOURCE
  verbs:
  - get
  - list
- apiGroups:
  - GROUP
  namespace: NAMESPACE
  resources:
  - RESOURCE
  verbs:
  - patch
metadata entries Enforce named:
- apiGroups:
  - GROUP
  namespace: NAMESPACE
  resourceNames:
  - NAMES
  resources:
  - RESOURCE
  verbs:
  - get
- apiGroups:
  - GROUP
  namespace: NAMESPACE
  resourceNames:
  - NAMES
  resources:
  - RESOURCE
  verbs:
  - patch
metadata entries Report:
- apiGroups:
  - GROUP
  namespace: NAMESPACE
  resources:
  - RESOURCE
  verbs:
  - get
  - list
metadata entries Report named:
- apiGroups:
  - GROUP
  namespace: NAMESPACE
  resourceNames:
  - NAMES
  resources:
  - RESOURCE
  verbs:
  - get
nodeRecovery Enforce:
- apiGroups:
  - ""
  resources:
  - nodes
  verbs:
  - patch
nodeRecovery Enforce elsewhere:
- apiGroups:
  - ""
  resources:
  - nodes
  verbs:
  - patch
nodeRecovery Enforce prune:
- apiGroups:
  - ""
  resources:
  - nodes
  verbs:
  - patch
  - delete
- apiGroups:
  - coordination.k8s.io
  namespace: kube-node-lease
  resources:
  - leases
  verbs:
  - get
- apiGroups:
  - storage.k8s.io
  resources:
  - volumeattachments
  verbs:
  - list
- apiGroups:
  - cluster.x-k8s.io
  resources:
  - machines
  verbs:
  - get
- apiGroups:
  - infrastructure.cluster.x-k8s.io
  resources:
  - '*'
  verbs:
  - get
nodeRecovery Enforce prune elsewhere:
- apiGroups:
  - ""
  resources:
  - nodes
  verbs:
  - patch
  - delete
- apiGroups:
  - coordination.k8s.io
  namespace: kube-node-lease
  resources:
  - leases
  verbs:
  - get
- apiGroups:
  - storage.k8s.io
  resources:
  - volumeattachments
  verbs:
  - list
nodeRecovery Enforce taint:
- apiGroups:
  - ""
  resources:
  - nodes
  verbs:
  - patch
- apiGroups:
  - coordination.k8s.io
  namespace: kube-node-lease
  resources:
  - leases
  verbs:
  - get
- apiGroups:
  - cluster.x-k8s.io
  resources:
  - machines
  verbs:
  - get
- apiGroups:
  - infrastructure.cluster.x-k8s.io
  resources:
  - '*'
  verbs:
  - get
nodeRecovery Enforce taint elsewhere:
- apiGroups:
  - ""
  resources:
  - nodes
  verbs:
  - patch
- apiGroups:
  - coordination.k8s.io
  namespace: kube-node-lease
  resources:
  - leases
  verbs:
  - get
nodeRecovery Enforce taint prune:
- apiGroups:
  - ""
  resources:
  - nodes
  verbs:
  - patch
  - delete
- apiGroups:
  - coordination.k8s.io
  namespace: kube-node-lease
  resources:
  - leases
  verbs:
  - get
- apiGroups:
  - storage.k8s.io
  resources:
  - volumeattachments
  verbs:
  - list
- apiGroups:
  - cluster.x-k8s.io
  resources:
  - machines
  verbs:
  - get
- apiGroups:
  - infrastructure.cluster.x-k8s.io
  resources:
  - '*'
  verbs:
  - get
nodeRecovery Enforce taint prune elsewhere:
- apiGroups:
  - ""
  resources:
  - nodes
  verbs:
  - patch
  - delete
- apiGroups:
  - coordination.k8s.io
  namespace: kube-node-lease
  resources:
  - leases
  verbs:
  - get
- apiGroups:
  - storage.k8s.io
  resources:
  - volumeattachments
  verbs:
  - list
nodeRecovery Report: []
nodeRecovery Report elsewhere: []
nodeRecovery Report prune:
- apiGroups:
  - coordination.k8s.io
  namespace: kube-node-lease
  resources:
  - leases
  verbs:
  - get
- apiGroups:
  - storage.k8s.io
  resources:
  - volumeattachments
  verbs:
  - list
- apiGroups:
  - cluster.x-k8s.io
  resources:
  - machines
  verbs:
  - get
- apiGroups:
  - infrastructure.cluster.x-k8s.io
  resources:
  - '*'
  verbs:
  - get
nodeRecovery Report prune elsewhere:
- apiGroups:
  - coordination.k8s.io
  namespace: kube-node-lease
  resources:
  - leases
  verbs:
  - get
- apiGroups:
  - storage.k8s.io
  resources:
  - volumeattachments
  verbs:
  - list
nodeRecovery Report taint:
- apiGroups:
  - coordination.k8s.io
  namespace: kube-node-lease
  resources:
  - leases
  verbs:
  - get
- apiGroups:
  - cluster.x-k8s.io
  resources:
  - machines
  verbs:
  - get
- apiGroups:
  - infrastructure.cluster.x-k8s.io
  resources:
  - '*'
  verbs:
  - get
nodeRecovery Report taint elsewhere:
- apiGroups:
  - coordination.k8s.io
  namespace: kube-node-lease
  resources:
  - leases
  verbs:
  - get
nodeRecovery Report taint prune:
- apiGroups:
  - coordination.k8s.io
  namespace: kube-node-lease
  resources:
  - leases
  verbs:
  - get
- apiGroups:
  - storage.k8s.io
  resources:
  - volumeattachments
  verbs:
  - list
- apiGroups:
  - cluster.x-k8s.io
  resources:
  - machines
  verbs:
  - get
- apiGroups:
  - infrastructure.cluster.x-k8s.io
  resources:
  - '*'
  verbs:
  - get
nodeRecovery Report taint prune elsewhere:
- apiGroups:
  - coordination.k8s.io
  namespace: kube-node-lease
  resources:
  - leases
  verbs:
  - get
- apiGroups:
  - storage.k8s.io
  resources:
  - volumeattachments
  verbs:
  - list
nodes:
- apiGroups:
  - ""
  resources:
  - nodes
  verbs:
  - get
  - list
  - watch
objects Enforce:
- apiGroups:
  - GROUP
  namespace: NAMESPACE
  resources:
  - RESOURCE
  verbs:
  - list
  - delete
- apiGroups:
  - ""
  namespace: NAMESPACE
  resources:
  - pods
  verbs:
  - get
objects Report:
- apiGroups:
  - GROUP
  namespace: NAMESPACE
  resources:
  - RESOURCE
  verbs:
  - list
- apiGroups:
  - ""
  namespace: NAMESPACE
  resources:
  - pods
  verbs:
  - get
