# promtool test rules tests/deploy/prometheus/two_clusters.yml
#
# Each test lists all alerts that fire, which shows that none fires for the healthy cluster. The nodes of both clusters
# have the same names.
rule_files: [../../../deploy/prometheus/alerts.yml]
tests:
  - name: everything is wrong in one cluster, and the other is larger and busier
    interval: 1m
    input_series:
      - {series: 'up{job="troupe",instance="a"}', values: 1x70}
      - {series: 'troupe_shards_ok{job="troupe",instance="a"}', values: 0x70}
      - {series: 'cluster_available{job="troupe",instance="a"}', values: 0x70}
      - {series: 'cluster_storage_nodes{job="troupe",instance="a"}', values: 3x70}
      - {series: 'cluster_storage_nodes_ok{job="troupe",instance="a"}', values: 1x70}
      - {series: 'troupe_quorum_failures_total{job="troupe",instance="a"}', values: 0+1x70}
      - {series: 'api_k2v_error_counter{job="troupe",instance="a",status_code="503"}', values: 0+5x70}
      - {series: 'api_k2v_request_counter{job="troupe",instance="a",api_endpoint="ReadItem"}', values: 0+100x70}
      - {series: 'troupe_store_used_bytes{job="troupe",instance="a"}', values: 90x70}
      - {series: 'troupe_store_map_bytes{job="troupe",instance="a"}', values: 100x70}
      - {series: 'troupe_journal_bytes{job="troupe",instance="a"}', values: 60x70}
      - {series: 'troupe_journal_max_bytes{job="troupe",instance="a"}', values: 100x70}
      - {series: 'troupe_anti_entropy_failures_total{job="troupe",instance="a"}', values: 0+2x70}
      - {series: 'troupe_anti_entropy_oldest_seconds{job="troupe",instance="a"}', values: 4000x70}
      - {series: 'troupe_shards_recovering{job="troupe",instance="a"}', values: 9x70}
      - {series: 'troupe_store_salvages{job="troupe",instance="a"}', values: 0 1x69}
      - {series: 'troupe_alarms{job="troupe",instance="a",alarm="disk_stalled",severity="critical"}', values: 1x70}
      - {series: 'troupe_alarms{job="troupe",instance="a",alarm="link_broken",severity="warning"}', values: 1x70}
      - {series: 'troupe_alarms{job="troupe",instance="a",alarm="disk_low",severity="warning"}', values: 1x70}
      - {series: 'troupe_alarms{job="troupe",instance="a",alarm="quota_almost_full",severity="warning"}', values: 1x70}
      - {series: 'troupe_alarms{job="troupe",instance="a",alarm="snapshot_failed",severity="warning"}', values: 1x70}
      - {series: 'troupe_alarms{job="troupe",instance="a",alarm="backup_lagging",severity="warning"}', values: 1x70}
      - {series: 'troupe_alarms{job="troupe",instance="a",alarm="garage_lagging",severity="warning"}', values: 1x70}
      - {series: 'troupe_alarms{job="troupe",instance="a",alarm="certificate_expires",severity="warning"}', values: 1x70}
      - {series: 'troupe_alarms{job="troupe",instance="a",alarm="clock_skew",severity="warning"}', values: 1x70}
      - {series: 'troupe_alarms{job="troupe",instance="a",alarm="key_expires",severity="warning"}', values: 1x70}
      - {series: 'up{job="troupe-staging",instance="a"}', values: 1x70}
      - {series: 'troupe_shards_ok{job="troupe-staging",instance="b"}', values: 1024x70}
      - {series: 'cluster_available{job="troupe-staging",instance="b"}', values: 1x70}
      - {series: 'cluster_storage_nodes{job="troupe-staging",instance="a"}', values: 5x70}
      - {series: 'cluster_storage_nodes_ok{job="troupe-staging",instance="a"}', values: 5x70}
      - {series: 'troupe_quorum_failures_total{job="troupe-staging",instance="a"}', values: 0x70}
      - {series: 'api_k2v_error_counter{job="troupe-staging",instance="a",status_code="503"}', values: 0x70}
      - {series: 'api_k2v_request_counter{job="troupe-staging",instance="a",api_endpoint="ReadItem"}', values: 0+100000x70}
      - {series: 'troupe_store_used_bytes{job="troupe-staging",instance="a"}', values: 90x70}
      - {series: 'troupe_store_map_bytes{job="troupe-staging",instance="a"}', values: 1000x70}
      - {series: 'troupe_journal_bytes{job="troupe-staging",instance="a"}', values: 60x70}
      - {series: 'troupe_journal_max_bytes{job="troupe-staging",instance="a"}', values: 1000x70}
      - {series: 'troupe_anti_entropy_failures_total{job="troupe-staging",instance="a"}', values: 0x70}
      - {series: 'troupe_anti_entropy_oldest_seconds{job="troupe-staging",instance="a"}', values: 60x70}
      - {series: 'troupe_shards_recovering{job="troupe-staging",instance="a"}', values: 0x70}
      - {series: 'troupe_store_salvages{job="troupe-staging",instance="a"}', values: 0x70}
      - {series: 'troupe_alarms{job="troupe-staging",instance="a",alarm="disk_stalled",severity="critical"}', values: 0x70}
      - {series: 'troupe_alarms{job="troupe-staging",instance="a",alarm="link_broken",severity="warning"}', values: 0x70}
      - {series: 'troupe_alarms{job="troupe-staging",instance="a",alarm="disk_low",severity="warning"}', values: 0x70}
      - {series: 'troupe_alarms{job="troupe-staging",instance="a",alarm="quota_almost_full",severity="warning"}', values: 0x70}
      - {series: 'troupe_alarms{job="troupe-staging",instance="a",alarm="snapshot_failed",severity="warning"}', values: 0x70}
      - {series: 'troupe_alarms{job="troupe-staging",instance="a",alarm="backup_lagging",severity="warning"}', values: 0x70}
      - {series: 'troupe_alarms{job="troupe-staging",instance="a",alarm="garage_lagging",severity="warning"}', values: 0x70}
      - {series: 'troupe_alarms{job="troupe-staging",instance="a",alarm="certificate_expires",severity="warning"}', values: 0x70}
      - {series: 'troupe_alarms{job="troupe-staging",instance="a",alarm="clock_skew",severity="warning"}', values: 0x70}
      - {series: 'troupe_alarms{job="troupe-staging",instance="a",alarm="key_expires",severity="warning"}', values: 0x70}
      # A spare node is ignored, but not its namesake in the other cluster.
      - {series: 'troupe_alarms{job="troupe-staging",instance="a",alarm="no_role",severity="notice"}', values: 1x70}
    promql_expr_test:
      - eval_time: 65m
        expr: &firing count by (alertname, job) (ALERTS{alertstate="firing"})
        exp_samples:
          - {labels: '{alertname="TroupeUnavailable",job="troupe"}', value: 1}
          - {labels: '{alertname="TroupeCritical",job="troupe"}', value: 1}
          - {labels: '{alertname="TroupeWarning",job="troupe"}', value: 1}
          - {labels: '{alertname="TroupeDiskLow",job="troupe"}', value: 1}
          - {labels: '{alertname="TroupeQuotaAlmostFull",job="troupe"}', value: 1}
          - {labels: '{alertname="TroupeSnapshotsFail",job="troupe"}', value: 1}
          - {labels: '{alertname="TroupeBackupLagging",job="troupe"}', value: 1}
          - {labels: '{alertname="TroupeGarageLagging",job="troupe"}', value: 1}
          - {labels: '{alertname="TroupeCertificateExpires",job="troupe"}', value: 1}
          - {labels: '{alertname="TroupeClockSkew",job="troupe"}', value: 1}
          - {labels: '{alertname="TroupeKeyExpires",job="troupe"}', value: 1}
          - {labels: '{alertname="TroupeNodeDown",job="troupe"}', value: 1}
          - {labels: '{alertname="TroupeQuorumFailures",job="troupe"}', value: 1}
          - {labels: '{alertname="TroupeErrors",job="troupe"}', value: 1}
          - {labels: '{alertname="TroupeStoreAlmostFull",job="troupe"}', value: 1}
          - {labels: '{alertname="TroupeDiskTooSlow",job="troupe"}', value: 1}
          - {labels: '{alertname="TroupeRepairsFail",job="troupe"}', value: 1}
          - {labels: '{alertname="TroupeNotCompared",job="troupe"}', value: 1}
          - {labels: '{alertname="TroupeDataLoss",job="troupe"}', value: 1}
          - {labels: '{alertname="TroupeStoreSalvaged",job="troupe"}', value: 1}
  - name: one cluster dies but for its spare node, and returns
    interval: 1m
    input_series:
      - {series: 'up{job="troupe-staging",instance="a"}', values: 1x20}
      - {series: 'troupe_shards_ok{job="troupe-staging",instance="a"}', values: 1024x20}
      - {series: 'up{job="troupe",instance="a"}', values: 1x4 0x9 1x5}
      - {series: 'troupe_shards_ok{job="troupe",instance="a"}', values: 1024x4 stale _x9 1024x5}
      - {series: 'troupe_shards_ok{job="troupe",instance="spare"}', values: 0x20}
      - {series: 'troupe_alarms{job="troupe",instance="spare",alarm="no_role",severity="notice"}', values: 1x20}
    promql_expr_test:
      - eval_time: 4m
        expr: *firing
        exp_samples: []
      - eval_time: 7m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="TroupeDown",job="troupe"}', value: 1}
      - eval_time: 16m
        expr: *firing
        exp_samples: []
  - name: one cluster has never answered, and neither has the job of another program
    interval: 1m
    input_series:
      - {series: 'up{job="troupe-staging",instance="a"}', values: 1x5}
      - {series: 'troupe_shards_ok{job="troupe-staging",instance="a"}', values: 1024x5}
      - {series: 'up{job="troupe",instance="a"}', values: 0x5}
      - {series: 'up{job="postgres",instance="a"}', values: 0x5}
    promql_expr_test:
      - eval_time: 3m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="TroupeDown",job="troupe"}', value: 1}
  - name: the targets of a job with any name vanish
    interval: 1m
    input_series:
      - {series: 'up{job="troupe-staging",instance="a"}', values: 1x10}
      - {series: 'troupe_shards_ok{job="troupe-staging",instance="a"}', values: 1024x10}
      - {series: 'troupe_shards_ok{job="production",instance="a"}', values: 1024x4 stale}
    promql_expr_test:
      - eval_time: 7m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="TroupeDown",job="production"}', value: 1}
  - name: both clusters die
    interval: 1m
    input_series:
      - {series: 'troupe_shards_ok{job="troupe",instance="a"}', values: 1024x4 stale}
      - {series: 'troupe_shards_ok{job="troupe-staging",instance="a"}', values: 1024x4 stale}
    promql_expr_test:
      - eval_time: 7m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="TroupeDown",job="troupe"}', value: 1}
          - {labels: '{alertname="TroupeDown",job="troupe-staging"}', value: 1}
  - name: no cluster is known
    interval: 1m
    input_series:
      - {series: 'up{job="production",instance="a"}', values: 0x5}
    promql_expr_test:
      - eval_time: 3m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="TroupeDown"}', value: 1}
  - name: a failing Garage raises no alert, in its own job or in the job of a healthy cluster
    interval: 1m
    input_series:
      - {series: 'up{job="troupe",instance="a"}', values: 1x20}
      - {series: 'troupe_shards_ok{job="troupe",instance="a"}', values: 1024x20}
      - {series: 'cluster_available{job="troupe",instance="a"}', values: 1x20}
      - {series: 'up{job="garage",instance="garage"}', values: 1x20}
      - {series: 'cluster_available{job="garage",instance="garage"}', values: 0x20}
      - {series: 'cluster_storage_nodes{job="garage",instance="garage"}', values: 3x20}
      - {series: 'cluster_storage_nodes_ok{job="garage",instance="garage"}', values: 1x20}
      - {series: 'api_k2v_error_counter{job="garage",instance="garage",status_code="503"}', values: 0+50x20}
      - {series: 'api_k2v_request_counter{job="garage",instance="garage",api_endpoint="ReadItem"}', values: 0+100x20}
      - {series: 'up{job="troupe",instance="garage"}', values: 1x20}
      - {series: 'cluster_available{job="troupe",instance="garage"}', values: 0x20}
      - {series: 'cluster_storage_nodes{job="troupe",instance="garage"}', values: 3x20}
      - {series: 'cluster_storage_nodes_ok{job="troupe",instance="garage"}', values: 1x20}
      - {series: 'api_k2v_error_counter{job="troupe",instance="garage",status_code="503"}', values: 0+50x20}
      - {series: 'api_k2v_request_counter{job="troupe",instance="garage",api_endpoint="ReadItem"}', values: 0+100x20}
    promql_expr_test:
      - eval_time: 15m
        expr: *firing
        exp_samples: []
