# Written by make generate; do not edit.
aws-network-policy:
  bpfMaps:
  - aws-policy-ingress
  - aws-policy-egress
  - aws-policy-connections
  reportOnly:
  - aws-policy-ingress
  - aws-policy-egress
  summary: Entries of the AWS network policy agent's BPF maps for released pod IPs.
    Only connections are removed; policy maps are report-only.
azure-npm:
  ipsets:
  - npm-pods
  summary: Members of Azure Network Policy Manager's ipsets for released pod IPs.
calico:
  bpfMaps:
  - calico-routes
  - calico-ip-sets
  - calico-named-ports
  ipsets:
  - calico-pods
  reportOnly:
  - calico-pods
  - calico-ip-sets
  - calico-named-ports
  summary: Entries of Calico's ipsets and BPF maps for released pod IPs. Only routes
    are removed; IP sets are report-only.
calico-ipam:
  group: crd.projectcalico.org
  objects:
  - deletesPerSecond: 20
    keepIf:
      annotation: ""
      value: ""
    labelSelector: ""
    livenessSource:
      node: {}
    mode: Report
    name: calico-block-affinities
    namespace: ""
    nodeName:
      field: spec.node
      label: ""
      pattern: ""
    resource:
      group: crd.projectcalico.org
      resource: blockaffinities
      version: v1
    trusted: false
  summary: 'Blocks of addresses that are still a gone node''s: for clusters with Calico''s
    IPAM. Only reported, as half a change of them gives two pods one address.'
cilium:
  bpfMaps:
  - cilium-lxc
  - cilium-ipcache
  reportOnly:
  - cilium-ipcache
  summary: Entries of Cilium's endpoint and ipcache maps for released pod IPs. Only
    endpoints are removed; ipcache is report-only.
cilium-legacy:
  entries:
  - clearOnStop: false
    livenessSource:
      node: {}
    mode: Enforce
    name: cilium-network-policies
    namespace: ""
    paths:
    - nodeField: ""
      path: status.nodes
      pattern: ""
    resource:
      group: cilium.io
      resource: ciliumnetworkpolicies
      version: v2
    trusted: true
  - clearOnStop: false
    livenessSource:
      node: {}
    mode: Enforce
    name: cilium-clusterwide-network-policies
    namespace: ""
    paths:
    - nodeField: ""
      path: status.nodes
      pattern: ""
    resource:
      group: cilium.io
      resource: ciliumclusterwidenetworkpolicies
      version: v2
    trusted: true
  summary: 'Keys of gone nodes in the status of Cilium''s network policies: for clusters
    that run, or once ran, a Cilium release whose agents write the state of each policy
    under their node''s name.'
cilium-nodes:
  group: cilium.io
  objects:
  - deletesPerSecond: 20
    keepIf:
      annotation: cilium.io/do-not-gc
      value: ""
    labelSelector: ""
    livenessSource:
      node: {}
    mode: Report
    name: cilium-nodes
    namespace: ""
    nodeName:
      field: ""
      label: ""
      name: {}
      pattern: ""
    resource:
      group: cilium.io
      resource: ciliumnodes
      version: v2
    trusted: true
  summary: 'CiliumNodes of gone nodes: only reported, as Cilium''s operator removes
    them itself.'
csi-capacities:
  objects:
  - deletesPerSecond: 20
    keepIf:
      annotation: ""
      value: ""
    labelSelector: csi.storage.k8s.io/managed-by,csi.storage.k8s.io/managed-by!=external-provisioner
    livenessSource:
      node: {}
    mode: Enforce
    name: csi-capacities-scylla
    namespace: ""
    nodeName:
      field: nodeTopology.matchLabels[local.csi.scylladb.com/node]
      label: ""
      pattern: ""
    resource:
      group: storage.k8s.io
      resource: csistoragecapacities
      version: v1
    trusted: true
  - deletesPerSecond: 20
    keepIf:
      annotation: ""
      value: ""
    labelSelector: csi.storage.k8s.io/managed-by,csi.storage.k8s.io/managed-by!=external-provisioner
    livenessSource:
      node: {}
    mode: Enforce
    name: csi-capacities-azure
    namespace: ""
    nodeName:
      field: nodeTopology.matchLabels[topology.localdisk.csi.acstor.io/node]
      label: ""
      pattern: ""
    resource:
      group: storage.k8s.io
      resource: csistoragecapacities
      version: v1
    trusted: true
  - deletesPerSecond: 20
    keepIf:
      annotation: ""
      value: ""
    labelSelector: csi.storage.k8s.io/managed-by,csi.storage.k8s.io/managed-by!=external-provisioner
    livenessSource:
      node: {}
    mode: Enforce
    name: csi-capacities-hostpath
    namespace: ""
    nodeName:
      field: nodeTopology.matchLabels[topology.hostpath.csi/node]
      label: ""
      pattern: ""
    resource:
      group: storage.k8s.io
      resource: csistoragecapacities
      version: v1
    trusted: true
  summary: 'CSIStorageCapacities of gone nodes: for clusters with a CSI driver that
    provisions on each node, such as ScyllaDB''s and Azure''s local drivers.'
