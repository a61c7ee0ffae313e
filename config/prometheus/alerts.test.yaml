# What fires when: `promtool test rules config/prometheus/alerts.test.yaml`.
#
# Each case is one fault. No alert fires before it, exactly the listed alerts fire during it, and none is left
# afterwards. `tests/it/alerts.rs` fails if an alert has no such case. Counters start at 0, as in a new process.

rule_files: [alerts.yaml]
evaluation_interval: 1m

tests:
  - name: a lost region pages once, and its symptoms are tickets
    interval: 1m
    input_series:
      - &node { series: 'cryptorun_signed_approvals{instance="n"}', values: '1x149' }
      - &quorum { series: 'cryptorun_partition_mode{instance="n"}', values: '0x149' }
      - { series: 'cryptorun_open_alerts{subject="us-east-1",severity="page",instance="a"}', values: '_x10 1x39 stale' }
      - { series: 'cryptorun_open_alerts{subject="us-east-1",severity="page",instance="b"}', values: '_x10 1x39 stale' }
      - { series: 'cryptorun_partition_mode{region="us-east-1",instance="c"}', values: '0x9 1x39 0x99' }
      - { series: 'cryptorun_replication_lag_seconds{tier="warm",region="us-east-1",source="us-west-2"}', values: '30x9 400x39 30x99' }
    promql_expr_test:
      - &silent { eval_time: 9m, expr: &firing 'count by (alertname) (ALERTS{alertstate="firing"})', exp_samples: [] }
      - eval_time: 47m
        expr: *firing
        exp_samples:
          - { labels: '{alertname="CryptorunPage"}', value: 1 }
          - { labels: '{alertname="CryptorunPartitionLong"}', value: 1 }
          - { labels: '{alertname="CryptorunWarmLag"}', value: 1 }
          - { labels: '{alertname="CryptorunWarmLagCritical"}', value: 1 }
      - &cleared { eval_time: 140m, expr: *firing, exp_samples: [] }
    alert_rule_test:
      - eval_time: 47m
        alertname: CryptorunPage
        exp_alerts:
          - exp_labels: { severity: page, subject: us-east-1 }
            exp_annotations:
              summary: "us-east-1: users are affected, or a request needs a decision"
              do: cryptorun status shows the cause, the effect and the next action
              runbook: docs/runbooks/README.md

  - name: a drained region is silent
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_region_drained{region="us-east-1"}', values: '0x9 1x39 0x99' }
      - { series: 'cryptorun_partition_mode{region="us-east-1",instance="c"}', values: '0x9 1x39 0x99' }
      - { series: 'cryptorun_replication_lag_seconds{tier="warm",region="us-east-1",source="us-west-2"}', values: '30x9 400x39 30x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [] }
      - *cleared

  - name: a cut link is one ticket, whatever its round trip
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_open_alerts{subject="link a b",severity="ticket"}', values: '_x10 1x39 stale' }
      - { series: 'cryptorun_diagnoses{class="link_cut",severity="ticket"}', values: '_x10 1x39 stale' }
      - { series: 'cryptorun_cross_region_rtt_seconds{from="a",to="b"}', values: '0.1x9 0.7x39 0.1x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunTicket"}', value: 1 }] }
      - *cleared

  - name: a lost quorum is one page, whatever the workers export
    interval: 1m
    input_series:
      - { series: 'cryptorun_signed_approvals{instance="a"}', values: '1x149' }
      - { series: 'cryptorun_partition_mode{instance="a"}', values: '0x9 1x39 0x99' }
      - { series: 'cryptorun_signed_approvals{instance="b"}', values: '1x149' }
      - { series: 'cryptorun_partition_mode{instance="b"}', values: '0x9 1x39 0x99' }
      - { series: 'cryptorun_partition_mode{instance="worker"}', values: '0x149' }
    promql_expr_test:
      - *silent
      - { eval_time: 20m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunNoQuorum"}', value: 1 }] }
      - *cleared

  - name: every process is down
    interval: 1m
    input_series:
      - { series: 'cryptorun_signed_approvals{instance="a"}', values: '1x9 stale _x39 1x99' }
      - { series: 'cryptorun_partition_mode{instance="a"}', values: '0x9 stale _x39 0x99' }
      - { series: 'up{job="cryptorun-node",instance="a"}', values: '1x9 0x39 1x99' }
      - { series: 'up{job="cryptorun-worker",instance="w"}', values: '1x9 0x39 1x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunNoQuorum"}', value: 1 }] }
      - *cleared

  - name: one process is down
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'up{job="cryptorun-node",instance="a"}', values: '1x19 0x59 1x69' }
      - { series: 'up{job="cryptorun-node",instance="b"}', values: '1x149' }
      - { series: 'up{job="other",instance="c"}', values: '0x149' }
    promql_expr_test:
      - *silent
      - { eval_time: 60m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunTargetDown"}', value: 1 }] }
      - *cleared

  - name: failing notifications
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_calls_failing{driver="pager"}', values: '0x9 1x39 0x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunNotificationsFail"}', value: 1 }] }
      - *cleared

  - name: dropped series
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_metric_series_dropped_total', values: '0x44 1x104' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunSeriesDropped"}', value: 1 }] }
      - *cleared

  - name: hot lag
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_replication_lag_seconds{tier="hot",region="us-east-1",source="us-west-2"}', values: '0.4x9 2x39 0.4x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunHotLag"}', value: 1 }] }
      - *cleared

  - name: critical hot lag
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_replication_lag_seconds{tier="hot",region="us-east-1",source="us-west-2"}', values: '0.4x9 6x39 0.4x99' }
    promql_expr_test:
      - *silent
      - eval_time: 47m
        expr: *firing
        exp_samples:
          - { labels: '{alertname="CryptorunHotLag"}', value: 1 }
          - { labels: '{alertname="CryptorunHotLagCritical"}', value: 1 }
      - *cleared

  - name: warm lag
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_replication_lag_seconds{tier="warm",region="us-east-1",source="us-west-2"}', values: '60x9 100x39 60x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunWarmLag"}', value: 1 }] }
      - *cleared

  - name: cold lag
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_replication_lag_seconds{tier="cold",region="us-east-1",source="us-west-2"}', values: '300x9 700x39 300x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunColdLag"}', value: 1 }] }
      - *cleared

  - name: critical cold lag
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_replication_lag_seconds{tier="cold",region="us-east-1",source="us-west-2"}', values: '300x9 1900x39 300x99' }
    promql_expr_test:
      - *silent
      - eval_time: 47m
        expr: *firing
        exp_samples:
          - { labels: '{alertname="CryptorunColdLag"}', value: 1 }
          - { labels: '{alertname="CryptorunColdLagCritical"}', value: 1 }
      - *cleared

  - name: a few missing trades of a quiet pair are not critical
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_missing_ratio{tier="hot",region="us-east-1"}', values: '0x9 0.2x39 0x99' }
      - { series: 'cryptorun_missing_trades{region="us-east-1"}', values: '0x9 9x39 0x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunGaps"}', value: 1 }] }
      - *cleared

  - name: a high share of missing trades
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_missing_ratio{tier="hot",region="us-east-1"}', values: '0x9 0.002x39 0x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunGaps"}', value: 1 }] }
      - *cleared

  - name: a critical share of missing trades
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_missing_ratio{tier="hot",region="us-east-1"}', values: '0x9 0.02x39 0x99' }
      - { series: 'cryptorun_missing_trades{region="us-east-1"}', values: '0x9 10x39 0x99' }
    promql_expr_test:
      - *silent
      - eval_time: 47m
        expr: *firing
        exp_samples:
          - { labels: '{alertname="CryptorunGaps"}', value: 1 }
          - { labels: '{alertname="CryptorunGapsCritical"}', value: 1 }
      - *cleared

  - name: cache misses
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_cache_reads_total{region="us-east-1",outcome="miss"}', values: '0x9 10+10x39 400x99' }
      - { series: 'cryptorun_cache_reads_total{region="us-east-1",outcome="hit"}', values: '0+40x149' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunCacheMisses"}', value: 1 }] }
      - *cleared

  - name: critical cache misses
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_cache_reads_total{region="us-east-1",outcome="miss"}', values: '0x9 50+50x39 2000x99' }
      - { series: 'cryptorun_cache_reads_total{region="us-east-1",outcome="hit"}', values: '0+50x149' }
    promql_expr_test:
      - *silent
      - eval_time: 47m
        expr: *firing
        exp_samples:
          - { labels: '{alertname="CryptorunCacheMisses"}', value: 1 }
          - { labels: '{alertname="CryptorunCacheMissesCritical"}', value: 1 }
      - *cleared

  - name: cache misses of a rare reader
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_cache_reads_total{region="us-east-1",outcome="miss"}', values: '0+1x149' }
      - { series: 'cryptorun_cache_reads_total{region="us-east-1",outcome="hit"}', values: '0+1x149' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [] }
      - *cleared

  - name: a high share of missing files
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_missing_ratio{tier="cold",region="us-east-1"}', values: '0x9 0.0002x39 0x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunFilesMissing"}', value: 1 }] }
      - *cleared

  - name: a critical share of missing files
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_missing_ratio{tier="cold",region="us-east-1"}', values: '0x9 0.002x39 0x99' }
    promql_expr_test:
      - *silent
      - eval_time: 47m
        expr: *firing
        exp_samples:
          - { labels: '{alertname="CryptorunFilesMissing"}', value: 1 }
          - { labels: '{alertname="CryptorunFilesMissingCritical"}', value: 1 }
      - *cleared

  - name: a high round trip
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_cross_region_rtt_seconds{from="us-east-1",to="us-west-2"}', values: '0.14x9 0.3x39 0.14x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunRoundTrip"}', value: 1 }] }
      - *cleared

  - name: a critical round trip
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_cross_region_rtt_seconds{from="us-east-1",to="us-west-2"}', values: '0.14x9 0.6x39 0.14x99' }
    promql_expr_test:
      - *silent
      - eval_time: 47m
        expr: *firing
        exp_samples:
          - { labels: '{alertname="CryptorunRoundTrip"}', value: 1 }
          - { labels: '{alertname="CryptorunRoundTripCritical"}', value: 1 }
      - *cleared

  - name: a high clock offset
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_clock_offset_seconds{region="us-east-1"}', values: '0.1x9 0.6x39 0.1x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunClock"}', value: 1 }] }
      - *cleared

  - name: a critical clock offset
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_clock_offset_seconds{region="us-east-1"}', values: '0.1x9 2x39 0.1x99' }
    promql_expr_test:
      - *silent
      - eval_time: 47m
        expr: *firing
        exp_samples:
          - { labels: '{alertname="CryptorunClock"}', value: 1 }
          - { labels: '{alertname="CryptorunClockCritical"}', value: 1 }
      - *cleared

  - name: slow recovery of hot_lag
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_slo_breach_seconds{objective="hot_lag",region="us-east-1"}', values: '30x9 31x39 0x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunRecoveryOverdue"}', value: 1 }] }
      - *cleared

  - name: slow recovery of hot_gaps
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_slo_breach_seconds{objective="hot_gaps",region="us-east-1"}', values: '60x9 61x39 0x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunRecoveryOverdue"}', value: 1 }] }
      - *cleared

  - name: slow recovery of warm_lag
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_slo_breach_seconds{objective="warm_lag",region="us-east-1"}', values: '120x9 121x39 0x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunRecoveryOverdue"}', value: 1 }] }
      - *cleared

  - name: slow recovery of cache_hits
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_slo_breach_seconds{objective="cache_hits",region="us-east-1"}', values: '300x9 301x39 0x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunRecoveryOverdue"}', value: 1 }] }
      - *cleared

  - name: slow recovery of cold_lag
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_slo_breach_seconds{objective="cold_lag",region="us-east-1"}', values: '3600x9 3601x39 0x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunRecoveryOverdue"}', value: 1 }] }
      - *cleared

  - name: slow recovery of integrity
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_slo_breach_seconds{objective="integrity",region="us-east-1"}', values: '86400x9 86401x39 0x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunRecoveryOverdue"}', value: 1 }] }
      - *cleared

  - name: slow recovery of clock_skew
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_slo_breach_seconds{objective="clock_skew",region="us-east-1"}', values: '60x9 61x39 0x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunRecoveryOverdue"}', value: 1 }] }
      - *cleared

  - name: a lagging link
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_link_lagging{tier="hot",region="us-east-1",source="us-west-2"}', values: '0x9 1x39 0x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunLinkLagging"}', value: 1 }] }
      - *cleared

  - name: a disk that will be full in a few days, and is then enlarged
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_disk_free_bytes', values: '30000-10x99 130000x49' }
      - { series: 'cryptorun_disk_size_bytes', values: '100000x99 200000x49' }
    promql_expr_test:
      - *silent
      - { eval_time: 60m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunSpaceLow"}', value: 1 }] }
      - *cleared

  - name: a filling event log
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_event_log_fill_ratio{region="us-east-1"}', values: '0.1x9 0.45x39 0.1x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunSpaceLow"}', value: 1 }] }
      - *cleared

  - name: a disk at 97 % pages once for the node and the worker on it
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_disk_free_bytes{instance="a"}', values: '50x19 3x59 50x69' }
      - { series: 'cryptorun_disk_size_bytes{instance="a"}', values: '100x149' }
      - { series: 'cryptorun_disk_free_bytes{instance="b"}', values: '50x19 3x59 50x69' }
      - { series: 'cryptorun_disk_size_bytes{instance="b"}', values: '100x149' }
    promql_expr_test:
      - *silent
      - { eval_time: 30m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunDiskAlmostFull"}', value: 1 }] }
      - *cleared

  - name: a CA that is due for renewal
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_credential_renewal_due{kind="ca"}', values: '0x9 1x39 0x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunCredentialsDue"}', value: 1 }] }
      - *cleared

  - name: too few approvers, until one joins
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_roster_approvers_missing', values: '0x19 1x59 0x69' }
    promql_expr_test:
      - *silent
      - { eval_time: 60m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunCredentialsDue"}', value: 1 }] }
      - *cleared

  - name: certificates that expire within a day page once
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_certificate_expiry_seconds{class="node"}', values: '9000000x9 80000x39 9000000x99' }
      - { series: 'cryptorun_certificate_expiry_seconds{class="worker"}', values: '9000000x9 80000x39 9000000x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunCertificateEndsSoon"}', value: 1 }] }
      - *cleared

  - name: an old review
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_review_age_seconds{tier="warm",group="global"}', values: '86000x9 90000x39 0x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunReviewWaits"}', value: 1 }] }
      - *cleared

  - name: a refused forward
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_forwards_refused_total{reason="leader_only"}', values: '0x39 1x109' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunAuthorityInDoubt"}', value: 1 }] }
      - *cleared

  - name: two workers refuse a move
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_move_refused{instance="v"}', values: '0x9 1x39 0x99' }
      - { series: 'cryptorun_move_refused{instance="w"}', values: '0x9 1x39 0x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunAuthorityInDoubt"}', value: 1 }] }
      - *cleared

  - name: a worker refuses the roster
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_roster_refused{instance="a"}', values: '0x19 1x59 0x69' }
    promql_expr_test:
      - *silent
      - { eval_time: 60m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunAuthorityInDoubt"}', value: 1 }] }
      - *cleared

  - name: a revoked certificate
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_tls_refused_total{reason="revoked"}', values: '0x44 1x104' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunStrangers"}', value: 1 }] }
      - *cleared

  - name: handshakes that are abandoned once, then again and again
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_tls_refused_total{reason="other"}', values: '0x1 1x42 21x104' }
      - { series: 'cryptorun_tls_refused_total{reason="timeout"}', values: '0x1 3x147' }
    promql_expr_test:
      - { eval_time: 5m, expr: *firing, exp_samples: [] }
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunStrangers"}', value: 1 }] }
      - *cleared

  - name: a damaged copy
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_data_consistency_errors_total{check="corrupt",instance="a"}', values: '0x44 1x104' }
      - { series: 'cryptorun_event_log_fill_ratio{region="us-east-1",instance="a"}', values: '0x149' }
      - { series: 'cryptorun_data_consistency_errors_total{check="staleness",instance="a"}', values: '0+1x149' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunCopyDamaged"}', value: 1 }] }
      - *cleared

  - name: a damaged history file
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_history_files_total{group="global",region="us-east-1",outcome="damaged"}', values: '0x44 1x104' }
      - { series: 'cryptorun_history_files_total{group="global",region="us-east-1",outcome="repaired"}', values: '0x129 1x19' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunHistoryDamaged"}', value: 1 }] }
      - *cleared

  - name: a high broker lag
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_fanout_lag_seconds{region="us-east-1",broker="nats"}', values: '60x9 180x39 60x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunBrokerLag"}', value: 1 }] }
      - *cleared

  - name: a critical broker lag
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_fanout_lag_seconds{region="us-east-1",broker="nats"}', values: '60x9 1900x39 60x99' }
    promql_expr_test:
      - *silent
      - eval_time: 47m
        expr: *firing
        exp_samples:
          - { labels: '{alertname="CryptorunBrokerLag"}', value: 1 }
          - { labels: '{alertname="CryptorunBrokerLagCritical"}', value: 1 }
      - *cleared

  - name: skipped events
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_event_log_skipped_bytes_total{region="us-east-1",consumer="nats"}', values: '0x44 1x104' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunEventsSkipped"}', value: 1 }] }
      - *cleared

  - name: a refused pair
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_pairs_set_aside{region="us-east-1",venue="okx",cause="refused"}', values: '0x9 1x39 0x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunPairSetAside"}', value: 1 }] }
      - *cleared

  - name: a suspended pair
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_pairs_set_aside{region="us-east-1",venue="okx",cause="suspended"}', values: '1x39 2x109' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunPairHalted"}', value: 1 }] }
      - *cleared

  - name: a rate limit
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_venue_rest_paused_seconds{region="us-east-1",venue="okx"}', values: '0x9 30x39 0x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunVenueRateLimit"}', value: 1 }] }
      - *cleared

  - name: a lost trade
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_trades_lost_total{region="us-east-1",venue="okx"}', values: '0x44 1x104' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunTradesLost"}', value: 1 }] }
      - *cleared

  - name: a stream of undecodable frames
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_quarantine_total{tier="hot",region="us-east-1",kind="undecodable"}', values: '0x7 1 1 2+1x39 41x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunUndecodableFrames"}', value: 1 }] }
      - *cleared

  - name: the prices of two venues differ
    interval: 1m
    input_series:
      - *node
      - *quorum
      - { series: 'cryptorun_check_failing{tier="warm",group="global",region="us-east-1",check="anomaly"}', values: '0x9 1x39 0x99' }
      - { series: 'cryptorun_check_failing{tier="warm",group="global",region="us-east-1",check="digest"}', values: '1x149' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunCheckFailing"}', value: 1 }] }
      - *cleared
