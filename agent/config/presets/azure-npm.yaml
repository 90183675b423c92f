# Members of Azure Network Policy Manager's ipsets for released pod IPs.
#
# Written by Azure NPM on each node.
# Cleaned today by NPM, unless it misses a pod update or is down; it resets its sets at startup.
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
kernel:
  ipsets:
  # Pods are in hash:net, named ports in hash:ip,port. Sets of CIDR blocks have this maxelem and are left alone.
  - name: npm-pods
    writer: Caching
    membership: AzureNPM
    match: "^azure-npm-"
    types: ["hash:net", "hash:ip,port"]
    maxElemNot: 4294967295
    scope: cluster
