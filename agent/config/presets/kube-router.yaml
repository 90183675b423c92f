# Entries for released pod IPs in kube-router's NetworkPolicy ipsets.
#
# Impact: While kube-router is down, a pod that reuses the IP gets the access of the previous pod.
#
# Upstream: Cleans up. kube-router rebuilds the sets on every sync.
#
# Written by kube-router on each node.
#
# Checked against cloudnativelabs/kube-router@7c2c277 (2026-08-16).
apiVersion: unstale.dev/v1alpha1
kind: AgentConfiguration
kernel:
  ipsets:
  # Excludes kube-router's temporary sets (TMP-*).
  - name: kube-router-pods
    writer: Resyncing
    contents: AllowedPods # pods enter their firewall chain by IP, so the sets are used only to accept traffic
    namePattern: "^(inet6:)?KUBE-(SRC|DST)-"
    types: ["hash:ip"]
    scope: Cluster
