# Prometheus alerts. Scrape /minio/v2/metrics/cluster on every node, with one job per deployment.
# Summaries quote the `set` label, which counts from 0 across all pools. mc and the console count from 1 within each pool.
groups:
  - name: basalt
    rules:
      - alert: BasaltSetUnavailable
        expr: min by (job, pool, set) (minio_cluster_health_erasure_set_status) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The erasure set with label set={{ $labels.set }} is read-only or unavailable. Bring its drives back online: see docs/runbooks/read-only-set.md."
      - alert: BasaltSetDegraded
        expr: min by (job, pool, set) (basalt_erasure_set_state{state="healthy"}) == 0 unless min by (job, pool, set) (minio_cluster_health_erasure_set_status) == 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "The erasure set with label set={{ $labels.set }} has been degraded for 30 minutes. Look for drives that are not online, and for unrecoverable objects: see docs/runbooks."
      - alert: BasaltSetAtQuorum
        expr: min by (job, pool, set) (minio_cluster_health_erasure_set_online_drives - minio_cluster_health_erasure_set_write_quorum) == 0 and on (job) minio_cluster_drive_offline_total > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "The erasure set with label set={{ $labels.set }} loses its write quorum if one more drive fails. Do not stop any node."
      - alert: BasaltNodeNotScraped
        expr: up == 0 and on (job, instance) last_over_time(minio_cluster_health_status[1d])
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped. Check that the node is running and that the token has not expired."
      - alert: BasaltNodeOffline
        expr: max by (job) (minio_cluster_nodes_offline_total) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Some nodes are offline or unreachable. Run mc admin info to see which."
      - alert: BasaltDriveOffline
        expr: max by (server) (minio_node_drive_offline_total) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Drives on {{ $labels.server }} are offline or damaged. See that node's log for the cause."
      - alert: BasaltClockWrong
        expr: abs(max by (server) (basalt_node_clock_offset_seconds)) > 240
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The clock of {{ $labels.server }} is minutes or more off. Set it by NTP: see docs/operating/clocks.md."
      - alert: BasaltClocksDisagree
        expr: max by (job) (basalt_node_warnings{kind="clock"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A clock is ignored, or no majority has confirmed the time. Run basalt admin info to see which."
      - alert: BasaltCopyNotActivated
        expr: max by (server) (basalt_node_warnings{kind="copy"}) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.server }} runs on a backup, so it replicates nothing and sends no events. If it replaces the original, run basalt admin activate."
      - alert: BasaltDataKept
        expr: max by (server) (basalt_node_warnings{kind="kept-data"}) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.server }} keeps data that was due to be deleted, because nothing proves that it is unneeded. See that node's log."
      - alert: BasaltNodeImpaired
        expr: max by (server) (basalt_node_warnings{kind="impaired"}) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.server }} sees a node that is full, slow or partly connected. Run basalt admin info to see which."
      - alert: BasaltCertificateExpires
        expr: max by (server) (basalt_node_warnings{kind="certificate"}) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "A TLS certificate of {{ $labels.server }} expires soon, or has expired. That node's log names the file."
      - alert: BasaltWrongShards
        expr: max by (server, drive) (basalt_drive_wrong_shards) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Drive {{ $labels.drive }} on {{ $labels.server }} returned corrupt shards. They are healed automatically; replace the drive if this continues."
      - alert: BasaltRepairBehind
        expr: max by (server, drive) (basalt_unsettled_records) > 1000
        for: 60m
        labels: { severity: warning }
        annotations:
          summary: "Drive {{ $labels.drive }} on {{ $labels.server }} has had over 1000 keys pending heal for an hour. Look for full or offline drives."
      - alert: BasaltFillingStalled
        expr: max by (server, drive) (delta(basalt_drive_fill_missing_bytes[5m])) >= 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "Drive {{ $labels.drive }} on {{ $labels.server }} is healing but makes no progress. Look for offline drives in its erasure set."
      - alert: BasaltDriveNearlyFull
        expr: min by (server, drive) (minio_node_drive_free_bytes / minio_node_drive_total_bytes) < 0.1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Drive {{ $labels.drive }} on {{ $labels.server }} has less than 10% free space. Delete objects, or add a pool."
      - alert: BasaltReadsHedged
        expr: sum by (server) (rate(basalt_read_windows_rebuilt_total{cause="slow"}[5m])) / sum by (server) (rate(basalt_read_windows_total[5m])) > 0.1
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.server }} reconstructs over 10% of reads from parity because a drive is slow. Compare minio_node_drive_latency_us of all drives."
      - alert: BasaltRequestsFail
        expr: sum by (server) (rate(minio_s3_requests_5xx_errors_total[5m])) / sum by (server) (rate(minio_s3_requests_total[5m])) > 0.01
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.server }} returns 5xx for over 1% of requests. Run mc admin trace --errors to see them."
      - alert: BasaltAuditsWait
        expr: max by (server, target_name) (minio_audit_target_queue_length) > 10000
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.server }} has over 10000 audit entries queued for {{ $labels.target_name }}. Check that target: entries beyond its queue_size are dropped."
      - alert: BasaltKeyServiceOffline
        expr: min by (server) (minio_cluster_kms_online) == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.server }} cannot use the default key of its key service, so requests for encrypted objects fail. See that node's log for the cause."
      - alert: BasaltKeyServiceTokenExpiring
        expr: max by (server) (basalt_kms_token_expiring) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The Vault token of {{ $labels.server }} expires soon and cannot be renewed. Replace the token or the secret ID."
      - alert: BasaltEventsWait
        expr: sum by (target_id, target_name) (minio_notify_target_queue_length) > 10000
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Over 10000 events are queued for the {{ $labels.target_name }} target {{ $labels.target_id }}. Check that target: events beyond its queue_limit are dropped."
      - alert: BasaltEventsSetAside
        expr: sum by (target_id, target_name) (basalt_notify_target_set_aside_events) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The {{ $labels.target_name }} target {{ $labels.target_id }} does not accept some events. The log and the console show the cause; the events are retried."
      - alert: BasaltEventsDropped
        expr: sum by (server) (increase(minio_notify_events_skipped_total[10m])) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.server }} has dropped events because a queue is full. Fix the target, and reconcile it with a listing."
