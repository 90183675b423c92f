# Members of kube-router's ipsets for network policies whose pod has lost their address: for nodes that run kube-router's firewall.
#
# Written by kube-router's firewall on each node.
# Cleaned today by it, but for addresses of finished pods (cloudnativelabs/kube-router#1056).
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
kernel:
  # Report-only, even with kernel.mode Enforce: removing an entry can change which traffic a NetworkPolicy allows.
  ipsets:
  # TMP-* are about to be swapped in, and have other names.
  - name: kube-router-pods
    mode: Report
    match: "^(inet6:)?KUBE-(SRC|DST)-"
    types: ["hash:ip"]
    scope: cluster
