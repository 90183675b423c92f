summary: Kubescape host data of deleted nodes, in ten resources of the hostdata.kubescape.cloud group.
impact: Up to ten objects stay in etcd for each node that the cluster ever had.
upstream: Leaks. Nothing deletes the objects (kubescape/node-agent#963).
---
# Written by the Kubescape node agent.
#
# Checked against kubescape/node-agent@de4676b (2026-08-22).
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
objects:
- name: kubescape-cloudproviderinfos
  resource: {group: hostdata.kubescape.cloud, version: v1beta1, resource: cloudproviderinfos}
  nodeName: {name: {}}
  trusted: true
- name: kubescape-cniinfos
  resource: {group: hostdata.kubescape.cloud, version: v1beta1, resource: cniinfos}
  nodeName: {name: {}}
  trusted: true
- name: kubescape-controlplaneinfos
  resource: {group: hostdata.kubescape.cloud, version: v1beta1, resource: controlplaneinfos}
  nodeName: {name: {}}
  trusted: true
- name: kubescape-kernelversions
  resource: {group: hostdata.kubescape.cloud, version: v1beta1, resource: kernelversions}
  nodeName: {name: {}}
  trusted: true
- name: kubescape-kubeletinfos
  resource: {group: hostdata.kubescape.cloud, version: v1beta1, resource: kubeletinfos}
  nodeName: {name: {}}
  trusted: true
- name: kubescape-kubeproxyinfos
  resource: {group: hostdata.kubescape.cloud, version: v1beta1, resource: kubeproxyinfos}
  nodeName: {name: {}}
  trusted: true
- name: kubescape-linuxkernelvariables
  resource: {group: hostdata.kubescape.cloud, version: v1beta1, resource: linuxkernelvariables}
  nodeName: {name: {}}
  trusted: true
- name: kubescape-linuxsecurityhardeningstatuses
  resource: {group: hostdata.kubescape.cloud, version: v1beta1, resource: linuxsecurityhardeningstatuses}
  nodeName: {name: {}}
  trusted: true
- name: kubescape-openportslists
  resource: {group: hostdata.kubescape.cloud, version: v1beta1, resource: openportslists}
  nodeName: {name: {}}
  trusted: true
- name: kubescape-osreleasefiles
  resource: {group: hostdata.kubescape.cloud, version: v1beta1, resource: osreleasefiles}
  nodeName: {name: {}}
  trusted: true