kruise:
  entries:
  - clearOnStop: false
    livenessSource:
      node: {}
    mode: Report
    name: kruise-placements
    namespace: ""
    paths:
    - nodeField: nodeName
      path: status.podStates
      pattern: ""
    resource:
      group: apps.kruise.io
      resource: persistentpodstates
      version: v1alpha1
    trusted: true
  group: apps.kruise.io
  summary: 'Placements in PersistentPodStates that name a gone node: for clusters
    that run OpenKruise. Only reported, as each also holds the pod''s annotations
    and zone.'
kserve:
  entries:
  - clearOnStop: false
    livenessSource:
      node: {}
    mode: Enforce
    name: kserve-model-caches
    namespace: ""
    paths:
    - nodeField: ""
      path: status.nodeStatus
      pattern: ""
    resource:
      group: serving.kserve.io
      resource: localmodelcaches
      version: v1alpha1
    trusted: true
  group: serving.kserve.io
  objects:
  - deletesPerSecond: 20
    keepIf:
      annotation: ""
      value: ""
    labelSelector: ""
    livenessSource:
      node: {}
    mode: Enforce
    name: kserve-model-nodes
    namespace: ""
    nodeName:
      field: ""
      label: ""
      name: {}
      pattern: ""
    resource:
      group: serving.kserve.io
      resource: localmodelnodes
      version: v1alpha1
    trusted: true
  summary: 'LocalModelNodes of gone nodes, with their pending download jobs, and their
    keys in the status of LocalModelCaches: for clusters that run KServe with local
    models.'
kube-router:
  ipsets:
  - kube-router-pods
  summary: Members of kube-router's NetworkPolicy ipsets for released pod IPs.
kubernetes:
  group: coordination.k8s.io
  objects:
  - deletesPerSecond: 20
    keepIf:
      annotation: ""
      value: ""
    labelSelector: '!k0s.k0sproject.io/lease-type'
    livenessSource:
      node: {}
    mode: Enforce
    name: node-leases
    namespace: kube-node-lease
    nodeName:
      field: ""
      label: ""
      name: {}
      pattern: ""
    resource:
      group: coordination.k8s.io
      resource: leases
      version: v1
    trusted: true
  - deletesPerSecond: 20
    keepIf:
      annotation: ""
      value: ""
    labelSelector: ""
    livenessSource:
      node: {}
    mode: Report
    name: csi-nodes
    namespace: ""
    nodeName:
      field: ""
      label: ""
      name: {}
      pattern: ""
    resource:
      group: storage.k8s.io
      resource: csinodes
      version: v1
    trusted: true
  - deletesPerSecond: 20
    keepIf:
      annotation: ""
      value: ""
    labelSelector: ""
    livenessSource:
      node: {}
    mode: Report
    name: resource-slices
    namespace: ""
    nodeName:
      field: spec.nodeName
      label: ""
      pattern: ""
    resource:
      group: resource.k8s.io
      resource: resourceslices
      version: v1
    trusted: true
  summary: 'What Kubernetes itself keeps for each node: the Leases of gone nodes go;
    CSINodes and ResourceSlices, which their Node owns, are only reported.'
