# `promtool test rules config/prometheus/recommended.test.yaml`: each fault fires exactly one alert, which then clears.

rule_files: [recommended.yaml]
evaluation_interval: 1m

tests:
  - name: a lost region is one page
    interval: 1m
    input_series:
      - { series: 'cryptorun_partition_mode{instance="a"}', values: '0x90' }
      - { series: 'cryptorun_signed_approvals{instance="a"}', values: '1x90' }
      - { series: 'cryptorun_open_alerts{subject="us-east-1",severity="page",instance="a"}', values: '_x5 1x45 stale' }
      - { series: 'cryptorun_open_alerts{subject="us-east-1",severity="page",instance="b"}', values: '_x5 1x45 stale' }
      - { series: 'cryptorun_partition_mode{instance="c"}', values: '0x4 1x45 0x40' }
      - { series: 'cryptorun_signed_approvals{instance="c"}', values: '1x90' }
    promql_expr_test:
      - { eval_time: 3m, exp_samples: [], expr: &firing 'count by (alertname) (ALERTS{alertstate="firing"})' }
      - { eval_time: 45m, exp_samples: [{ labels: '{alertname="CryptorunPage"}', value: 1 }], expr: *firing }
      - { eval_time: 70m, exp_samples: [], expr: *firing }

  - name: a lost quorum is one page, whatever the workers export
    interval: 1m
    input_series:
      - { series: 'cryptorun_partition_mode{instance="a"}', values: '0x4 1x45 0x40' }
      - { series: 'cryptorun_signed_approvals{instance="a"}', values: '1x90' }
      - { series: 'cryptorun_partition_mode{instance="b"}', values: '0x4 1x45 0x40' }
      - { series: 'cryptorun_signed_approvals{instance="b"}', values: '1x90' }
      - { series: 'cryptorun_partition_mode{instance="worker"}', values: '0x90' }
    promql_expr_test:
      - { eval_time: 3m, exp_samples: [], expr: *firing }
      - { eval_time: 45m, exp_samples: [{ labels: '{alertname="CryptorunNoQuorum"}', value: 1 }], expr: *firing }
      - { eval_time: 70m, exp_samples: [], expr: *firing }

  - name: no node responds
    interval: 1m
    input_series:
      - { series: 'cryptorun_partition_mode{instance="a"}', values: '0x4 stale _x45 0x40' }
      - { series: 'cryptorun_signed_approvals{instance="a"}', values: '1x4 stale _x45 1x40' }
    promql_expr_test:
      - { eval_time: 3m, exp_samples: [], expr: *firing }
      - { eval_time: 45m, exp_samples: [{ labels: '{alertname="CryptorunNoQuorum"}', value: 1 }], expr: *firing }
      - { eval_time: 70m, exp_samples: [], expr: *firing }

  - name: two workers refuse a move
    interval: 1m
    input_series:
      - { series: 'cryptorun_partition_mode{instance="a"}', values: '0x90' }
      - { series: 'cryptorun_signed_approvals{instance="a"}', values: '1x90' }
      - { series: 'cryptorun_move_refused{instance="v"}', values: '0x4 1x45 0x40' }
      - { series: 'cryptorun_move_refused{instance="w"}', values: '0x4 1x45 0x40' }
    promql_expr_test:
      - { eval_time: 3m, exp_samples: [], expr: *firing }
      - { eval_time: 45m, exp_samples: [{ labels: '{alertname="CryptorunAuthorityInDoubt"}', value: 1 }], expr: *firing }
      - { eval_time: 70m, exp_samples: [], expr: *firing }

  - name: a cut link is a ticket
    interval: 1m
    input_series:
      - { series: 'cryptorun_partition_mode{instance="a"}', values: '0x90' }
      - { series: 'cryptorun_signed_approvals{instance="a"}', values: '1x90' }
      - { series: 'cryptorun_open_alerts{subject="link a b",severity="ticket"}', values: '_x5 1x45 stale' }
    promql_expr_test:
      - { eval_time: 3m, exp_samples: [], expr: *firing }
      - { eval_time: 45m, exp_samples: [{ labels: '{alertname="CryptorunTicket"}', value: 1 }], expr: *firing }
      - { eval_time: 70m, exp_samples: [], expr: *firing }

  - name: a driver fails
    interval: 1m
    input_series:
      - { series: 'cryptorun_partition_mode{instance="a"}', values: '0x90' }
      - { series: 'cryptorun_signed_approvals{instance="a"}', values: '1x90' }
      - { series: 'cryptorun_calls_failing{driver="pager"}', values: '0x4 1x45 0x40' }
    promql_expr_test:
      - { eval_time: 3m, exp_samples: [], expr: *firing }
      - { eval_time: 45m, exp_samples: [{ labels: '{alertname="CryptorunNotificationsFail"}', value: 1 }], expr: *firing }
      - { eval_time: 70m, exp_samples: [], expr: *firing }

  - name: a disk fills
    interval: 1m
    input_series:
      - { series: 'cryptorun_partition_mode{instance="a"}', values: '0x90' }
      - { series: 'cryptorun_signed_approvals{instance="a"}', values: '1x90' }
      - { series: 'cryptorun_disk_free_bytes{instance="a"}', values: '50x4 10x45 50x40' }
      - { series: 'cryptorun_disk_size_bytes{instance="a"}', values: '100x90' }
    promql_expr_test:
      - { eval_time: 3m, exp_samples: [], expr: *firing }
      - { eval_time: 45m, exp_samples: [{ labels: '{alertname="CryptorunSpaceLow"}', value: 1 }], expr: *firing }
      - { eval_time: 70m, exp_samples: [], expr: *firing }

  - name: one region's backups fail
    interval: 1m
    input_series:
      - { series: 'cryptorun_partition_mode{instance="a"}', values: '0x90' }
      - { series: 'cryptorun_signed_approvals{instance="a"}', values: '1x90' }
      - { series: 'cryptorun_backup_age_seconds{instance="v"}', values: '0x4 200000x45 0x40' }
      - { series: 'cryptorun_backup_age_seconds{instance="w"}', values: '0x90' }
    promql_expr_test:
      - { eval_time: 3m, exp_samples: [], expr: *firing }
      - { eval_time: 45m, exp_samples: [{ labels: '{alertname="CryptorunBackupMissing"}', value: 1 }], expr: *firing }
      - { eval_time: 70m, exp_samples: [], expr: *firing }

  - name: a certificate is due
    interval: 1m
    input_series:
      - { series: 'cryptorun_partition_mode{instance="a"}', values: '0x90' }
      - { series: 'cryptorun_signed_approvals{instance="a"}', values: '1x90' }
      - { series: 'cryptorun_credential_renewal_due{instance="a"}', values: '0x4 1x45 0x40' }
    promql_expr_test:
      - { eval_time: 3m, exp_samples: [], expr: *firing }
      - { eval_time: 45m, exp_samples: [{ labels: '{alertname="CryptorunCredentialsDue"}', value: 1 }], expr: *firing }
      - { eval_time: 70m, exp_samples: [], expr: *firing }
