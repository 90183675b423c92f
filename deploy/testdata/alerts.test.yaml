# Run with "promtool test rules". Each exp_samples list holds all alerts that are expected at that time.
rule_files: [../chart/unstale/files/alerts.yaml]
evaluation_interval: 1m

tests:
- name: healthy agents raise no alerts while they remove entries
  interval: 1m
  input_series:
  - &buildInfo {series: 'unstale_build_info{job="unstale", instance="a", version="v1"}', values: 1x180}
  - &healthy {series: 'unstale_healthy{job="unstale", instance="a", state="OK"}', values: 1x180}
  - {series: 'unstale_eligible{job="unstale", instance="a"}', values: 1x180}
  - {series: 'unstale_eligible{job="unstale", instance="b"}', values: 1x180}
  - {series: 'unstale_eligible{job="unstale", instance="c"}', values: 1x180}
  - {series: 'unstale_target_state{job="unstale", instance="a", target="nri", state="OK"}', values: 1x180}
  - {series: 'unstale_target_state{job="unstale", instance="a", target="nfd", state="NotInstalled"}', values: 1x180}
  - {series: 'unstale_node_recovery_actions_total{job="unstale", instance="a", action="Untaint"}', values: 0x20 1x160}
  - {series: 'unstale_owned_resources{job="unstale", instance="a"}', values: 2x180}
  - {series: 'unstale_entries{job="unstale", instance="a", target="nri", class="Live"}', values: 1000x180}
  - {series: 'unstale_entries{job="unstale", instance="a", target="nri", class="Stale"}', values: 5x180}
  - {series: 'unstale_entries{job="unstale", instance="a", target="nri", class="Blocked"}', values: 0x180}
  - {series: 'unstale_entries{job="unstale", instance="a", target="nri", class="Unverified"}', values: 5x180}
  - {series: 'unstale_removed_entries_total{job="unstale", instance="a", target="nri"}', values: 0x60 0+1x120}
  - {series: 'unstale_gossip_problems_total{job="unstale", instance="a", problem="Overloaded"}', values: 0x60 1x120}
  promql_expr_test:
  - {expr: 'count(ALERTS) or vector(0)', eval_time: 30m, exp_samples: [{labels: '{}', value: 0}]}
  - {expr: 'count(ALERTS{alertstate="firing"}) or vector(0)', eval_time: 3h, exp_samples: [{labels: '{}', value: 0}]}

# Each fault lasts for two minutes from minute 20, and again from minute 60 to minute 150.
- name: a short fault raises no alert, and a long one resolves soon
  interval: 1m
  input_series:
  - {series: 'unstale_build_info{job="unstale", instance="a", version="v1"}', values: 1x19 stale _ 1x37 stale _x89 1x40}
  - {series: 'unstale_healthy{job="failing", instance="a", state="Unavailable"}', values: _x20 0x1 stale _x37 0x89 stale}
  - {series: 'unstale_healthy{job="unstale", instance="b", state="OK"}', values: 1x190}
  - {series: 'unstale_eligible{job="unstale", instance="a"}', values: 1x19 0x1 1x37 0x89 1x40}
  - {series: 'unstale_target_state{job="unstale", instance="a", target="b", state="TooManyStale"}', values: &present _x20 1x1 stale _x37 1x89 stale}
  - {series: 'unstale_entries{job="unstale", instance="a", target="a", class="Blocked"}', values: *present}
  - {series: 'unstale_entries{job="unstale", instance="a", target="nodeRecovery", class="Blocked"}', values: *present}
  - {series: 'unstale_gossip_problems_total{job="unstale", instance="a", problem="TCPBlocked"}', values: 0x19 1+1x1 2x37 3+1x89 92x40}
  promql_expr_test:
  - expr: last_over_time(ALERTS{alertstate="firing"}[1h])
    eval_time: 60m
  - expr: max without (alertstate, severity, job, target, state, problem) (ALERTS{alertstate="firing"})
    eval_time: 149m
    exp_samples:
    - {labels: '{alertname="UnstaleDown"}', value: 1}
    - {labels: '{alertname="UnstaleNotHealthy"}', value: 1}
    - {labels: '{alertname="UnstaleAgentsIneligible"}', value: 1}
    - {labels: '{alertname="UnstaleTooManyStaleEntries"}', value: 1}
    - {labels: '{alertname="UnstaleEntriesBlocked"}', value: 1}
    - {labels: '{alertname="UnstaleGossipDegraded"}', value: 1}
    - {labels: '{alertname="UnstaleNodeRecoveryBlocked"}', value: 1}
  - expr: ALERTS
    eval_time: 155m

