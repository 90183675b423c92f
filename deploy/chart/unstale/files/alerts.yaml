# Prometheus alerting rules for unstale. The runbooks are in docs/troubleshooting/alerts.md, and the tests in
# deploy/testdata/alerts.test.yaml.
#
# Only UnstaleRestoreFailed is critical. If unstale stops working, stale state just remains until it recovers.
# An alert for a fault has a range that is much shorter than its "for", so that it ignores a short fault and resolves soon
# after a long one. An alert for an event has no "for", and lasts for 15 minutes.
# If one Prometheus monitors several clusters, the cluster label separates their alerts.
groups:
- name: unstale
  rules:
  # The first term covers one cluster among several. It ends after 6 hours, because that cluster may have been retired.
  - alert: UnstaleDown
    expr: |
      (group by (cluster) (last_over_time(unstale_build_info{cluster!=""}[6h])) unless on (cluster) unstale_build_info)
      or on ()
      absent(unstale_build_info)
    for: 15m
    labels: {severity: warning}
    annotations:
      runbook_url: https://github.com/unstale/unstale/blob/main/docs/troubleshooting/alerts.md#unstaledown
      summary: "No unstale agent is being scraped."
      description: >-
        Either no agent is running, or Prometheus cannot reach http.metricsAddress, which defaults to 127.0.0.1:7951.

  # The 2m range bridges a change of reporter. The second term covers agents of which none reports. A hold has its own alert.
  - alert: UnstaleNotHealthy
    expr: |
      min by (cluster, job) (min_over_time(unstale_healthy{state!="TooManyStale"}[2m])) == 0
      or
      (count by (cluster, job) (unstale_build_info) unless on (cluster, job) unstale_healthy)
    for: 15m
    labels: {severity: warning}
    annotations:
      runbook_url: https://github.com/unstale/unstale/blob/main/docs/troubleshooting/alerts.md#unstalenothealthy
      summary: Some of unstale's jobs are failing or paused.
      description: Run "unstale status", which names the cause.

  # This rule and UnstaleGossipDegraded cover faults that the agents work around. UnstaleNotHealthy covers the others.
  - alert: UnstaleAgentsIneligible
    expr: count by (cluster, job) (unstale_eligible == 0) and on (cluster, job) unstale_healthy == 1
    for: 15m
    labels: {severity: warning}
    annotations:
      runbook_url: https://github.com/unstale/unstale/blob/main/docs/troubleshooting/alerts.md#unstaleagentsineligible
      summary: "{{ $value }} unstale agents are ineligible for election."
      description: An agent is ineligible if it cannot read Nodes, or sees fewer than half of the expected agents. Other agents own its resources. The query unstale_eligible == 0 lists the ineligible agents.

  # The 2m range bridges a change of owner.
  - alert: UnstaleTooManyStaleEntries
    expr: max by (cluster, job, target) (max_over_time(unstale_target_state{state="TooManyStale"}[2m]))
    for: 5m
    labels: {severity: warning}
    annotations:
      runbook_url: https://github.com/unstale/unstale/blob/main/docs/troubleshooting/alerts.md#unstaletoomanystaleentries
      summary: "Removals from target {{ $labels.target }} are held because maxStale is exceeded."
      description: >-
        Removal is usually delayed by one hour. If Nodes were deleted by mistake or etcd was restored from an old backup, set paused to true now. Then restore the Nodes, and resume when all are back and their pod network works.

  - alert: UnstaleHighRemovalRate
    expr: |
      sum by (cluster, job, target) (increase(unstale_removed_entries_total[1h])) > 20
      and
      sum by (cluster, job, target) (increase(unstale_removed_entries_total[1h])) > 0.2 * sum by (cluster, job, target) (unstale_entries)
      and
      sum by (cluster, job, target) (increase(unstale_removed_entries_total[15m])) > 0
    labels: {severity: info}
    annotations:
      runbook_url: https://github.com/unstale/unstale/blob/main/docs/troubleshooting/alerts.md#unstalehighremovalrate
      summary: "unstale removed {{ $value | humanize }} entries of target {{ $labels.target }} in the last hour, more than 20% of its current size."
      description: >-
        This is expected after a scale-down. Otherwise, set paused to true to stop removals, and run "unstale undo --since 1h --create-objects" to restore what "kubectl get removals" lists.

  # An hour is enough for a finalizer or an owner that is about to go away. Node recovery has its own alert.
  - alert: UnstaleEntriesBlocked
    expr: sum by (cluster, job, target) (unstale_entries{class="Blocked",target!="nodeRecovery"}) > 0
    for: 1h
    labels: {severity: info}
    annotations:
      runbook_url: https://github.com/unstale/unstale/blob/main/docs/troubleshooting/alerts.md#unstaleentriesblocked
      summary: "Target {{ $labels.target }} has {{ $value }} entries or objects of deleted nodes that unstale does not remove."
      description: >-
        Run "unstale plan", with --config for your own targets, to see what keeps each one, such as a finalizer, an owner or a report-only target.

  - alert: UnstaleGossipDegraded
    expr: |
      sum by (cluster, job, problem) (increase(unstale_gossip_problems_total[5m])) > 0
      and on (cluster, job) unstale_healthy == 1
    for: 15m
    labels: {severity: warning}
    annotations:
      runbook_url: https://github.com/unstale/unstale/blob/main/docs/troubleshooting/alerts.md#unstalegossipdegraded
      summary: "unstale agents are reporting the gossip problem {{ $labels.problem }}."
      description: >-
        The logs of the affected agents name the peer and suggest a fix.

  # This rule has no "for", because the taint can follow two minutes after its announcement.
  - alert: UnstaleNodeRecoveryUpcoming
    expr: max by (cluster, job) (unstale_node_recovery_upcoming_actions) > 0
    labels: {severity: warning}
    annotations:
      runbook_url: https://github.com/unstale/unstale/blob/main/docs/troubleshooting/alerts.md#unstalenoderecoveryupcoming
      summary: unstale has announced that it will taint or delete a failed Node.
      description: >-
        Run "unstale status" to see which Node, and when. If its machine might still be running, pause node recovery with the command that status prints.

  - alert: UnstaleNodeTaintedOrDeleted
    expr: sum by (cluster, job, action) (increase(unstale_node_recovery_actions_total{action=~"Taint|Prune"}[15m])) > 0
    labels: {severity: warning}
    annotations:
      runbook_url: https://github.com/unstale/unstale/blob/main/docs/troubleshooting/alerts.md#unstalenodetaintedordeleted
      summary: "unstale has applied the action {{ $labels.action }} to a failed Node."
      description: >-
        Check that its machine is really off. To find the Node, run "kubectl get events --namespace default --field-selector reason=NodeTainted", or with reason=NodeDeleted after the action Prune.

  - alert: UnstaleNodeRecoveryBlocked
    expr: max by (cluster, job) (max_over_time(unstale_entries{class="Blocked",target="nodeRecovery"}[2m])) > 0
    for: 1h
    labels: {severity: info}
    annotations:
      runbook_url: https://github.com/unstale/unstale/blob/main/docs/troubleshooting/alerts.md#unstalenoderecoveryblocked
      summary: "unstale refuses to taint or delete {{ $value }} failed Nodes."
      description: Run "unstale status" to list the Nodes and the reasons.

  # The second term catches a failure at startup, before the first scrape.
  - alert: UnstaleRestoreFailed
    expr: sum by (cluster, job, instance) (increase(unstale_kernel_restore_failures_total[15m]) > 0 or (unstale_kernel_restore_failures_total > 0 unless unstale_kernel_restore_failures_total offset 15m))
    labels: {severity: critical}
    annotations:
      runbook_url: https://github.com/unstale/unstale/blob/main/docs/troubleshooting/alerts.md#unstalerestorefailed
      summary: "unstale failed to restore a kernel table entry on {{ $labels.instance }}."
      description: A pod may be unprotected or blocked. Restart the network policy agent on that node. The RestoreFailed Event names the pod and the error.
