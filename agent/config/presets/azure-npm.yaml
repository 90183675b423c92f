# Entries for released pod IPs in the ipsets of Azure Network Policy Manager (NPM).
#
# Written by NPM on each node. Cleaned up by NPM, unless it is down or misses a pod update. It also resets its sets at
# startup.
#
# Checked against Azure/azure-container-networking@cbd7560 (2026-08-20).
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
kernel:
  ipsets:
  # Pod sets are hash:net and named port sets are hash:ip,port. excludeMaxElem excludes the CIDR sets.
  - name: npm-pods
    writer: Caching
    membership: AzureNPM
    namePattern: "^azure-npm-"
    types: ["hash:net", "hash:ip,port"]
    excludeMaxElem: 4294967295
    scope: Cluster
