# promtool test rules tests/deploy/prometheus/alerts.yml
rule_files: [../../../deploy/prometheus/alerts.yml]
tests:
  - name: all nodes with a role are down, and a spare node is up
    interval: 1m
    input_series:
      - {series: 'troupe_shards_ok{instance="a"}', values: 1024x2 stale}
      - {series: 'troupe_shards_ok{instance="b"}', values: 1024x9 stale}
      - {series: 'troupe_shards_ok{instance="spare"}', values: 0x20}
      - {series: 'troupe_alarms{instance="spare",alarm="no_role",severity="notice"}', values: 1x20}
    alert_rule_test:
      - {eval_time: 9m, alertname: TroupeDown, exp_alerts: []}
      - eval_time: 12m
        alertname: TroupeDown
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: No node with a role answers Prometheus}
  - name: automatic snapshots fail once on one node, and for good on another
    interval: 1m
    input_series:
      - {series: 'troupe_alarms{instance="a",alarm="snapshot_failed",severity="warning"}', values: 1x2 0x20}
      - {series: 'troupe_alarms{instance="b",alarm="snapshot_failed",severity="warning"}', values: 1x22}
    alert_rule_test:
      - {eval_time: 20m, alertname: TroupeWarning, exp_alerts: []}
      - eval_time: 20m
        alertname: TroupeSnapshotsFail
        exp_alerts:
          - exp_labels: {severity: warning, instance: b, alarm: snapshot_failed}
            exp_annotations: {summary: The automatic snapshots of b fail}
  - name: two nodes report a late backup
    interval: 1m
    input_series:
      - {series: 'troupe_alarms{instance="a",alarm="backup_lagging",severity="warning"}', values: 1x22}
      - {series: 'troupe_alarms{instance="b",alarm="backup_lagging",severity="warning"}', values: 1x22}
    alert_rule_test:
      - {eval_time: 20m, alertname: TroupeWarning, exp_alerts: []}
      - eval_time: 6m
        alertname: TroupeBackupLagging
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations: {summary: The continuous backup is behind}
  - name: Garage is not followed
    interval: 1m
    input_series:
      - {series: 'troupe_alarms{instance="a",alarm="garage_lagging",severity="warning"}', values: 1x22}
    alert_rule_test:
      - {eval_time: 20m, alertname: TroupeWarning, exp_alerts: []}
      - eval_time: 2m
        alertname: TroupeGarageLagging
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations: {summary: Keys that were revoked in Garage may still work}
  - name: a quota is nearly full
    interval: 1m
    input_series:
      - {series: 'troupe_alarms{instance="a",alarm="quota_almost_full",severity="warning"}', values: 1x22}
    alert_rule_test:
      - {eval_time: 20m, alertname: TroupeWarning, exp_alerts: []}
      - eval_time: 6m
        alertname: TroupeQuotaAlmostFull
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations: {summary: "Quotas are nearly full: troupe alarms names them"}
  - name: a disk hangs
    interval: 1m
    input_series:
      - {series: 'troupe_alarms{instance="a",alarm="disk_stalled",severity="critical"}', values: 1x5}
    alert_rule_test:
      - eval_time: 2m
        alertname: TroupeCritical
        exp_alerts:
          - exp_labels: {severity: critical, alarm: disk_stalled}
            exp_annotations: {summary: "disk_stalled: troupe alarms says what to do"}
  - name: a node has salvaged its store, and another one did so long ago
    interval: 10m
    input_series:
      - {series: 'troupe_store_salvages{instance="a"}', values: 0x2 _x12 1x200}
      - {series: 'troupe_store_salvages{instance="b"}', values: 2x20 1x200}
    alert_rule_test:
      - {eval_time: 20m, alertname: TroupeStoreSalvaged, exp_alerts: []}
      - eval_time: 4h
        alertname: TroupeStoreSalvaged
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "The store of a was damaged within the last day: check its disk"}
      - {eval_time: 25h, alertname: TroupeStoreSalvaged, exp_alerts: []}
