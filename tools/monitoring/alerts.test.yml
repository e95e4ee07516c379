# For `promtool test rules`. Each fault starts after a healthy hour, and its alert must fire only after the `for` period.
rule_files: [alerts.yml]
tests:
  - interval: 1m
    input_series:
      - { series: 'minio_cluster_health_erasure_set_status', values: 1+0x60 0+0x120 }
    alert_rule_test:
      - { alertname: BasaltSetUnavailable, eval_time: 61m, exp_alerts: [] }
    promql_expr_test:
      - expr: count(ALERTS{alertname="BasaltSetUnavailable",alertstate="firing"})
        eval_time: 63m
        exp_samples: [{ labels: '{}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'basalt_erasure_set_state{state="healthy"}', values: 1+0x60 0+0x120 }
      - { series: 'minio_cluster_health_erasure_set_status', values: 1+0x120 0+0x60 }
    alert_rule_test:
      - { alertname: BasaltSetDegraded, eval_time: 90m, exp_alerts: [] }
      - { alertname: BasaltSetDegraded, eval_time: 125m, exp_alerts: [] }
    promql_expr_test:
      - expr: count(ALERTS{alertname="BasaltSetDegraded",alertstate="firing"})
        eval_time: 92m
        exp_samples: [{ labels: '{}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'minio_cluster_health_erasure_set_online_drives', values: 4+0x60 3+0x120 }
      - { series: 'minio_cluster_health_erasure_set_write_quorum', values: 3+0x60 3+0x120 }
      - { series: 'minio_cluster_drive_offline_total', values: 1+0x60 1+0x120 }
    alert_rule_test:
      - { alertname: BasaltSetAtQuorum, eval_time: 65m, exp_alerts: [] }
    promql_expr_test:
      - expr: count(ALERTS{alertname="BasaltSetAtQuorum",alertstate="firing"})
        eval_time: 67m
        exp_samples: [{ labels: '{}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'up', values: 1+0x60 0+0x120 }
      - { series: 'minio_cluster_health_status', values: 1+0x60 stale }
    alert_rule_test:
      - { alertname: BasaltNodeNotScraped, eval_time: 65m, exp_alerts: [] }
    promql_expr_test:
      - expr: count(ALERTS{alertname="BasaltNodeNotScraped",alertstate="firing"})
        eval_time: 67m
        exp_samples: [{ labels: '{}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'minio_cluster_nodes_offline_total', values: 0+0x60 1+0x120 }
    alert_rule_test:
      - { alertname: BasaltNodeOffline, eval_time: 65m, exp_alerts: [] }
    promql_expr_test:
      - expr: count(ALERTS{alertname="BasaltNodeOffline",alertstate="firing"})
        eval_time: 67m
        exp_samples: [{ labels: '{}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'minio_node_drive_offline_total', values: 0+0x60 1+0x120 }
    alert_rule_test:
      - { alertname: BasaltDriveOffline, eval_time: 65m, exp_alerts: [] }
    promql_expr_test:
      - expr: count(ALERTS{alertname="BasaltDriveOffline",alertstate="firing"})
        eval_time: 67m
        exp_samples: [{ labels: '{}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'basalt_drive_wrong_shards', values: 0+0x60 2+0x120 }
    alert_rule_test:
      - { alertname: BasaltWrongShards, eval_time: 61m, exp_alerts: [] }
    promql_expr_test:
      - expr: count(ALERTS{alertname="BasaltWrongShards",alertstate="firing"})
        eval_time: 63m
        exp_samples: [{ labels: '{}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'basalt_unsettled_records', values: 30+0x60 5000+0x120 }
    alert_rule_test:
      - { alertname: BasaltRepairBehind, eval_time: 120m, exp_alerts: [] }
    promql_expr_test:
      - expr: count(ALERTS{alertname="BasaltRepairBehind",alertstate="firing"})
        eval_time: 122m
        exp_samples: [{ labels: '{}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'basalt_drive_fill_missing_bytes', values: 1000-10x56 440+0x120 }
    alert_rule_test:
      - { alertname: BasaltFillingStalled, eval_time: 90m, exp_alerts: [] }
    promql_expr_test:
      - expr: count(ALERTS{alertname="BasaltFillingStalled",alertstate="firing"})
        eval_time: 92m
        exp_samples: [{ labels: '{}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'minio_node_drive_free_bytes', values: 11+0x60 9+0x120 }
      - { series: 'minio_node_drive_total_bytes', values: 100+0x60 100+0x120 }
    alert_rule_test:
      - { alertname: BasaltDriveNearlyFull, eval_time: 75m, exp_alerts: [] }
    promql_expr_test:
      - expr: count(ALERTS{alertname="BasaltDriveNearlyFull",alertstate="firing"})
        eval_time: 77m
        exp_samples: [{ labels: '{}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'basalt_read_windows_rebuilt_total{cause="slow"}', values: 0+5x60 380+80x120 }
      - { series: 'basalt_read_windows_total', values: 0+100x180 }
    alert_rule_test:
      - { alertname: BasaltReadsHedged, eval_time: 90m, exp_alerts: [] }
    promql_expr_test:
      - expr: count(ALERTS{alertname="BasaltReadsHedged",alertstate="firing"})
        eval_time: 92m
        exp_samples: [{ labels: '{}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'minio_s3_requests_5xx_errors_total', values: 0+1x60 160+100x120 }
      - { series: 'minio_s3_requests_total', values: 0+1000x180 }
    alert_rule_test:
      - { alertname: BasaltRequestsFail, eval_time: 70m, exp_alerts: [] }
    promql_expr_test:
      - expr: count(ALERTS{alertname="BasaltRequestsFail",alertstate="firing"})
        eval_time: 72m
        exp_samples: [{ labels: '{}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'minio_audit_target_queue_length', values: 50+0x60 20000+0x120 }
    alert_rule_test:
      - { alertname: BasaltAuditsWait, eval_time: 65m, exp_alerts: [] }
    promql_expr_test:
      - expr: count(ALERTS{alertname="BasaltAuditsWait",alertstate="firing"})
        eval_time: 67m
        exp_samples: [{ labels: '{}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'minio_cluster_kms_online', values: 1+0x60 0+0x120 }
    alert_rule_test:
      - { alertname: BasaltKeyServiceOffline, eval_time: 62m, exp_alerts: [] }
    promql_expr_test:
      - expr: count(ALERTS{alertname="BasaltKeyServiceOffline",alertstate="firing"})
        eval_time: 64m
        exp_samples: [{ labels: '{}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'basalt_kms_token_expiring', values: 0+0x60 1+0x120 }
    alert_rule_test:
      - { alertname: BasaltKeyServiceTokenExpiring, eval_time: 65m, exp_alerts: [] }
    promql_expr_test:
      - expr: count(ALERTS{alertname="BasaltKeyServiceTokenExpiring",alertstate="firing"})
        eval_time: 67m
        exp_samples: [{ labels: '{}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'minio_notify_target_queue_length', values: 50+0x60 20000+0x120 }
    alert_rule_test:
      - { alertname: BasaltEventsWait, eval_time: 65m, exp_alerts: [] }
    promql_expr_test:
      - expr: count(ALERTS{alertname="BasaltEventsWait",alertstate="firing"})
        eval_time: 67m
        exp_samples: [{ labels: '{}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'basalt_notify_target_set_aside_events', values: 0+0x60 1+0x120 }
    alert_rule_test:
      - { alertname: BasaltEventsSetAside, eval_time: 75m, exp_alerts: [] }
    promql_expr_test:
      - expr: count(ALERTS{alertname="BasaltEventsSetAside",alertstate="firing"})
        eval_time: 77m
        exp_samples: [{ labels: '{}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'minio_notify_events_skipped_total', values: 0+0x60 5+0x120 }
    alert_rule_test:
      - { alertname: BasaltEventsDropped, eval_time: 60m, exp_alerts: [] }
    promql_expr_test:
      - expr: count(ALERTS{alertname="BasaltEventsDropped",alertstate="firing"})
        eval_time: 64m
        exp_samples: [{ labels: '{}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'basalt_node_clock_offset_seconds', values: 2+0x60 -3600+0x120 }
    alert_rule_test:
      - { alertname: BasaltClockWrong, eval_time: 61m, exp_alerts: [] }
    promql_expr_test:
      - expr: count(ALERTS{alertname="BasaltClockWrong",alertstate="firing"})
        eval_time: 63m
        exp_samples: [{ labels: '{}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'basalt_node_warnings{kind="clock"}', values: 0+0x60 1+0x120 }
    alert_rule_test:
      - { alertname: BasaltClocksDisagree, eval_time: 65m, exp_alerts: [] }
    promql_expr_test:
      - expr: count(ALERTS{alertname="BasaltClocksDisagree",alertstate="firing"})
        eval_time: 67m
        exp_samples: [{ labels: '{}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'basalt_node_warnings{kind="copy"}', values: 0+0x60 1+0x120 }
    alert_rule_test:
      - { alertname: BasaltCopyNotActivated, eval_time: 75m, exp_alerts: [] }
    promql_expr_test:
      - expr: count(ALERTS{alertname="BasaltCopyNotActivated",alertstate="firing"})
        eval_time: 77m
        exp_samples: [{ labels: '{}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'basalt_node_warnings{kind="kept-data"}', values: 0+0x60 1+0x120 }
    alert_rule_test:
      - { alertname: BasaltDataKept, eval_time: 75m, exp_alerts: [] }
    promql_expr_test:
      - expr: count(ALERTS{alertname="BasaltDataKept",alertstate="firing"})
        eval_time: 77m
        exp_samples: [{ labels: '{}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'basalt_node_warnings{kind="impaired"}', values: 0+0x60 1+0x120 }
    alert_rule_test:
      - { alertname: BasaltNodeImpaired, eval_time: 75m, exp_alerts: [] }
    promql_expr_test:
      - expr: count(ALERTS{alertname="BasaltNodeImpaired",alertstate="firing"})
        eval_time: 77m
        exp_samples: [{ labels: '{}', value: 1 }]
  - interval: 1m
    input_series:
      - { series: 'basalt_node_warnings{kind="certificate"}', values: 0+0x60 1+0x120 }
    alert_rule_test:
      - { alertname: BasaltCertificateExpires, eval_time: 75m, exp_alerts: [] }
    promql_expr_test:
      - expr: count(ALERTS{alertname="BasaltCertificateExpires",alertstate="firing"})
        eval_time: 77m
        exp_samples: [{ labels: '{}', value: 1 }]
