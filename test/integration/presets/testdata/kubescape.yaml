apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: cloudproviderinfos.hostdata.kubescape.cloud, annotations: {api-approved.kubernetes.io: "unapproved, for tests only"}}
spec:
  group: hostdata.kubescape.cloud
  scope: Cluster
  names: {plural: cloudproviderinfos, singular: cloudproviderinfo, kind: CloudProviderInfo, listKind: CloudProviderInfoList}
  versions:
  - name: v1beta1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema: {type: object, properties: {spec: {type: object, x-kubernetes-preserve-unknown-fields: true}, status: {type: object, x-kubernetes-preserve-unknown-fields: true}}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: cniinfos.hostdata.kubescape.cloud, annotations: {api-approved.kubernetes.io: "unapproved, for tests only"}}
spec:
  group: hostdata.kubescape.cloud
  scope: Cluster
  names: {plural: cniinfos, singular: cniinfo, kind: CNIInfo, listKind: CNIInfoList}
  versions:
  - name: v1beta1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema: {type: object, properties: {spec: {type: object, x-kubernetes-preserve-unknown-fields: true}, status: {type: object, x-kubernetes-preserve-unknown-fields: true}}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: controlplaneinfos.hostdata.kubescape.cloud, annotations: {api-approved.kubernetes.io: "unapproved, for tests only"}}
spec:
  group: hostdata.kubescape.cloud
  scope: Cluster
  names: {plural: controlplaneinfos, singular: controlplaneinfo, kind: ControlPlaneInfo, listKind: ControlPlaneInfoList}
  versions:
  - name: v1beta1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema: {type: object, properties: {spec: {type: object, x-kubernetes-preserve-unknown-fields: true}, status: {type: object, x-kubernetes-preserve-unknown-fields: true}}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: kernelversions.hostdata.kubescape.cloud, annotations: {api-approved.kubernetes.io: "unapproved, for tests only"}}
spec:
  group: hostdata.kubescape.cloud
  scope: Cluster
  names: {plural: kernelversions, singular: kernelversion, kind: KernelVersion, listKind: KernelVersionList}
  versions:
  - name: v1beta1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema: {type: object, properties: {spec: {type: object, x-kubernetes-preserve-unknown-fields: true}, status: {type: object, x-kubernetes-preserve-unknown-fields: true}}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: kubeletinfos.hostdata.kubescape.cloud, annotations: {api-approved.kubernetes.io: "unapproved, for tests only"}}
spec:
  group: hostdata.kubescape.cloud
  scope: Cluster
  names: {plural: kubeletinfos, singular: kubeletinfo, kind: KubeletInfo, listKind: KubeletInfoList}
  versions:
  - name: v1beta1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema: {type: object, properties: {spec: {type: object, x-kubernetes-preserve-unknown-fields: true}, status: {type: object, x-kubernetes-preserve-unknown-fields: true}}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: kubeproxyinfos.hostdata.kubescape.cloud, annotations: {api-approved.kubernetes.io: "unapproved, for tests only"}}
spec:
  group: hostdata.kubescape.cloud
  scope: Cluster
  names: {plural: kubeproxyinfos, singular: kubeproxyinfo, kind: KubeProxyInfo, listKind: KubeProxyInfoList}
  versions:
  - name: v1beta1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema: {type: object, properties: {spec: {type: object, x-kubernetes-preserve-unknown-fields: true}, status: {type: object, x-kubernetes-preserve-unknown-fields: true}}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: linuxkernelvariables.hostdata.kubescape.cloud, annotations: {api-approved.kubernetes.io: "unapproved, for tests only"}}
spec:
  group: hostdata.kubescape.cloud
  scope: Cluster
  names: {plural: linuxkernelvariables, singular: linuxkernelvariables, kind: LinuxKernelVariables, listKind: LinuxKernelVariablesList}
  versions:
  - name: v1beta1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema: {type: object, properties: {spec: {type: object, x-kubernetes-preserve-unknown-fields: true}, status: {type: object, x-kubernetes-preserve-unknown-fields: true}}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: linuxsecurityhardeningstatuses.hostdata.kubescape.cloud, annotations: {api-approved.kubernetes.io: "unapproved, for tests only"}}
spec:
  group: hostdata.kubescape.cloud
  scope: Cluster
  names: {plural: linuxsecurityhardeningstatuses, singular: linuxsecurityhardeningstatus, kind: LinuxSecurityHardeningStatus, listKind: LinuxSecurityHardeningStatusList}
  versions:
  - name: v1beta1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema: {type: object, properties: {spec: {type: object, x-kubernetes-preserve-unknown-fields: true}, status: {type: object, x-kubernetes-preserve-unknown-fields: true}}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: openportslists.hostdata.kubescape.cloud, annotations: {api-approved.kubernetes.io: "unapproved, for tests only"}}
spec:
  group: hostdata.kubescape.cloud
  scope: Cluster
  names: {plural: openportslists, singular: openportslist, kind: OpenPortsList, listKind: OpenPortsListList}
  versions:
  - name: v1beta1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema: {type: object, properties: {spec: {type: object, x-kubernetes-preserve-unknown-fields: true}, status: {type: object, x-kubernetes-preserve-unknown-fields: true}}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: osreleasefiles.hostdata.kubescape.cloud, annotations: {api-approved.kubernetes.io: "unapproved, for tests only"}}
