# promtool test rules alerts_test.yml: in each case the alert fires for the region "ill", and not for "well", which comes close.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="godwit",region="ill"}', values: 0x30}
      - {series: 'up{job="godwit",region="well"}', values: 1 1 0 1x27}
    promql_expr_test:
      - expr: count by (region) (max_over_time(ALERTS{alertname="GodwitDaemonDown", alertstate="firing"}[30m]))
        eval_time: 30m
        exp_samples: [{labels: '{region="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'process_start_time_seconds{job="godwit",region="ill"}', values: 0+60x30}
      - {series: 'process_start_time_seconds{job="godwit",region="well"}', values: 0x20 1200x9}
    promql_expr_test:
      - expr: count by (region) (max_over_time(ALERTS{alertname="GodwitDaemonRestarting", alertstate="firing"}[30m]))
        eval_time: 30m
        exp_samples: [{labels: '{region="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'godwit_engines{state="poisoned",region="ill"}', values: 1x30}
      - {series: 'godwit_engines{state="poisoned",region="well"}', values: 0x28 1 1}
    promql_expr_test:
      - expr: count by (region) (max_over_time(ALERTS{alertname="GodwitEnginePoisoned", alertstate="firing"}[30m]))
        eval_time: 30m
        exp_samples: [{labels: '{region="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'godwit_ready{region="ill"}', values: 0x30}
      - {series: 'godwit_ready{region="well"}', values: 0x30}
      - {series: 'godwit_draining{region="ill"}', values: 0x30}
      - {series: 'godwit_draining{region="well"}', values: 1x30}
    promql_expr_test:
      - expr: count by (region) (max_over_time(ALERTS{alertname="GodwitNotReady", alertstate="firing"}[30m]))
        eval_time: 30m
        exp_samples: [{labels: '{region="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'godwit_policy_version{state="served",region="ill"}', values: 1x30}
      - {series: 'godwit_policy_version{state="served",region="well"}', values: 1+1x30}
      - {series: 'godwit_policy_version{state="seen",region="ill"}', values: 2+1x30}
      - {series: 'godwit_policy_version{state="seen",region="well"}', values: 2+1x30}
      - {series: 'godwit_policy_version{state="served",policy="p",region="held"}', values: 1x30}
      - {series: 'godwit_policy_version{state="seen",policy="p",region="held"}', values: 2+1x30}
      - {series: 'godwit_held{region="held"}', values: 1x30}
      - {series: 'godwit_held{region="ill"}', values: 0x30}
      - {series: 'godwit_policy_chain_length{region="well"}', values: 1x30}
      - {series: 'godwit_policy_chain_length{region="in-the-run-before"}', values: 1x30}
    promql_expr_test:
      - expr: count by (region) (max_over_time(ALERTS{alertname="GodwitVersionBehind", alertstate="firing"}[30m]))
        eval_time: 30m
        exp_samples: [{labels: '{region="in-the-run-before"}', value: 1}, {labels: '{region="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'godwit_policy_stale{region="ill"}', values: 1x30}
      - {series: 'godwit_policy_stale{region="well"}', values: 0x30}
    promql_expr_test:
      - expr: count by (region) (max_over_time(ALERTS{alertname="GodwitHeadStale", alertstate="firing"}[30m]))
        eval_time: 30m
        exp_samples: [{labels: '{region="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'godwit_members{state="dead",region="ill"}', values: 20x30}
      - {series: 'godwit_members{state="dead",region="well"}', values: 1x30}
      - {series: 'godwit_members{state="alive",region="ill"}', values: 80x30}
      - {series: 'godwit_members{state="alive",region="well"}', values: 99x30}
    promql_expr_test:
      - expr: count by (region) (max_over_time(ALERTS{alertname="GodwitMembersLost", alertstate="firing"}[30m]))
        eval_time: 30m
        exp_samples: [{labels: '{region="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'godwit_verify_failures_total{stage="weights",region="ill"}', values: 0x20 1x9}
      - {series: 'godwit_verify_failures_total{stage="weights",region="well"}', values: 1x30}
    promql_expr_test:
      - expr: count by (region) (max_over_time(ALERTS{alertname="GodwitWeightsDamaged", alertstate="firing"}[30m]))
        eval_time: 30m
        exp_samples: [{labels: '{region="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'godwit_verify_failures_total{stage="chain",region="ill"}', values: 0x20 1x9}
      - {series: 'godwit_verify_failures_total{stage="chain",region="well"}', values: 1x30}
    promql_expr_test:
      - expr: count by (region) (max_over_time(ALERTS{alertname="GodwitChainWrong", alertstate="firing"}[30m]))
        eval_time: 30m
        exp_samples: [{labels: '{region="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'godwit_verify_failures_total{stage="piece",region="ill"}', values: 0+1x30}
      - {series: 'godwit_verify_failures_total{stage="piece",region="well"}', values: 0x20 1x9}
    promql_expr_test:
      - expr: count by (region) (max_over_time(ALERTS{alertname="GodwitVerificationFailing", alertstate="firing"}[30m]))
        eval_time: 30m
        exp_samples: [{labels: '{region="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'godwit_publish_failures_total{region="ill"}', values: 0x25 1x4}
      - {series: 'godwit_publish_failures_total{region="well"}', values: 1x30}
    promql_expr_test:
      - expr: count by (region) (max_over_time(ALERTS{alertname="GodwitPublishFailing", alertstate="firing"}[30m]))
        eval_time: 30m
        exp_samples: [{labels: '{region="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'godwit_apply_failures_total{region="ill"}', values: 0+1x30}
      - {series: 'godwit_apply_failures_total{region="well"}', values: 0x20 1x9}
    promql_expr_test:
      - expr: count by (region) (max_over_time(ALERTS{alertname="GodwitApplyFailing", alertstate="firing"}[30m]))
        eval_time: 30m
        exp_samples: [{labels: '{region="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'godwit_pause_seconds_sum{region="ill"}', values: 0+2x30}
      - {series: 'godwit_pause_seconds_sum{region="well"}', values: 0+0.02x30}
      - {series: 'godwit_pause_seconds_count{region="ill"}', values: 0+1x30}
      - {series: 'godwit_pause_seconds_count{region="well"}', values: 0+1x30}
    promql_expr_test:
      - expr: count by (region) (max_over_time(ALERTS{alertname="GodwitPausesLong", alertstate="firing"}[30m]))
        eval_time: 30m
        exp_samples: [{labels: '{region="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'godwit_gate_refused_total{why="never",region="ill"}', values: 0+20x30}
      - {series: 'godwit_gate_refused_total{why="never",region="well"}', values: 0+5x30}
      - {series: 'godwit_gate_admitted_total{region="ill"}', values: 0+100x30}
      - {series: 'godwit_gate_admitted_total{region="well"}', values: 0+100x30}
    promql_expr_test:
      - expr: count by (region) (max_over_time(ALERTS{alertname="GodwitGateRefusing", alertstate="firing"}[30m]))
        eval_time: 30m
        exp_samples: [{labels: '{region="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'godwit_gate_engine_failures_total{region="ill"}', values: 0+20x30}
      - {series: 'godwit_gate_engine_failures_total{region="well"}', values: 0+5x30}
      - {series: 'godwit_gate_admitted_total{region="ill"}', values: 0+1000x30}
      - {series: 'godwit_gate_admitted_total{region="well"}', values: 0+1000x30}
    promql_expr_test:
      - expr: count by (region) (max_over_time(ALERTS{alertname="GodwitEngineFailing", alertstate="firing"}[30m]))
        eval_time: 30m
        exp_samples: [{labels: '{region="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'godwit_pool_ready_islands{region="ill"}', values: 0x30}
      - {series: 'godwit_pool_waiting{region="ill"}', values: 8x30}
      - {series: 'godwit_pool_ready_islands{region="busy"}', values: 1x30}
      - {series: 'godwit_pool_waiting{region="busy"}', values: 8x30}
      - {series: 'godwit_pool_ready_islands{region="idle"}', values: 0x30}
      - {series: 'godwit_pool_waiting{region="idle"}', values: 0x30}
    promql_expr_test:
      - expr: count by (region) (max_over_time(ALERTS{alertname="GodwitPoolWithoutIslands", alertstate="firing"}[30m]))
        eval_time: 30m
        exp_samples: [{labels: '{region="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'godwit_pool_paused{region="ill"}', values: 1x30}
      - {series: 'godwit_pool_waiting{region="ill"}', values: 8x30}
      - {series: 'godwit_pool_paused{region="updating"}', values: 1x5 0x24}
      - {series: 'godwit_pool_waiting{region="updating"}', values: 8x30}
      - {series: 'godwit_pool_paused{region="idle"}', values: 1x30}
      - {series: 'godwit_pool_waiting{region="idle"}', values: 0x30}
    promql_expr_test:
      - expr: count by (region) (max_over_time(ALERTS{alertname="GodwitPoolPaused", alertstate="firing"}[30m]))
        eval_time: 30m
        exp_samples: [{labels: '{region="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'godwit_disk_available_bytes{region="ill"}', values: 9x30}
      - {series: 'godwit_disk_available_bytes{region="well"}', values: 11x30}
      - {series: 'godwit_disk_size_bytes{region="ill"}', values: 100x30}
      - {series: 'godwit_disk_size_bytes{region="well"}', values: 100x30}
    promql_expr_test:
      - expr: count by (region) (max_over_time(ALERTS{alertname="GodwitDiskFilling", alertstate="firing"}[30m]))
        eval_time: 30m
        exp_samples: [{labels: '{region="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'godwit_clock_skew_seconds{region="ill"}', values: -40x30}
      - {series: 'godwit_clock_skew_seconds{region="well"}', values: 0.1x30}
    promql_expr_test:
      - expr: count by (region) (max_over_time(ALERTS{alertname="GodwitClockSkewed", alertstate="firing"}[30m]))
        eval_time: 30m
        exp_samples: [{labels: '{region="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'godwit_certificate_expiry_timestamp_seconds{region="ill"}', values: 600000x30}
      - {series: 'godwit_certificate_expiry_timestamp_seconds{region="well"}', values: 700000x30}
    promql_expr_test:
      - expr: count by (region) (max_over_time(ALERTS{alertname="GodwitCertificateExpiring", alertstate="firing"}[30m]))
        eval_time: 30m
        exp_samples: [{labels: '{region="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'godwit_release_key_expiry_timestamp_seconds{region="ill"}', values: 1200000x30}
      - {series: 'godwit_release_key_expiry_timestamp_seconds{region="well"}', values: 1300000x30}
    promql_expr_test:
      - expr: count by (region) (max_over_time(ALERTS{alertname="GodwitReleaseKeyExpiring", alertstate="firing"}[30m]))
        eval_time: 30m
        exp_samples: [{labels: '{region="ill"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'godwit_root_expiry_timestamp_seconds{region="ill"}', values: 2500000x30}
      - {series: 'godwit_root_expiry_timestamp_seconds{region="well"}', values: 2700000x30}
    promql_expr_test:
      - expr: count by (region) (max_over_time(ALERTS{alertname="GodwitRootExpiring", alertstate="firing"}[30m]))
        eval_time: 30m
        exp_samples: [{labels: '{region="ill"}', value: 1}]
