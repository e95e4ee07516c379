# Alerts for Prometheus, over /minio/v2/metrics/cluster of every node. One job is one deployment.
groups:
  - name: basalt
    rules:
      - alert: BasaltSetUnavailable
        expr: min by (job, pool, set) (minio_cluster_health_erasure_set_status) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Erasure set {{ $labels.set }} is read-only or unavailable. Bring its drives back: see docs/runbooks/read-only-set.md."
      - alert: BasaltSetDegraded
        expr: min by (job, pool, set) (basalt_erasure_set_state{state="healthy"}) == 0 unless min by (job, pool, set) (minio_cluster_health_erasure_set_status) == 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "Erasure set {{ $labels.set }} has been degraded for 30 minutes. Look for drives that are not online, and for unrecoverable objects: see docs/runbooks."
      - alert: BasaltSetAtQuorum
        expr: min by (job, pool, set) (minio_cluster_health_erasure_set_online_drives - minio_cluster_health_erasure_set_write_quorum) == 0 and on (job) minio_cluster_drive_offline_total > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "Erasure set {{ $labels.set }} loses its write quorum if one more drive fails. Stop no node now."
      - alert: BasaltNodeNotScraped
        expr: up == 0 and on (job, instance) last_over_time(minio_cluster_health_status[1d])
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} gives no metrics. Check that it runs, and that the token has not expired."
      - alert: BasaltNodeOffline
        expr: max by (job) (minio_cluster_nodes_offline_total) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Some nodes do not reach each other; mc admin info names them."
      - alert: BasaltDriveOffline
        expr: max by (server) (minio_node_drive_offline_total) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Drives of {{ $labels.server }} are offline or damaged. Its log says why."
      - alert: BasaltWrongShards
        expr: max by (server, drive) (basalt_drive_wrong_shards) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Drive {{ $labels.drive }} of {{ $labels.server }} gave back wrong bytes. They are rebuilt; replace it if that goes on."
      - alert: BasaltRepairBehind
        expr: max by (server, drive) (basalt_unsettled_records) > 1000
        for: 60m
        labels: { severity: warning }
        annotations:
          summary: "Drive {{ $labels.drive }} of {{ $labels.server }} has had many keys without full redundancy for an hour. Look for drives that are full or away."
      - alert: BasaltFillingStalled
        expr: max by (server, drive) (delta(basalt_drive_fill_missing_bytes[5m])) >= 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "Drive {{ $labels.drive }} of {{ $labels.server }} is new, and does not get fuller. Look for other drives of its set that are away."
      - alert: BasaltDriveNearlyFull
        expr: min by (server, drive) (minio_node_drive_free_bytes / minio_node_drive_total_bytes) < 0.1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Drive {{ $labels.drive }} of {{ $labels.server }} has less than a tenth free. Delete objects, or add a pool."
      - alert: BasaltReadsHedged
        expr: sum by (server) (rate(basalt_read_windows_rebuilt_total{cause="slow"}[5m])) / sum by (server) (rate(basalt_read_windows_total[5m])) > 0.1
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.server }} rebuilds many reads because a drive is slow. Compare minio_node_drive_latency_us of all drives."
      - alert: BasaltRequestsFail
        expr: sum by (server) (rate(minio_s3_requests_5xx_errors_total[5m])) / sum by (server) (rate(minio_s3_requests_total[5m])) > 0.01
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.server }} fails more than one request in a hundred; mc admin trace --errors shows them."
      - alert: BasaltAuditsWait
        expr: max by (server, target_name) (minio_audit_target_queue_length) > 10000
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Audits of {{ $labels.server }} pile up for {{ $labels.target_name }}. Those beyond its queue_size are lost."
