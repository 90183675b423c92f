# Members of Azure Network Policy Manager's ipsets for released pod IPs.
#
# Written by Azure NPM on each node.
# Cleaned today by NPM, unless it misses a pod update or is down; it resets its sets at startup.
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
