apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: seccompprofiles.security-profiles-operator.x-k8s.io}
spec:
  group: security-profiles-operator.x-k8s.io
  scope: Cluster
  names: {plural: seccompprofiles, singular: seccompprofile, kind: SeccompProfile, listKind: SeccompProfileList}
  versions:
  - name: v1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: selinuxprofiles.security-profiles-operator.x-k8s.io}
spec:
  group: security-profiles-operator.x-k8s.io
  scope: Cluster
  names: {plural: selinuxprofiles, singular: selinuxprofile, kind: SelinuxProfile, listKind: SelinuxProfileList}
  versions:
  - name: v1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: rawselinuxprofiles.security-profiles-operator.x-k8s.io}
spec:
  group: security-profiles-operator.x-k8s.io
  scope: Cluster
  names: {plural: rawselinuxprofiles, singular: rawselinuxprofile, kind: RawSelinuxProfile, listKind: RawSelinuxProfileList}
  versions:
  - name: v1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: apparmorprofiles.security-profiles-operator.x-k8s.io}
spec:
  group: security-profiles-operator.x-k8s.io
  scope: Cluster
  names: {plural: apparmorprofiles, singular: apparmorprofile, kind: AppArmorProfile, listKind: AppArmorProfileList}
  versions:
  - name: v1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}
---
apiVersion: security-profiles-operator.x-k8s.io/v1
kind: SeccompProfile
metadata:
  name: default
  finalizers:
  - worker-1-deleted
  - worker-10-deleted
  - worker-2-deleted
  - in-use-by-active-pods
  - example.com/of-no-node-deleted
spec: {}
---
apiVersion: security-profiles-operator.x-k8s.io/v1
kind: SelinuxProfile
metadata:
  name: default
  finalizers:
  - worker-1-deleted
  - worker-10-deleted
  - worker-2-deleted
spec: {}
---
apiVersion: security-profiles-operator.x-k8s.io/v1
kind: RawSelinuxProfile
metadata:
  name: default
  finalizers:
  - worker-1-deleted
  - worker-10-deleted
  - worker-2-deleted
spec: {}
---
apiVersion: security-profiles-operator.x-k8s.io/v1
kind: AppArmorProfile
metadata:
  name: default
  finalizers:
  - worker-1-deleted
  - worker-10-deleted
  - worker-2-deleted
spec: {}