- name: one of two clusters loses its agents, and is forgotten after six hours
  interval: 1m
  input_series:
  - {series: 'unstale_build_info{cluster="a", instance="old"}', values: 1x30 stale}
  - {series: 'unstale_build_info{cluster="a", instance="new"}', values: _x31 1x400}
  - {series: 'unstale_healthy{cluster="a", state="OK"}', values: 1x430}
  - {series: 'unstale_build_info{cluster="b"}', values: 1x30 stale}
  - {series: 'unstale_healthy{cluster="b", state="OK"}', values: 1x30 stale}
  promql_expr_test:
  - {expr: 'ALERTS{alertstate="firing"}', eval_time: 45m}
  - expr: &firing max without (alertstate, severity) (ALERTS{alertstate="firing"})
    eval_time: 47m
    exp_samples: &onlyB [{labels: '{alertname="UnstaleDown", cluster="b"}', value: 1}]
  - {expr: *firing, eval_time: 6h, exp_samples: *onlyB}
  - {expr: ALERTS, eval_time: 7h}

- name: the only cluster loses its agents, and fires one alert
  interval: 1m
  input_series:
  - {series: 'unstale_build_info{cluster="b"}', values: 1x1 stale}
  promql_expr_test:
  - {expr: *firing, eval_time: 30m, exp_samples: *onlyB}

# Each cluster has one fault, with all the series that it causes.
- name: one fault fires one alert
  interval: 1m
  input_series:
  - {series: 'unstale_healthy{cluster="worked-around", instance="a", state="OK"}', values: 1x30}
  - {series: 'unstale_eligible{cluster="worked-around", instance="b"}', values: 0x30}
  - {series: 'unstale_healthy{cluster="no-udp", instance="a", state="OK"}', values: 1x30}
  - {series: 'unstale_gossip_problems_total{cluster="no-udp", instance="b", problem="UDPBlocked"}', values: 0+1x30}
  - {series: 'unstale_healthy{cluster="closed-port", instance="a", state="OK"}', values: 1x2 stale}
  - {series: 'unstale_healthy{cluster="closed-port", instance="a", state="AgentsUnreachable"}', values: _x3 0x27}
  - {series: 'unstale_eligible{cluster="closed-port", instance="b"}', values: 0x30}
  - {series: 'unstale_gossip_problems_total{cluster="closed-port", instance="b", problem="JoinFailed"}', values: 0+1x30}
  - {series: 'unstale_healthy{cluster="paused", instance="a", state="Partial"}', values: 0x30}
  - {series: 'unstale_healthy{cluster="one-cannot-write", instance="a", state="OK"}', values: 1x30}
  - {series: 'unstale_healthy{cluster="one-cannot-write", instance="b", state="Forbidden"}', values: 0x30}
  - {series: 'unstale_build_info{cluster="nobody-reports", instance="a"}', values: 1x30}
  - {series: 'unstale_eligible{cluster="nobody-reports", instance="a"}', values: 0x30}
  - {series: 'unstale_build_info{cluster="hold", instance="a"}', values: 1x30}
  - {series: 'unstale_healthy{cluster="hold", instance="a", state="TooManyStale"}', values: 0x30}
  - {series: 'unstale_target_state{cluster="hold", instance="a", target="nri", state="TooManyStale"}', values: 1x30}
  promql_expr_test:
  - expr: ALERTS{alertstate="firing", cluster!="hold"}
    eval_time: 14m
  - expr: count without (alertstate, severity, target, problem) (last_over_time(ALERTS{alertstate="firing"}[30m]))
    eval_time: 30m
    exp_samples:
    - {labels: '{cluster="worked-around", alertname="UnstaleAgentsIneligible"}', value: 1}
    - {labels: '{cluster="no-udp", alertname="UnstaleGossipDegraded"}', value: 1}
    - {labels: '{cluster="closed-port", alertname="UnstaleNotHealthy"}', value: 1}
    - {labels: '{cluster="paused", alertname="UnstaleNotHealthy"}', value: 1}
    - {labels: '{cluster="one-cannot-write", alertname="UnstaleNotHealthy"}', value: 1}
    - {labels: '{cluster="nobody-reports", alertname="UnstaleNotHealthy"}', value: 1}
    - {labels: '{cluster="hold", alertname="UnstaleTooManyStaleEntries"}', value: 1}

- name: a failure and a hold persist across a change of owner
  interval: 1m
  input_series:
  - *buildInfo
  - {series: 'unstale_healthy{job="unstale", instance="a", state="Forbidden"}', values: 0x29 stale}
  - {series: 'unstale_healthy{job="unstale", instance="b", state="Unavailable"}', values: _x31 0x10}
  - {series: 'unstale_target_state{job="unstale", instance="a", target="nfd", state="TooManyStale"}', values: 1x29 stale}
  - {series: 'unstale_target_state{job="unstale", instance="b", target="nfd", state="TooManyStale"}', values: _x31 1x10}
  promql_expr_test:
  - expr: ALERTS{alertstate="firing"}
    eval_time: 32m
    exp_samples:
    - {labels: 'ALERTS{alertname="UnstaleNotHealthy", alertstate="firing", severity="warning", job="unstale"}', value: 1}
    - {labels: 'ALERTS{alertname="UnstaleTooManyStaleEntries", alertstate="firing", severity="warning", job="unstale", target="nfd"}', value: 1}

