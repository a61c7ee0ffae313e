# The recommended alerting rules (docs/metrics.md), tested by `recommended.test.yaml`. Load this file or `alerts.yaml`,
# not both.
#
# The cluster groups its symptoms into incidents, so one incident fires one alert. The other rules cover what the
# cluster cannot report, and faults that have no effect yet.

groups:
  - name: cryptorun-recommended
    rules:
      - alert: CryptorunPage
        # Only nodes with a quorum export the series. The range bridges an election.
        expr: max by (subject) (max_over_time(cryptorun_open_alerts{severity="page"}[1m]))
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.subject }}: users are affected, or a request needs a decision"
          do: "cryptorun status shows the cause, the effect and the next action"
          runbook: docs/runbooks/README.md

      - alert: CryptorunNoQuorum
        # Also fires if no node responds.
        expr: absent(cryptorun_partition_mode == 0 and on (instance) cryptorun_signed_approvals)
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "no node that Prometheus reaches has a quorum, so no candles or history are written"
          do: "cryptorun cluster nodes shows which nodes respond"
          runbook: docs/runbooks/lost-quorum.md

      - alert: CryptorunAuthorityInDoubt
        expr: >-
          count(
            increase(cryptorun_forwards_refused_total[10m]) > 0
            or cryptorun_move_refused == 1
            or cryptorun_roster_refused == 1
          )
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "a node or a worker refuses an order that the roster does not allow"
          do: "run cryptorun audit verify; a node may be compromised"
          runbook: docs/runbooks/users.md

      - alert: CryptorunTicket
        expr: max by (subject) (cryptorun_open_alerts{severity="ticket"})
        for: 2m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.subject }}: a fault that has no measured effect on users"
          do: "cryptorun status shows the cause and the next action"
          runbook: docs/runbooks/README.md

      - alert: CryptorunNotificationsFail
        expr: max by (driver) (cryptorun_calls_failing) > 0
        for: 3m
        labels: { severity: ticket }
        annotations:
          summary: "the cluster cannot send notifications through {{ $labels.driver }}"
          do: "cryptorun notify list shows the cause"
          runbook: docs/notifications.md

      - alert: CryptorunSpaceLow
        expr: >-
          max by (instance) (
            cryptorun_disk_free_bytes / cryptorun_disk_size_bytes < 0.15 or cryptorun_event_log_fill_ratio > 0.4
          )
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "the data volume or the event log of {{ $labels.instance }} is filling"
          do: "set a retention or enlarge the volume; cryptorun_event_log_backlog_bytes names a consumer that is behind"
          runbook: docs/runbooks/full-disk.md

      - alert: CryptorunBackupMissing
        expr: cryptorun_backup_age_seconds > 2 * 86400
        for: 30m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} has completed no backup in two days"
          do: "read the log of that region's backup job"
          runbook: docs/runbooks/lost-hosts.md

      - alert: CryptorunCredentialsDue
        expr: count(cryptorun_credential_renewal_due == 1 or cryptorun_roster_approvers_missing > 0)
        for: 30m
        labels: { severity: ticket }
        annotations:
          summary: "certificates are due for renewal, or too few approvers can sign"
          do: "cryptorun status names them"
          runbook: docs/runbooks/renew-certificates.md
