# Members of Azure NPM's ipsets whose pod has lost their address: for nodes that run Azure Network Policy Manager, which forgets what was there before it
# was restarted.
#
# Written by Azure NPM on each node.
# Cleaned today by it, but for what it had written before it was restarted.
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
kernel:
  # Report-only, even with kernel.mode Enforce: removing an entry can change which traffic a NetworkPolicy allows.
  ipsets:
  # Pods are in hash:net, named ports in hash:ip,port. Sets of CIDR blocks have this maxelem and are left alone.
  - name: npm-pods
    mode: Report
    match: "^azure-npm-"
    types: ["hash:net", "hash:ip,port"]
    maxElemNot: 4294967295
    scope: cluster