kubescape:
  group: hostdata.kubescape.cloud
  objects:
  - deletesPerSecond: 20
    keepIf:
      annotation: ""
      value: ""
    labelSelector: ""
    livenessSource:
      node: {}
    mode: Enforce
    name: kubescape-cloudproviderinfos
    namespace: ""
    nodeName:
      field: ""
      label: ""
      name: {}
      pattern: ""
    resource:
      group: hostdata.kubescape.cloud
      resource: cloudproviderinfos
      version: v1beta1
    trusted: true
  - deletesPerSecond: 20
    keepIf:
      annotation: ""
      value: ""
    labelSelector: ""
    livenessSource:
      node: {}
    mode: Enforce
    name: kubescape-cniinfos
    namespace: ""
    nodeName:
      field: ""
      label: ""
      name: {}
      pattern: ""
    resource:
      group: hostdata.kubescape.cloud
      resource: cniinfos
      version: v1beta1
    trusted: true
  - deletesPerSecond: 20
    keepIf:
      annotation: ""
      value: ""
    labelSelector: ""
    livenessSource:
      node: {}
    mode: Enforce
    name: kubescape-controlplaneinfos
    namespace: ""
    nodeName:
      field: ""
      label: ""
      name: {}
      pattern: ""
    resource:
      group: hostdata.kubescape.cloud
      resource: controlplaneinfos
      version: v1beta1
    trusted: true
  - deletesPerSecond: 20
    keepIf:
      annotation: ""
      value: ""
    labelSelector: ""
    livenessSource:
      node: {}
    mode: Enforce
    name: kubescape-kernelversions
    namespace: ""
    nodeName:
      field: ""
      label: ""
      name: {}
      pattern: ""
    resource:
      group: hostdata.kubescape.cloud
      resource: kernelversions
      version: v1beta1
    trusted: true
  - deletesPerSecond: 20
    keepIf:
      annotation: ""
      value: ""
    labelSelector: ""
    livenessSource:
      node: {}
    mode: Enforce
    name: kubescape-kubeletinfos
    namespace: ""
    nodeName:
      field: ""
      label: ""
      name: {}
      pattern: ""
    resource:
      group: hostdata.kubescape.cloud
      resource: kubeletinfos
      version: v1beta1
    trusted: true
  - deletesPerSecond: 20
    keepIf:
      annotation: ""
      value: ""
    labelSelector: ""
    livenessSource:
      node: {}
    mode: Enforce
    name: kubescape-kubeproxyinfos
    namespace: ""
    nodeName:
      field: ""
      label: ""
      name: {}
      pattern: ""
    resource:
      group: hostdata.kubescape.cloud
      resource: kubeproxyinfos
      version: v1beta1
    trusted: true
  - deletesPerSecond: 20
    keepIf:
      annotation: ""
      value: ""
    labelSelector: ""
    livenessSource:
      node: {}
    mode: Enforce
    name: kubescape-linuxkernelvariables
    namespace: ""
    nodeName:
      field: ""
      label: ""
      name: {}
      pattern: ""
    resource:
      group: hostdata.kubescape.cloud
      resource: linuxkernelvariables
      version: v1beta1
    trusted: true
  - deletesPerSecond: 20
    keepIf:
      annotation: ""
      value: ""
    labelSelector: ""
    livenessSource:
      node: {}
    mode: Enforce
    name: kubescape-linuxsecurityhardeningstatuses
    namespace: ""
    nodeName:
      field: ""
      label: ""
      name: {}
      pattern: ""
    resource:
      group: hostdata.kubescape.cloud
      resource: linuxsecurityhardeningstatuses
      version: v1beta1
    trusted: true
  - deletesPerSecond: 20
    keepIf:
      annotation: ""
      value: ""
    labelSelector: ""
    livenessSource:
      node: {}
    mode: Enforce
    name: kubescape-openportslists
    namespace: ""
    nodeName:
      field: ""
      label: ""
      name: {}
      pattern: ""
    resource:
      group: hostdata.kubescape.cloud
      resource: openportslists
      version: v1beta1
    trusted: true
  - deletesPerSecond: 20
    keepIf:
      annotation: ""
      value: ""
    labelSelector: ""
    livenessSource:
      node: {}
    mode: Enforce
    name: kubescape-osreleasefiles
    namespace: ""
    nodeName:
      field: ""
      label: ""
      name: {}
      pattern: ""
    resource:
      group: hostdata.kubescape.cloud
      resource: osreleasefiles
      version: v1beta1
    trusted: true
  summary: What Kubescape has read of gone hosts, in ten resources of the group hostdata.kubescape.cloud.
kured:
  entries:
  - clearOnStop: false
    gracePeriod: 1h
    livenessSource:
      node: {}
    mode: Enforce
    name: kured-lock
    names:
    - kured
    namespace: kube-system
    paths:
    - nodeField: .
      path: metadata.annotations
      pattern: '^\{"nodeID":"([^"]+)",.*"created":'
    resource:
      group: apps
      resource: daemonsets
      version: v1
    trusted: true
  summary: 'The lock that a gone node holds, so that no other node is rebooted any
    more: for clusters that run kured in kube-system, with a concurrency of 1.'
