summary: Entries for released pod IPs in the ipsets of Azure Network Policy Manager (NPM).
impact: A pod that reuses the IP is subject to the network policies of the previous pod.
upstream: >-
  Leaks in some cases. NPM cleans up and resets its sets at startup, but not while it is down or if it misses a pod
  update.
---
# Written by NPM on each node. On Windows, its sets are SetPolicies of the Host Networking Service, which the built-in
# target hns-sets covers. That target only reports unless enforce names it too. AKS ended support for NPM on Windows on
# September 30, 2026.
#
# Checked against Azure/azure-container-networking@cbd7560 (2026-08-20).
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
kernel:
  ipsets:
  # Pod sets are hash:net and named port sets are hash:ip,port. excludeMaxElem excludes the CIDR sets.
  - name: npm-pods
    writer: AzureNPM
    namePattern: "^azure-npm-"
    types: ["hash:net", "hash:ip,port"]
    excludeMaxElem: 4294967295
    scope: Cluster
