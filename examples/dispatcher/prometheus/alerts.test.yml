# Every series is healthy for ten minutes, and has failed by minute 30.
rule_files: [alerts.yml]

tests:
  - interval: 1m
    input_series:
      - { series: 'up{job="dispatcher"}', values: 1x9 0x40 }
      - { series: 'ankusa_ingest_requests_total{outcome="store_unavailable"}', values: 0x24 5x25 }
      - { series: 'ankusa_ingest_refused_total{reason="payload_too_large"}', values: 0x24 5x25 }
      - { series: 'ankusa_ingest_requests_total{outcome="rate_limited"}', values: 0x24 5x25 }
      - { series: 'ankusa_ingest_verify_failures_total', values: 0x24 5x25 }
      - { series: 'ankusa_quarantine_entries', values: 0x9 3x40 }
      - { series: 'ankusa_problems{kind="tenants_failing", level="critical"}', values: 0x9 1x40 }
      - { series: 'ankusa_queue_oldest_due_age_seconds', values: 2x9 60+60x40 }
      - { series: 'ankusa_queue_dead', values: 0x9 1x40 }
      - { series: 'ankusa_ingest_requests_total{outcome="committed"}', values: 0+10x50 }
      - { series: 'ankusa_dispatch_filtered_total', values: 0+1x9 19+10x40 }
      - { series: 'ankusa_store_deleted_early_total', values: 0x24 5x25 }
      - { series: 'ankusa_config_broken', values: 0x9 1x40 }
      - { series: 'ankusa_problems{kind="quarantine", level="critical"}', values: 0x9 1x40 }
      - { series: 'ankusa_problems{kind="reload_failed", level="warning"}', values: 0x9 1x40 }
      - { series: 'ankusa_store_maintenance_failures_total', values: 0x9 1+1x40 }
      - { series: 'ankusa_disk_free_bytes', values: 9000000000x9 500000000x40 }
      - { series: 'up{job="worker"}', values: 1x9 0x40 }
      - { series: 'ankusa_worker_queue_healthy', values: 1x9 0x40 }
      - { series: 'ankusa_worker_dead_letters_total', values: 0x24 1x25 }
      - { series: 'ankusa_worker_deliveries_total{outcome="ack"}', values: 0+10x50 }
      - { series: 'ankusa_worker_deliveries_total{outcome="drop"}', values: 0x24 1x25 }
    promql_expr_test:
      - expr: ALERTS
        eval_time: 9m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="DispatcherDown"}', value: 1 }
          - { labels: '{alertname="DispatcherRejectsHooks"}', value: 1 }
          - { labels: '{alertname="DispatcherRefusesRequests"}', value: 1 }
          - { labels: '{alertname="DispatcherTenantOverQuota"}', value: 1 }
          - { labels: '{alertname="DispatcherVerificationFails"}', value: 1 }
          - { labels: '{alertname="DispatcherQuarantineNotEmpty"}', value: 1 }
          - { labels: '{alertname="DispatcherDestinationDown"}', value: 1 }
          - { labels: '{alertname="DispatcherDeliveryDelayed"}', value: 1 }
          - { labels: '{alertname="DispatcherDeadLetters"}', value: 1 }
          - { labels: '{alertname="DispatcherFiltersAllHooks"}', value: 1 }
          - { labels: '{alertname="DispatcherDeletesHooksEarly"}', value: 1 }
          - { labels: '{alertname="DispatcherConfigurationBroken"}', value: 1 }
          - { labels: '{alertname="DispatcherSourceQuarantinesAll"}', value: 1 }
          - { labels: '{alertname="DispatcherNeedsAttention"}', value: 1 }
          - { labels: '{alertname="DispatcherMaintenanceFails"}', value: 1 }
          - { labels: '{alertname="DispatcherDiskLow"}', value: 1 }
          - { labels: '{alertname="WorkerDown"}', value: 1 }
          - { labels: '{alertname="WorkerQueueUnhealthy"}', value: 1 }
          - { labels: '{alertname="WorkerDeadLetters"}', value: 1 }
          - { labels: '{alertname="WorkerDropsHooks"}', value: 1 }