longhorn:
  group: longhorn.io
  objects:
  - deletesPerSecond: 20
    keepIf:
      annotation: ""
      value: ""
    labelSelector: ""
    livenessSource:
      node: {}
    mode: Report
    name: longhorn-nodes
    namespace: ""
    nodeName:
      field: ""
      label: ""
      name: {}
      pattern: ""
    resource:
      group: longhorn.io
      resource: nodes
      version: v1beta2
    trusted: true
  summary: 'Longhorn''s own Nodes of gone nodes: for clusters that run Longhorn. Only
    reported, as their replicas may be the last copy of a volume.'
metallb:
  group: metallb.io
  objects:
  - deletesPerSecond: 20
    keepIf:
      annotation: ""
      value: ""
    labelSelector: ""
    livenessSource:
      node: {}
    mode: Enforce
    name: metallb-configuration-states
    namespace: ""
    nodeName:
      field: ""
      label: metallb.io/node-name
      pattern: ""
    resource:
      group: metallb.io
      resource: configurationstates
      version: v1beta1
    trusted: true
  summary: 'ConfigurationStates of gone nodes'' speakers: for clusters that run MetalLB
    0.15.3 or newer. The controller''s own names no node, and stays.'
nfd:
  entries:
  - clearOnStop: false
    livenessSource:
      node: {}
    mode: Enforce
    name: nfd-feature-groups
    namespace: ""
    paths:
    - nodeField: name
      path: status.nodes
      pattern: ""
    resource:
      group: nfd.k8s-sigs.io
      resource: nodefeaturegroups
      version: v1alpha1
    trusted: true
  group: nfd.k8s-sigs.io
  objects:
  - deletesPerSecond: 20
    keepIf:
      annotation: ""
      value: ""
    labelSelector: ""
    livenessSource:
      node: {}
    mode: Enforce
    name: nfd-features
    namespace: ""
    nodeName:
      field: ""
      label: nfd.node.kubernetes.io/node-name
      pattern: ""
    resource:
      group: nfd.k8s-sigs.io
      resource: nodefeatures
      version: v1alpha1
    trusted: true
  - deletesPerSecond: 20
    keepIf:
      annotation: ""
      value: ""
    labelSelector: ""
    livenessSource:
      node: {}
    mode: Enforce
    name: node-resource-topologies
    namespace: ""
    nodeName:
      field: ""
      label: ""
      name: {}
      pattern: ""
    resource:
      group: topology.node.k8s.io
      resource: noderesourcetopologies
      version: v1alpha2
    trusted: true
  summary: 'NodeFeatures and NodeResourceTopologies of gone nodes, and their names
    in the status of NodeFeatureGroups: for clusters that run Node Feature Discovery.'
nmstate:
  group: nmstate.io
  objects:
  - deletesPerSecond: 20
    keepIf:
      annotation: ""
      value: ""
    labelSelector: ""
    livenessSource:
      node: {}
    mode: Report
    name: node-network-states
    namespace: ""
    nodeName:
      field: ""
      label: ""
      name: {}
      pattern: ""
    resource:
      group: nmstate.io
      resource: nodenetworkstates
      version: v1beta1
    trusted: true
  summary: 'NodeNetworkStates of gone nodes: only reported, as their Node owns them.'
node-readiness:
  entries:
  - clearOnStop: false
    livenessSource:
      node: {}
    mode: Report
    name: node-readiness-rules
    namespace: ""
    paths:
    - nodeField: nodeName
      path: status.nodeEvaluations
      pattern: ""
    - nodeField: nodeName
      path: status.failedNodes
      pattern: ""
    resource:
      group: readiness.node.x-k8s.io
      resource: nodereadinessrules
      version: v1alpha1
    trusted: true
  group: readiness.node.x-k8s.io
  summary: 'Gone nodes in the status of NodeReadinessRules: only reported, as the
    node readiness controller removes them itself.'
