# Alert rules for Prometheus about the agents of unstale; docs/troubleshooting/alerts.md says what to do about each. unstale.test.yaml tests them.
#
# None is critical: while unstale cannot work, what departed nodes left stays where it is. The windows are made for a sweepInterval of 10 minutes at
# most; with a longer one, make them three times as long as that. Where one Prometheus has several clusters, the label cluster tells them apart.
groups:
- name: unstale
  rules:
  - alert: UnstaleDown
    expr: absent(unstale_build_info)
    for: 15m
    labels: {severity: warning}
    annotations:
      runbook_url: https://github.com/unstale/unstale/blob/main/docs/troubleshooting/alerts.md#unstaledown
      summary: No agent of unstale is scraped.
      description: Either none runs, or Prometheus does not reach http.metricsAddress, which is 127.0.0.1:9811 by default.

  - alert: UnstaleNoActiveAgents
    expr: sum by (cluster, job) (unstale_active) == 0
    for: 10m
    labels: {severity: warning}
    annotations:
      runbook_url: https://github.com/unstale/unstale/blob/main/docs/troubleshooting/alerts.md#unstalenoactiveagents
      summary: No unstale agent is active, so no target is swept.
      description: An agent is ineligible if it cannot read Nodes, cannot write its undo log, or sees fewer than half of the expected agents. Check the Degraded condition of the SweepReport and the agents' logs.

  - alert: UnstaleAgentsIneligible
    expr: count by (cluster, job) (unstale_eligible == 0) > 0 and sum by (cluster, job) (unstale_active) > 0
    for: 30m
    labels: {severity: info}
    annotations:
      runbook_url: https://github.com/unstale/unstale/blob/main/docs/troubleshooting/alerts.md#unstaleagentsineligible
      summary: "Ineligible unstale agents: {{ $value }}."
      description: An agent is ineligible if it cannot read Nodes, cannot write its undo log, or sees fewer than half of the expected agents. Other agents own its resources. The query unstale_eligible == 0 shows which.

  - alert: UnstaleTargetFailing
    expr: sum by (cluster, job, target, state) (increase(unstale_sweeps_total{state=~"Forbidden|Invalid|Unavailable"}[30m])) > 0
    for: 15m
    labels: {severity: warning}
    annotations:
      runbook_url: https://github.com/unstale/unstale/blob/main/docs/troubleshooting/alerts.md#unstaletargetfailing
      summary: "unstale cannot keep {{ $labels.target }} clean: {{ $labels.state }}."
      description: >-
        The target's message says what to do, with the RBAC rule if one is missing: kubectl get sweepreport unstale -o yaml; of kernel tables, the node's agent has it (at /debug/targets). "unstale explain {{ $labels.state }}" explains the state.

  - alert: UnstaleTooManyStaleEntries
    expr: sum by (cluster, job, target) (increase(unstale_sweeps_total{state="TooManyStale"}[15m])) > 0
    for: 5m
    labels: {severity: warning}
    annotations:
      runbook_url: https://github.com/unstale/unstale/blob/main/docs/troubleshooting/alerts.md#unstaletoomanystaleentries
      summary: "More than maxStale of the entries of {{ $labels.target }} are stale at once."
      description: They are removed after an hour. Were Nodes deleted by mistake, or etcd restored from an old copy? Then mend that first, or set mode to Report.

  - alert: UnstaleTargetNotSwept
    expr: |
      sum by (cluster, job, target) (increase(unstale_sweeps_total[30m])) == 0
      and on (cluster, job, target) unstale_sweep_interval_seconds
    for: 5m
    labels: {severity: warning}
    annotations:
      runbook_url: https://github.com/unstale/unstale/blob/main/docs/troubleshooting/alerts.md#unstaletargetnotswept
      summary: Nobody has looked at {{ $labels.target }} for three sweep intervals.
      description: >-
        "kubectl get sweepreport unstale -o yaml" lists its owners in status.targets[].owners; check their logs. If one is no agent of yours, somebody else has the gossip key. With a sweepInterval above 10 minutes, make the window three times as long.

  - alert: UnstaleHighRemovalRate
    expr: |
      sum by (cluster, job, target) (increase(unstale_removed_entries_total[1h])) > 20
      and
      sum by (cluster, job, target) (increase(unstale_removed_entries_total[1h])) > 0.2 * sum by (cluster, job, target) (unstale_entries)
    labels: {severity: info}
    annotations:
      runbook_url: https://github.com/unstale/unstale/blob/main/docs/troubleshooting/alerts.md#unstalehighremovalrate
      summary: "unstale removed {{ $value | humanize }} entries of {{ $labels.target }} within an hour, more than a fifth of what there is."
      description: >-
        That is right if as many nodes or pods went. If not, mode: Report stops all removals at the next reload, and "unstale undo" restores the entries from the agents' logs.

  - alert: UnstaleGossipDegraded
    expr: sum by (cluster, job, problem) (increase(unstale_gossip_problems_total[15m])) > 0
    for: 15m
    labels: {severity: warning}
    annotations:
      runbook_url: https://github.com/unstale/unstale/blob/main/docs/troubleshooting/alerts.md#unstalegossipdegraded
      summary: "Agents of unstale cannot gossip as they should: {{ $labels.problem }}."
      description: The log of the agents that count it says with whom, and what to do.

  - alert: UnstaleMembersInconsistent
    expr: min by (cluster, job) (unstale_gossip_members) < 0.9 * count by (cluster, job) (unstale_gossip_members)
    for: 15m
    labels: {severity: warning}
    annotations:
      runbook_url: https://github.com/unstale/unstale/blob/main/docs/troubleshooting/alerts.md#unstalemembersinconsistent
      summary: "Not all agents of unstale know one another; the loneliest knows {{ $value }}, itself among them."
      description: The network between them is split, or their gossip keys differ. Agents in a minority own no resources.

  - alert: UnstaleConfigReloadFailed
    expr: count by (cluster, job) (unstale_config_last_reload_successful == 0) > 0
    for: 5m
    labels: {severity: warning}
    annotations:
      runbook_url: https://github.com/unstale/unstale/blob/main/docs/troubleshooting/alerts.md#unstaleconfigreloadfailed
      summary: "Agents of unstale that refuse their new configuration and go on with the earlier one: {{ $value }}."
      description: Their logs say why; "unstale validate FILE" finds them before.

  - alert: UnstaleNodeRecoveryBlocked
    expr: sum by (cluster, job, reason) (increase(unstale_decisions_total{target="nodeRecovery",verdict="Refuse"}[15m])) > 0
    for: 1h
    labels: {severity: info}
    annotations:
      runbook_url: https://github.com/unstale/unstale/blob/main/docs/troubleshooting/alerts.md#unstalenoderecoveryblocked
      summary: "Nodes stay Unknown or unhealthy, and unstale leaves them so: {{ $labels.reason }}."
      description: "https://github.com/unstale/unstale/blob/main/docs/reference/reasons.md#{{ $labels.reason | toLower }} says what to do; /debug/decisions of the pruner names the Nodes."

  # The second term catches a failure at startup, before the first scrape.
  - alert: UnstaleRestoreFailed
    expr: sum by (cluster, job, instance) (increase(unstale_kernel_restore_failures_total[15m]) > 0 or (unstale_kernel_restore_failures_total > 0 unless unstale_kernel_restore_failures_total offset 15m))
    labels: {severity: critical}
    annotations:
      runbook_url: https://github.com/unstale/unstale/blob/main/docs/troubleshooting/alerts.md#unstalerestorefailed
      summary: "unstale failed to restore a kernel table entry on {{ $labels.instance }}."
      description: A pod may be unprotected or blocked. Restart the network policy agent on that node. The RestoreFailed Event names the pod and the error.
