# Alerting rules for Prometheus. docs/reference/metrics.md, "Alerts", explains each alert and what to do about it.
#
# Give each cluster its own job. Every rule is evaluated per `job` label, so that a healthy cluster cannot hide the
# problems of another cluster. Garage also exports the metrics whose names do not start with "troupe". A rule that uses
# such a metric selects Troupe's nodes with `and on (job, instance) troupe_shards_ok`.
groups:
  - name: troupe
    rules:
      - alert: TroupeDown
        # The other rules fire only if a node reports metrics. A cluster that is down reports nothing, so this rule
        # recognises a Troupe job by its name or by its metrics of the last day. The last line fires if Prometheus has
        # no such job at all.
        expr: |
          (count by (job) (up{job=~"troupe.*"}) or count by (job) (count_over_time(troupe_shards_ok[1d])))
            unless on (job) (troupe_shards_ok unless on (job, instance) (troupe_alarms{alarm=~"removed|no_layout|no_role"} > 0))
          or on () absent(troupe_shards_ok unless on (job, instance) (troupe_alarms{alarm=~"removed|no_layout|no_role"} > 0))
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: No node with a role answers Prometheus
      - alert: TroupeUnavailable
        # Ignore nodes that were removed or have not joined yet, because they always report the cluster as unavailable.
        expr: |
          min by (job) (cluster_available and on (job, instance) troupe_shards_ok
            unless on (job, instance) (troupe_alarms{alarm=~"removed|no_layout|no_role"} > 0)) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: Some shards have no quorum, as seen by at least one node
      - alert: TroupeCritical
        expr: max by (job, alarm) (troupe_alarms{severity="critical", alarm!="shards_unavailable"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.alarm }}: troupe alarms says what to do"
      - alert: TroupeWarning
        expr: max by (job, alarm) (troupe_alarms{severity="warning", alarm!~"node_down|data_loss|disk_low|certificate_expires|clock_skew|key_expires|snapshot_failed|backup_lagging|garage_lagging|quota_almost_full"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.alarm }}: troupe alarms says what to do"
      - alert: TroupeDiskLow
        expr: troupe_alarms{alarm="disk_low"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full"
      - alert: TroupeQuotaAlmostFull
        expr: max by (job) (troupe_alarms{alarm="quota_almost_full"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Quotas are nearly full: troupe alarms names them"
      - alert: TroupeSnapshotsFail
        expr: troupe_alarms{alarm="snapshot_failed"} > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The automatic snapshots of {{ $labels.instance }} fail"
      - alert: TroupeBackupLagging
        expr: max by (job) (troupe_alarms{alarm="backup_lagging"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The continuous backup is behind
      - alert: TroupeGarageLagging
        expr: max by (job) (troupe_alarms{alarm="garage_lagging"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Keys that were revoked in Garage may still work
      - alert: TroupeCertificateExpires
        expr: troupe_alarms{alarm="certificate_expires"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A certificate of {{ $labels.instance }} expires soon"
      - alert: TroupeClockSkew
        expr: max by (job) (troupe_alarms{alarm="clock_skew"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The clocks of nodes differ: troupe alarms names them"
      - alert: TroupeKeyExpires
        expr: max by (job) (troupe_alarms{alarm="key_expires"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Access keys or admin tokens expire soon: troupe alarms names them"
      - alert: TroupeNodeDown
        expr: max by (job) ((cluster_storage_nodes - cluster_storage_nodes_ok) and on (job, instance) troupe_shards_ok) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} storage nodes are down: another failure may make shards unavailable"
      - alert: TroupeQuorumFailures
        expr: sum by (job, instance) (rate(troupe_quorum_failures_total[5m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Requests through {{ $labels.instance }} fail to reach a quorum
      # Pipeline requests are excluded from the total. Each entry of a pipeline is already counted as a call, and the
      # pipeline's own status 200 would lower the error rate.
      - alert: TroupeErrors
        expr: |
          sum by (job, instance) (rate(api_k2v_error_counter{status_code=~"5.."}[5m]))
            / sum by (job, instance) (rate(api_k2v_request_counter{api_endpoint!="Pipeline"}[5m])) > 0.01
            and on (job, instance) troupe_shards_ok
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: More than 1 % of the requests to {{ $labels.instance }} fail
      - alert: TroupeStoreAlmostFull
        expr: troupe_store_used_bytes / troupe_store_map_bytes > 0.85
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The store of {{ $labels.instance }} is {{ $value | humanizePercentage }} full
      - alert: TroupeDiskTooSlow
        expr: troupe_journal_bytes / troupe_journal_max_bytes > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The journal of {{ $labels.instance }} stays more than half full, so writes are slowed down
      - alert: TroupeRepairsFail
        expr: increase(troupe_anti_entropy_failures_total[15m]) > 10
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Anti-entropy of {{ $labels.instance }} keeps aborting repairs
      - alert: TroupeNotCompared
        expr: troupe_anti_entropy_oldest_seconds > 3600
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A shard of {{ $labels.instance }} was not compared with another replica for an hour
      - alert: TroupeDataLoss
        expr: troupe_shards_recovering > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} lost data and still waits for other replicas"
      - alert: TroupeStoreSalvaged
        # A node can repair itself between two scrapes, so its alarm `store_damaged` may never be seen.
        expr: troupe_store_salvages > min_over_time(troupe_store_salvages[1d])
        labels: {severity: warning}
        annotations:
          summary: "The store of {{ $labels.instance }} was damaged within the last day: check its disk"