nodewright:
  entries:
  - clearOnStop: false
    livenessSource:
      node: {}
    mode: Enforce
    name: nodewright-skyhooks
    namespace: ""
    paths:
    - nodeField: ""
      path: status.nodeState
      pattern: ""
    - nodeField: ""
      path: status.nodeStatus
      pattern: ""
    - nodeField: ""
      path: status.nodeBootIds
      pattern: ""
    - nodeField: ""
      path: status.nodePriority
      pattern: ""
    resource:
      group: skyhook.nvidia.com
      resource: skyhooks
      version: v1alpha1
    trusted: true
  group: skyhook.nvidia.com
  summary: 'Keys of gone nodes in four maps of the status of Skyhooks: for clusters
    that run NVIDIA''s NodeWright, once called Skyhook.'
nri-plugins:
  entries:
  - clearOnStop: false
    livenessSource:
      node: {}
    mode: Enforce
    name: nri-topology-aware
    namespace: ""
    paths:
    - nodeField: ""
      path: status.nodes
      pattern: ""
    resource:
      group: config.nri
      resource: topologyawarepolicies
      version: v1alpha1
    trusted: true
  - clearOnStop: false
    livenessSource:
      node: {}
    mode: Enforce
    name: nri-balloons
    namespace: ""
    paths:
    - nodeField: ""
      path: status.nodes
      pattern: ""
    resource:
      group: config.nri
      resource: balloonspolicies
      version: v1alpha1
    trusted: true
  - clearOnStop: false
    livenessSource:
      node: {}
    mode: Enforce
    name: nri-template
    namespace: ""
    paths:
    - nodeField: ""
      path: status.nodes
      pattern: ""
    resource:
      group: config.nri
      resource: templatepolicies
      version: v1alpha1
    trusted: true
  group: config.nri
  objects:
  - deletesPerSecond: 20
    keepIf:
      annotation: ""
      value: ""
    labelSelector: ""
    livenessSource:
      node: {}
    mode: Enforce
    name: node-resource-topologies
    namespace: ""
    nodeName:
      field: ""
      label: ""
      name: {}
      pattern: ""
    resource:
      group: topology.node.k8s.io
      resource: noderesourcetopologies
      version: v1alpha2
    trusted: true
  - deletesPerSecond: 20
    keepIf:
      annotation: ""
      value: ""
    labelSelector: ""
    livenessSource:
      node: {}
    mode: Report
    name: nri-topology-aware-of-node
    namespace: ""
    nodeName:
      field: ""
      label: ""
      name: {}
      pattern: ^node\.(.+)$
    resource:
      group: config.nri
      resource: topologyawarepolicies
      version: v1alpha1
    trusted: true
  - deletesPerSecond: 20
    keepIf:
      annotation: ""
      value: ""
    labelSelector: ""
    livenessSource:
      node: {}
    mode: Report
    name: nri-balloons-of-node
    namespace: ""
    nodeName:
      field: ""
      label: ""
      name: {}
      pattern: ^node\.(.+)$
    resource:
      group: config.nri
      resource: balloonspolicies
      version: v1alpha1
    trusted: true
  - deletesPerSecond: 20
    keepIf:
      annotation: ""
      value: ""
    labelSelector: ""
    livenessSource:
      node: {}
    mode: Report
    name: nri-template-of-node
    namespace: ""
    nodeName:
      field: ""
      label: ""
      name: {}
      pattern: ^node\.(.+)$
    resource:
      group: config.nri
      resource: templatepolicies
      version: v1alpha1
    trusted: true
  summary: 'Keys of gone nodes in the status of the NRI plugins'' policies, and their
    NodeResourceTopologies: for clusters that run the topology-aware, balloons or
    template plugin.'