- name: removals are compared with the size of the target
  interval: 1m
  input_series:
  - *buildInfo
  - *healthy
  - {series: 'unstale_entries{job="unstale", instance="a", target="nri", class="Live"}', values: 100x60}
  - {series: 'unstale_removed_entries_total{job="unstale", instance="a", target="nri"}', values: 0x20 50x40}
  - {series: 'unstale_entries{job="unstale", instance="a", target="nfd", class="Live"}', values: 1000x60}
  - {series: 'unstale_removed_entries_total{job="unstale", instance="a", target="nfd"}', values: 0x20 50x40}
  promql_expr_test:
  - expr: ALERTS{alertstate="firing"}
    eval_time: 19m
  - expr: ALERTS{alertstate="firing"}
    eval_time: 25m
    exp_samples:
    - {labels: 'ALERTS{alertname="UnstaleHighRemovalRate", alertstate="firing", severity="info", job="unstale", target="nri"}', value: 1}
  - expr: ALERTS
    eval_time: 37m

- name: entries stay blocked for an hour, also across a change of owner
  interval: 1m
  input_series:
  - *buildInfo
  - *healthy
  - {series: 'unstale_entries{job="unstale", instance="a", target="stuck", class="Blocked"}', values: 2x30 stale}
  - {series: 'unstale_entries{job="unstale", instance="b", target="stuck", class="Blocked"}', values: _x31 2x60}
  - {series: 'unstale_entries{job="unstale", instance="a", target="brief", class="Blocked"}', values: 2x50 0x40}
  promql_expr_test:
  - expr: ALERTS{alertstate="firing"}
    eval_time: 59m
  - expr: ALERTS{alertstate="firing"}
    eval_time: 61m
    exp_samples:
    - {labels: 'ALERTS{alertname="UnstaleEntriesBlocked", alertstate="firing", severity="info", job="unstale", target="stuck"}', value: 1}

- name: a taint is announced, and called off two minutes later
  interval: 1m
  input_series:
  - *buildInfo
  - *healthy
  - {series: 'unstale_node_recovery_upcoming_actions{job="unstale", instance="a"}', values: 0x9 2 2 0x10}
  - {series: 'unstale_node_recovery_upcoming_actions{job="unstale", instance="b"}', values: 0x22}
  promql_expr_test:
  - expr: ALERTS
    eval_time: 9m
  - expr: ALERTS
    eval_time: 10m
    exp_samples:
    - {labels: 'ALERTS{alertname="UnstaleNodeRecoveryUpcoming", alertstate="firing", severity="warning", job="unstale"}', value: 1}
  - expr: ALERTS
    eval_time: 12m

- name: a Node is tainted, and later deleted
  interval: 1m
  input_series:
  - *buildInfo
  - *healthy
  - {series: 'unstale_node_recovery_actions_total{job="unstale", instance="a", action="Taint"}', values: 0x9 1x60}
  - {series: 'unstale_node_recovery_actions_total{job="unstale", instance="a", action="Prune"}', values: 0x29 1x40}
  promql_expr_test:
  - expr: ALERTS
    eval_time: 10m
    exp_samples:
    - {labels: 'ALERTS{alertname="UnstaleNodeTaintedOrDeleted", alertstate="firing", severity="warning", job="unstale", action="Taint"}', value: 1}
  - expr: ALERTS
    eval_time: 30m
    exp_samples:
    - {labels: 'ALERTS{alertname="UnstaleNodeTaintedOrDeleted", alertstate="firing", severity="warning", job="unstale", action="Prune"}', value: 1}
  - expr: ALERTS
    eval_time: 46m

- name: a restore fails at runtime, or before the first scrape
  interval: 1m
  input_series:
  - {series: 'unstale_kernel_restore_failures_total{instance="healthy"}', values: 0x60}
  - {series: 'unstale_kernel_restore_failures_total{instance="runtime"}', values: 0x20 1x39}
  - {series: 'unstale_kernel_restore_failures_total{instance="startup"}', values: _x20 1x39}
  promql_expr_test:
  - expr: ALERTS{alertname="UnstaleRestoreFailed"}
    eval_time: 22m
    exp_samples:
    - {labels: 'ALERTS{alertname="UnstaleRestoreFailed", alertstate="firing", severity="critical", instance="runtime"}', value: 1}
    - {labels: 'ALERTS{alertname="UnstaleRestoreFailed", alertstate="firing", severity="critical", instance="startup"}', value: 1}
  - expr: ALERTS{alertname="UnstaleRestoreFailed"}
    eval_time: 50m