spec:
  group: hostdata.kubescape.cloud
  scope: Cluster
  names: {plural: osreleasefiles, singular: osreleasefile, kind: OsReleaseFile, listKind: OsReleaseFileList}
  versions:
  - name: v1beta1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema: {type: object, properties: {spec: {type: object, x-kubernetes-preserve-unknown-fields: true}, status: {type: object, x-kubernetes-preserve-unknown-fields: true}}}
---
apiVersion: hostdata.kubescape.cloud/v1beta1
kind: CloudProviderInfo
metadata: {name: worker-1}
spec: {nodeName: worker-1}
---
apiVersion: hostdata.kubescape.cloud/v1beta1
kind: CloudProviderInfo
metadata: {name: worker-2}
spec: {nodeName: worker-2}
---
apiVersion: hostdata.kubescape.cloud/v1beta1
kind: CloudProviderInfo
metadata: {name: worker-10}
spec: {nodeName: worker-10}
---
apiVersion: hostdata.kubescape.cloud/v1beta1
kind: CNIInfo
metadata: {name: worker-1}
spec: {nodeName: worker-1}
---
apiVersion: hostdata.kubescape.cloud/v1beta1
kind: CNIInfo
metadata: {name: worker-2}
spec: {nodeName: worker-2}
---
apiVersion: hostdata.kubescape.cloud/v1beta1
kind: CNIInfo
metadata: {name: worker-10}
spec: {nodeName: worker-10}
---
apiVersion: hostdata.kubescape.cloud/v1beta1
kind: ControlPlaneInfo
metadata: {name: worker-1}
spec: {nodeName: worker-1}
---
apiVersion: hostdata.kubescape.cloud/v1beta1
kind: ControlPlaneInfo
metadata: {name: worker-2}
spec: {nodeName: worker-2}
---
apiVersion: hostdata.kubescape.cloud/v1beta1
kind: ControlPlaneInfo
metadata: {name: worker-10}
spec: {nodeName: worker-10}
---
apiVersion: hostdata.kubescape.cloud/v1beta1
kind: KernelVersion
metadata: {name: worker-1}
spec: {nodeName: worker-1}
---
apiVersion: hostdata.kubescape.cloud/v1beta1
kind: KernelVersion
metadata: {name: worker-2}
spec: {nodeName: worker-2}
---
apiVersion: hostdata.kubescape.cloud/v1beta1
kind: KernelVersion
metadata: {name: worker-10}
spec: {nodeName: worker-10}
---
apiVersion: hostdata.kubescape.cloud/v1beta1
kind: KubeletInfo
metadata: {name: worker-1}
spec: {nodeName: worker-1}
---
apiVersion: hostdata.kubescape.cloud/v1beta1
kind: KubeletInfo
metadata: {name: worker-2}
spec: {nodeName: worker-2}
---
apiVersion: hostdata.kubescape.cloud/v1beta1
kind: KubeletInfo
metadata: {name: worker-10}
spec: {nodeName: worker-10}
---
apiVersion: hostdata.kubescape.cloud/v1beta1
kind: KubeProxyInfo
metadata: {name: worker-1}
spec: {nodeName: worker-1}
---
apiVersion: hostdata.kubescape.cloud/v1beta1
kind: KubeProxyInfo
metadata: {name: worker-2}
spec: {nodeName: worker-2}
---
apiVersion: hostdata.kubescape.cloud/v1beta1
kind: KubeProxyInfo
metadata: {name: worker-10}
spec: {nodeName: worker-10}
---
apiVersion: hostdata.kubescape.cloud/v1beta1
kind: LinuxKernelVariables
metadata: {name: worker-1}
spec: {nodeName: worker-1}
---
apiVersion: hostdata.kubescape.cloud/v1beta1
kind: LinuxKernelVariables
metadata: {name: worker-2}
spec: {nodeName: worker-2}
---
apiVersion: hostdata.kubescape.cloud/v1beta1
kind: LinuxKernelVariables
metadata: {name: worker-10}
spec: {nodeName: worker-10}
---
apiVersion: hostdata.kubescape.cloud/v1beta1
kind: LinuxSecurityHardeningStatus
metadata: {name: worker-1}
spec: {nodeName: worker-1}
---
apiVersion: hostdata.kubescape.cloud/v1beta1
kind: LinuxSecurityHardeningStatus
metadata: {name: worker-2}
spec: {nodeName: worker-2}
---
apiVersion: hostdata.kubescape.cloud/v1beta1
kind: LinuxSecurityHardeningStatus
metadata: {name: worker-10}
spec: {nodeName: worker-10}
---
apiVersion: hostdata.kubescape.cloud/v1beta1
kind: OpenPortsList
metadata: {name: worker-1}
spec: {nodeName: worker-1}
---
apiVersion: hostdata.kubescape.cloud/v1beta1
kind: OpenPortsList
metadata: {name: worker-2}
spec: {nodeName: worker-2}
---
apiVersion: hostdata.kubescape.cloud/v1beta1
kind: OpenPortsList
metadata: {name: worker-10}
spec: {nodeName: worker-10}
---
apiVersion: hostdata.kubescape.cloud/v1beta1
kind: OsReleaseFile
metadata: {name: worker-1}
spec: {nodeName: worker-1}
---
apiVersion: hostdata.kubescape.cloud/v1beta1
kind: OsReleaseFile
metadata: {name: worker-2}
spec: {nodeName: worker-2}
---
apiVersion: hostdata.kubescape.cloud/v1beta1
kind: OsReleaseFile
metadata: {name: worker-10}
spec: {nodeName: worker-10}