ovn-kubernetes:
  entries:
  - clearOnStop: false
    livenessSource:
      node: {}
    mode: Enforce
    name: ovn-admin-network-policies
    namespace: ""
    paths:
    - nodeField: type
      path: status.conditions
      pattern: ^Ready-In-Zone-(.+)$
    resource:
      group: policy.networking.k8s.io
      resource: adminnetworkpolicies
      version: v1alpha1
    trusted: false
  - clearOnStop: false
    livenessSource:
      node: {}
    mode: Enforce
    name: ovn-baseline-admin-network-policies
    namespace: ""
    paths:
    - nodeField: type
      path: status.conditions
      pattern: ^Ready-In-Zone-(.+)$
    resource:
      group: policy.networking.k8s.io
      resource: baselineadminnetworkpolicies
      version: v1alpha1
    trusted: false
  - clearOnStop: false
    livenessSource:
      node: {}
    mode: Enforce
    name: ovn-egress-qos
    namespace: ""
    paths:
    - nodeField: type
      path: status.conditions
      pattern: ^Ready-In-Zone-(.+)$
    resource:
      group: k8s.ovn.org
      resource: egressqoses
      version: v1
    trusted: false
  - clearOnStop: false
    livenessSource:
      node: {}
    mode: Enforce
    name: ovn-network-qos
    namespace: ""
    paths:
    - nodeField: type
      path: status.conditions
      pattern: ^Ready-In-Zone-(.+)$
    resource:
      group: k8s.ovn.org
      resource: networkqoses
      version: v1alpha1
    trusted: false
  - clearOnStop: false
    livenessSource:
      node: {}
    mode: Report
    name: ovn-egress-firewalls
    namespace: ""
    paths:
    - nodeField: ""
      path: status.messages
      pattern: '^([^:]+): '
    resource:
      group: k8s.ovn.org
      resource: egressfirewalls
      version: v1
    trusted: false
  - clearOnStop: false
    livenessSource:
      node: {}
    mode: Report
    name: ovn-external-routes
    namespace: ""
    paths:
    - nodeField: ""
      path: status.messages
      pattern: '^([^:]+): '
    resource:
      group: k8s.ovn.org
      resource: adminpolicybasedexternalroutes
      version: v1
    trusted: false
  group: policy.networking.k8s.io
  summary: 'Conditions and messages of gone nodes in the status of network policies,
    QoS rules, egress firewalls and external routes: for clusters that run OVN-Kubernetes.'
piraeus:
  group: piraeus.io
  objects:
  - deletesPerSecond: 20
    keepIf:
      annotation: ""
      value: ""
    labelSelector: ""
    livenessSource:
      node: {}
    mode: Report
    name: piraeus-satellites
    namespace: ""
    nodeName:
      field: ""
      label: ""
      name: {}
      pattern: ""
    resource:
      group: piraeus.io
      resource: linstorsatellites
      version: v1
    trusted: true
  summary: 'LinstorSatellites of gone nodes: for clusters that run the Piraeus operator.
    Only reported, as LINSTOR may still have volumes there.'
sriov:
  group: sriovnetwork.openshift.io
  objects:
  - deletesPerSecond: 20
    keepIf:
      annotation: sriovnetwork.openshift.io/keep-state-until
      value: ""
    labelSelector: ""
    livenessSource:
      node: {}
    mode: Report
    name: sriov-node-states
    namespace: ""
    nodeName:
      field: ""
      label: ""
      name: {}
      pattern: ""
    resource:
      group: sriovnetwork.openshift.io
      resource: sriovnetworknodestates
      version: v1
    trusted: true
  summary: 'SriovNetworkNodeStates of gone nodes: only reported, as the SR-IOV operator
    removes them itself.'
trident:
  group: trident.netapp.io
  objects:
  - deletesPerSecond: 20
    keepIf:
      annotation: ""
      value: ""
    labelSelector: ""
    livenessSource:
      node: {}
    mode: Report
    name: trident-nodes
    namespace: ""
    nodeName:
      field: ""
      label: ""
      name: {}
      pattern: ""
    resource:
      group: trident.netapp.io
      resource: tridentnodes
      version: v1
    trusted: true
  summary: 'TridentNodes of gone nodes: for clusters that run NetApp Trident. Only
    reported, as who may reach a volume depends on them.'
trivy-operator:
  objects:
  - deletesPerSecond: 20
    keepIf:
      annotation: ""
      value: ""
    labelSelector: node-info.collector=Trivy,trivy-operator.resource.kind=Node
    livenessSource:
      node: {}
    mode: Enforce
    name: trivy-node-collectors
    namespace: trivy-system
    nodeName:
      field: ""
      label: trivy-operator.resource.name
      pattern: ""
    resource:
      group: batch
      resource: jobs
      version: v1
    trusted: true
  summary: 'Jobs that wait for a gone node, and with it all later scans of nodes:
    for clusters that run Trivy operator in its namespace trivy-system.'
volcano:
  group: nodeinfo.volcano.sh
  objects:
  - deletesPerSecond: 20
    keepIf:
      annotation: ""
      value: ""
    labelSelector: ""
    livenessSource:
      node: {}
    mode: Enforce
    name: volcano-numatopologies
    namespace: ""
    nodeName:
      field: ""
      label: ""
      name: {}
      pattern: ""
    resource:
      group: nodeinfo.volcano.sh
      resource: numatopologies
      version: v1alpha1
    trusted: true
  summary: 'Numatopologies of gone nodes: for clusters that run Volcano with its resource
    exporter.'
