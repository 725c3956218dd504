# Prometheus renames the dispatcher's own label `instance` to `exported_instance`.
groups:
  - name: dispatcher
    rules:
      - alert: DispatcherDown
        expr: up{job="dispatcher"} == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: The dispatcher at {{ $labels.instance }} cannot be scraped.

      - alert: DispatcherRejectsHooks
        expr: sum by (job, outcome) (increase(ankusa_ingest_requests_total{outcome=~"overload|store_unavailable|quarantine_full|quarantine_rate_limited"}[10m])) > 0
        labels: { severity: critical }
        annotations:
          summary: Hooks are rejected ({{ $labels.outcome }}). Some providers do not retry.

      - alert: DispatcherRefusesRequests
        expr: sum by (job, reason) (increase(ankusa_ingest_refused_total{reason=~"overload|payload_too_large|source_unavailable"}[10m])) > 0
        labels: { severity: warning }
        annotations:
          summary: Requests are rejected unread ({{ $labels.reason }}).

      - alert: DispatcherTenantOverQuota
        expr: sum by (job, tenant_id) (increase(ankusa_ingest_requests_total{outcome=~"rate_limited|tenant_overload"}[10m])) > 0
        labels: { severity: warning }
        annotations:
          summary: Tenant {{ $labels.tenant_id }} is over its quota.

      - alert: DispatcherVerificationFails
        expr: sum by (job, source_id) (increase(ankusa_ingest_verify_failures_total[10m])) > 0
        labels: { severity: warning }
        annotations:
          summary: Requests to {{ $labels.source_id }} fail verification. Check its secret.

      - alert: DispatcherQuarantineNotEmpty
        expr: max by (job) (ankusa_quarantine_entries) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: Release or discard the quarantined requests before they expire.

      - alert: DispatcherDestinationDown
        expr: max by (job) (ankusa_problems{kind=~"sink_down|tenants_failing", level="critical"}) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: A sink or a tenant receives no hooks. `dispatcher status` shows the last error.

      - alert: DispatcherDeliveryDelayed
        expr: max by (job) (ankusa_queue_oldest_due_age_seconds) > 300
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: A delivery has been pending for {{ $value | humanizeDuration }}.

      - alert: DispatcherDeadLetters
        expr: max by (job) (ankusa_queue_dead) > 0
        labels: { severity: warning }
        annotations:
          summary: Replay or discard the {{ $value }} dead letters.

      # The counter has no source label, so this covers the service as a whole. Duplicates and
      # enqueued hooks can count as filtered without counting as committed.
      - alert: DispatcherFiltersAllHooks
        expr: |
          sum by (job) (increase(ankusa_dispatch_filtered_total[15m]))
            >= 0.99 * sum by (job) (increase(ankusa_ingest_requests_total{outcome="committed"}[15m]))
          and sum by (job) (increase(ankusa_ingest_requests_total{outcome="committed"}[15m])) >= 10
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Filters reject nearly every hook. Correct them, and replay the hooks before they expire.

      - alert: DispatcherDeletesHooksEarly
        expr: sum by (job) (increase(ankusa_store_deleted_early_total[1h])) > 0
        labels: { severity: warning }
        annotations:
          summary: Hooks are deleted before store.keep has passed. Raise store.keep_bytes or free disk space.

      - alert: DispatcherConfigurationBroken
        expr: max by (job) (ankusa_config_broken) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: An API-managed tenant or source cannot be built.

      # These two cover the problems of the status that no other metric shows.
      - alert: DispatcherSourceQuarantinesAll
        expr: max by (job) (ankusa_problems{kind="quarantine", level="critical"}) > 0
        labels: { severity: critical }
        annotations:
          summary: A source that worked now quarantines every request. Check its secret.

      - alert: DispatcherNeedsAttention
        expr: max by (job, kind) (ankusa_problems{kind=~"out_of_files|reload_failed|restart_required|rollout|notification_failing", level="warning"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The status reports {{ $labels.kind }}. Run `dispatcher status`.

      - alert: DispatcherMaintenanceFails
        expr: sum by (job, step) (increase(ankusa_store_maintenance_failures_total[5m])) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The maintenance step {{ $labels.step }} keeps failing.

      - alert: DispatcherDiskLow
        expr: ankusa_disk_free_bytes < 1e9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Less than 1 GB is free for the store.

  - name: worker
    rules:
      - alert: WorkerDown
        expr: up{job="worker"} == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: The worker at {{ $labels.instance }} cannot be scraped.

      # Fires well before the circuit breaker reaches its default limit of 15 minutes.
      - alert: WorkerQueueUnhealthy
        expr: ankusa_worker_queue_healthy == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: The worker at {{ $labels.instance }} makes no progress on {{ $labels.queue }}, or on a part of it. See its /health and its log.

      - alert: WorkerDeadLetters
        expr: sum by (job, queue) (increase(ankusa_worker_dead_letters_total[10m])) > 0
        labels: { severity: warning }
        annotations:
          summary: Messages of {{ $labels.queue }} were dead-lettered.

      - alert: WorkerDropsHooks
        expr: sum by (job, queue) (increase(ankusa_worker_deliveries_total{outcome="drop"}[10m])) > 0
        labels: { severity: warning }
        annotations:
          summary: The command dropped hooks of {{ $labels.queue }}. The log has the ids of those that were deleted.
