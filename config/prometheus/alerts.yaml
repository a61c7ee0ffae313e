# Alerting rules for cryptorun's metrics (docs/metrics.md), tested by `alerts.test.yaml`.
#
# The cluster groups its symptoms into incidents, and each incident pages once. Add a rule only for a fault that no
# incident reports.
#
# Severities: `page` needs action now, `ticket` during working hours, `info` none. All nodes export the same replicated
# state, so rules take the maximum over the scraped nodes.

groups:
  # The cluster's own pages and tickets, and the faults that keep it from reporting them.
  - name: cryptorun-incidents
    rules:
      - alert: CryptorunPage
        # Only nodes with a quorum export the series. The range bridges an election.
        expr: max by (subject) (max_over_time(cryptorun_open_alerts{severity="page"}[1m]))
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.subject }}: users are affected, or a request needs a decision"
          do: "cryptorun status shows the cause, the effect and the next action"
          runbook: docs/runbooks/README.md

      - alert: CryptorunTicket
        expr: max by (subject) (cryptorun_open_alerts{severity="ticket"})
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.subject }}: a fault that has no measured effect on users"
          do: "cryptorun status shows the cause and the next action"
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

      - alert: CryptorunNotificationsFail
        expr: max by (driver) (cryptorun_calls_failing) > 0
        for: 3m
        labels: { severity: ticket }
        annotations:
          summary: "the cluster cannot send notifications through {{ $labels.driver }}"
          do: "cryptorun notify list shows the cause"
          runbook: docs/notifications.md

      - alert: CryptorunTargetDown
        # The other rules cannot see this process. The jobs must have these names.
        expr: up{job=~"cryptorun|cryptorun-node|cryptorun-worker"} == 0 unless on () max(up{job=~"cryptorun|cryptorun-node"}) == 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} does not answer Prometheus"
          do: "cryptorun status says whether the cluster misses it too"
          runbook: docs/runbooks/lost-region.md

      - alert: CryptorunSeriesDropped
        expr: sum by (instance) (increase(cryptorun_metric_series_dropped_total[1h])) > 0
        labels: { severity: info }
        annotations:
          summary: "{{ $labels.instance }} drops samples: a label has too many values"
          do: "report this as a bug"
          runbook: docs/metrics.md

  # The limits of the service levels. They never page, because an effect on users is an incident.
  - name: cryptorun-levels
    rules:
      - alert: CryptorunHotLag
        expr: max by (tier, region) (cryptorun_replication_lag_seconds{tier="hot"}) > 1 unless on (region) cryptorun_region_drained == 1
        for: 1m
        labels: { severity: ticket }
        annotations: &lag
          summary: "{{ $labels.tier }} data in {{ $labels.region }} is {{ $value | humanizeDuration }} old"
          do: "cryptorun replication status shows which copies are behind, and why"
          runbook: docs/runbooks/lost-region.md
      - alert: CryptorunHotLagCritical
        expr: max by (tier, region) (cryptorun_replication_lag_seconds{tier="hot"}) > 5 unless on (region) cryptorun_region_drained == 1
        for: 1m
        labels: { severity: ticket }
        annotations: *lag

      - alert: CryptorunWarmLag
        expr: max by (tier, region) (cryptorun_replication_lag_seconds{tier="warm"}) > 90 unless on (region) cryptorun_region_drained == 1
        for: 1m
        labels: { severity: ticket }
        annotations: *lag
      - alert: CryptorunWarmLagCritical
        expr: max by (tier, region) (cryptorun_replication_lag_seconds{tier="warm"}) > 300 unless on (region) cryptorun_region_drained == 1
        for: 1m
        labels: { severity: ticket }
        annotations: *lag

      - alert: CryptorunColdLag
        expr: max by (tier, region) (cryptorun_replication_lag_seconds{tier="cold"}) > 600 unless on (region) cryptorun_region_drained == 1
        for: 1m
        labels: { severity: ticket }
        annotations: *lag
      - alert: CryptorunColdLagCritical
        expr: max by (tier, region) (cryptorun_replication_lag_seconds{tier="cold"}) > 1800 unless on (region) cryptorun_region_drained == 1
        for: 1m
        labels: { severity: ticket }
        annotations: *lag

      - alert: CryptorunGaps
        expr: max by (region) (cryptorun_missing_ratio{tier="hot"}) > 0.001 unless on (region) cryptorun_region_drained == 1
        for: 1m
        labels: { severity: ticket }
        annotations: &gaps
          summary: "{{ $labels.region }} lacks {{ $value | humanizePercentage }} of the trades"
          do: "cryptorun hot gaps lists them; no other region or venue has supplied them yet"
          runbook: docs/runbooks/feed-fails.md
      - alert: CryptorunGapsCritical
        # One trade can be over 1 % of a quiet pair's. CryptorunGaps reports such a gap.
        expr: >-
          max by (region) (cryptorun_missing_ratio{tier="hot"}) > 0.01
          unless on (region) (cryptorun_region_drained == 1 or sum by (region) (cryptorun_missing_trades) < 10)
        for: 1m
        labels: { severity: ticket }
        annotations: *gaps

      - alert: CryptorunCacheMisses
        # The ratio is meaningless at a low read rate.
        expr: >-
          sum by (region) (rate(cryptorun_cache_reads_total{outcome="hit"}[5m]))
          / sum by (region) (rate(cryptorun_cache_reads_total[5m])) < 0.85
          and sum by (region) (rate(cryptorun_cache_reads_total[5m])) > 0.3
        for: 5m
        labels: { severity: ticket }
        annotations: &cache
          summary: "{{ $value | humanizePercentage }} of the candle reads in {{ $labels.region }} are served from the cache"
          do: "a client keeps reading candles older than ten hours; read them from the cold tables instead"
          runbook: docs/metrics.md
      - alert: CryptorunCacheMissesCritical
        expr: >-
          sum by (region) (rate(cryptorun_cache_reads_total{outcome="hit"}[5m]))
          / sum by (region) (rate(cryptorun_cache_reads_total[5m])) < 0.7
          and sum by (region) (rate(cryptorun_cache_reads_total[5m])) > 0.3
        for: 5m
        labels: { severity: ticket }
        annotations: *cache

      - alert: CryptorunFilesMissing
        expr: max by (region) (cryptorun_missing_ratio{tier="cold"}) > 0.0001 unless on (region) cryptorun_region_drained == 1
        for: 10m
        labels: { severity: ticket }
        annotations: &files
          summary: "{{ $labels.region }} lacks {{ $value | humanizePercentage }} of its history's files"
          do: "cryptorun cold backfill fetches them from other regions"
          runbook: docs/runbooks/lost-history.md
      - alert: CryptorunFilesMissingCritical
        expr: max by (region) (cryptorun_missing_ratio{tier="cold"}) > 0.001 unless on (region) cryptorun_region_drained == 1
        for: 10m
        labels: { severity: ticket }
        annotations: *files

      - alert: CryptorunRoundTrip
        expr: >-
          max by (from, to) (cryptorun_cross_region_rtt_seconds) > 0.2
          unless on () max(cryptorun_diagnoses{class=~"link_cut|one_way_link|flapping"}) > 0
        for: 5m
        labels: { severity: ticket }
        annotations: &rtt
          summary: "{{ $labels.from }} to {{ $labels.to }} takes {{ $value | humanizeDuration }} per round trip"
          do: "check the network; leases may expire above the profile's round-trip limit"
          runbook: docs/runbooks/link-cut.md
      - alert: CryptorunRoundTripCritical
        expr: >-
          max by (from, to) (cryptorun_cross_region_rtt_seconds) > 0.5
          unless on () max(cryptorun_diagnoses{class=~"link_cut|one_way_link|flapping"}) > 0
        for: 5m
        labels: { severity: ticket }
        annotations: *rtt

      - alert: CryptorunClock
        expr: max by (region) (cryptorun_clock_offset_seconds) > 0.5
        for: 1m
        labels: { severity: ticket }
        annotations: &clock
          summary: "the clock of {{ $labels.region }} is off by {{ $value | humanizeDuration }}"
          do: "synchronize that clock; above one second, no scope can move to the region"
          runbook: docs/runbooks/clock-drift.md
      - alert: CryptorunClockCritical
        expr: max by (region) (cryptorun_clock_offset_seconds) > 1
        for: 1m
        labels: { severity: ticket }
        annotations: *clock

      - alert: CryptorunRecoveryOverdue
        # The recovery limits of `cryptorun slo`. A round trip has none.
        expr: >-
          max by (objective, region) (
            cryptorun_slo_breach_seconds{objective="hot_lag"} > 30
            or cryptorun_slo_breach_seconds{objective="hot_gaps"} > 60
            or cryptorun_slo_breach_seconds{objective="warm_lag"} > 120
            or cryptorun_slo_breach_seconds{objective="cache_hits"} > 300
            or cryptorun_slo_breach_seconds{objective="cold_lag"} > 3600
            or cryptorun_slo_breach_seconds{objective="integrity"} > 86400
            or cryptorun_slo_breach_seconds{objective="clock_skew"} > 60
          ) unless on (region) cryptorun_region_drained == 1
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.objective }} in {{ $labels.region }} has missed its target for {{ $value | humanizeDuration }}"
          do: "cryptorun slo shows the value and its subject"
          runbook: docs/metrics.md

      - alert: CryptorunLinkLagging
        expr: >-
          max by (tier, region, source) (cryptorun_link_lagging) == 1
          unless on (region) cryptorun_region_drained == 1
          unless on () max(cryptorun_diagnoses{class=~"link_cut|one_way_link|flapping"}) > 0
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.tier }} data from {{ $labels.source }} reaches {{ $labels.region }} later than lag_threshold_ms allows"
          do: "cryptorun replication status shows the round trips; check the link and the receiving worker's load"
          runbook: docs/runbooks/link-cut.md

      - alert: CryptorunPartitionLong
        expr: max by (region) (cryptorun_partition_mode) == 1 unless on (region) cryptorun_region_drained == 1
        for: 30m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.region }} has had no quorum for half an hour"
          do: "decide whether to fail the region over or recover the cluster"
          runbook: docs/runbooks/lost-quorum.md

  # Harm that is still to come, and so is no incident yet. It pages while there is just time to act.
  - name: cryptorun-upkeep
    rules:
      - alert: CryptorunSpaceLow
        # The event log skips the backlog of a slow consumer once it is half full.
        expr: >-
          max by (instance) (
            cryptorun_disk_free_bytes / cryptorun_disk_size_bytes < 0.15
            or cryptorun_disk_free_bytes / cryptorun_disk_size_bytes < 0.4
            and predict_linear(cryptorun_disk_free_bytes[6h], 7 * 86400) < 0
            or cryptorun_event_log_fill_ratio > 0.4
          )
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "the data volume or the event log of {{ $labels.instance }} is filling"
          do: "set a retention or enlarge the volume; cryptorun_event_log_backlog_bytes names a consumer that is behind"
          runbook: docs/runbooks/full-disk.md

      - alert: CryptorunDiskAlmostFull
        expr: >-
          count(
            predict_linear(cryptorun_disk_free_bytes[1h], 4 * 3600) < 0
            and cryptorun_disk_free_bytes / cryptorun_disk_size_bytes < 0.15
            or cryptorun_disk_free_bytes / cryptorun_disk_size_bytes < 0.05
          ) > 0
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "the data volumes of {{ $value }} processes are 95 % full, or will be full within four hours"
          do: "enlarge them now; cryptorun_disk_free_bytes shows which"
          runbook: docs/runbooks/full-disk.md

      - alert: CryptorunCredentialsDue
        expr: count(cryptorun_credential_renewal_due == 1 or cryptorun_roster_approvers_missing > 0)
        for: 30m
        labels: { severity: ticket }
        annotations:
          summary: "certificates are due for renewal, or too few approvers can sign"
          do: "cryptorun status names them"
          runbook: docs/runbooks/renew-certificates.md

      - alert: CryptorunCertificateEndsSoon
        expr: min(cryptorun_certificate_expiry_seconds) - time() < 86400
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "the certificate of a node or worker expires in {{ $value | humanizeDuration }}"
          do: "cryptorun cluster certs names it; renew it now, because its process is rejected once it expires"
          runbook: docs/runbooks/rotate-certificates.md

      - alert: CryptorunReviewWaits
        expr: max by (tier, group) (cryptorun_review_age_seconds) > 86400
        labels: { severity: ticket }
        annotations:
          summary: "the review of diverged writes in {{ $labels.tier }}/{{ $labels.group }} has been open for {{ $value | humanizeDuration }}"
          do: "cryptorun reviews list"
          runbook: docs/runbooks/forks.md

  # Refusals, which do not affect readers.
  - name: cryptorun-access
    rules:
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

      - alert: CryptorunStrangers
        # A legitimate client that gives up during a stall or a cut counts as `other` or `timeout`, so those must repeat.
        expr: >
          sum by (reason) (increase(cryptorun_tls_refused_total{reason!~"other|timeout"}[10m])) > 0
          or sum by (reason) (increase(cryptorun_tls_refused_total{reason=~"other|timeout"}[10m])) > 10
        labels: { severity: ticket }
        annotations:
          summary: "connections were refused: {{ $labels.reason }}"
          do: "cryptorun audit list --subject login shows the rejected certificates"
          runbook: docs/runbooks/rotate-certificates.md

  # Damage that is repaired before it becomes an incident, but shows that a disk is failing.
  - name: cryptorun-damage
    rules:
      - alert: CryptorunCopyDamaged
        # Only workers have an event log: on nodes, `corrupt` counts order books.
        expr: >-
          sum by (instance, check) (
            increase(cryptorun_data_consistency_errors_total{check=~"chain|schema|corrupt|digest|recompute|cache"}[10m])
            and on (instance) cryptorun_event_log_fill_ratio
          ) > 0
        labels: { severity: ticket }
        annotations:
          summary: "the {{ $labels.check }} check found damage on {{ $labels.instance }}"
          do: "cryptorun data checks shows whether it is repaired; find the cause in the worker's log and check its disk"
          runbook: docs/runbooks/lost-copy.md

      - alert: CryptorunHistoryDamaged
        expr: sum by (group, region) (increase(cryptorun_history_files_total{outcome!="repaired"}[1h])) > 0
        labels: { severity: ticket }
        annotations:
          summary: "history files of cold/{{ $labels.group }} in {{ $labels.region }} were damaged or missing"
          do: "cryptorun cold verify shows whether all are repaired; check the disk or bucket"
          runbook: docs/runbooks/lost-history.md

  # Incidents do not cover a broker's consumers.
  - name: cryptorun-brokers
    rules:
      - alert: CryptorunBrokerLag
        expr: max by (region, broker) (cryptorun_fanout_lag_seconds) > 120 unless on (region) cryptorun_region_drained == 1
        labels: { severity: ticket }
        annotations: &broker
          summary: "{{ $labels.broker }} has been behind {{ $labels.region }} for {{ $value | humanizeDuration }}"
          do: "the worker's log has the cause: search for `cannot publish trades`"
          runbook: docs/brokers.md
      - alert: CryptorunBrokerLagCritical
        expr: max by (region, broker) (cryptorun_fanout_lag_seconds) > 1800 unless on (region) cryptorun_region_drained == 1
        labels: { severity: page }
        annotations: *broker

      - alert: CryptorunEventsSkipped
        expr: sum by (region, consumer) (increase(cryptorun_event_log_skipped_bytes_total[10m])) > 0
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.consumer }} in {{ $labels.region }} fell too far behind and skipped events"
          do: "cryptorun data coverage shows what a scope is refilling; a broker is not sent the skipped trades again"
          runbook: docs/runbooks/full-disk.md

  # Faults of single pairs and of a venue's REST API, which are too small for an incident.
  - name: cryptorun-venues
    rules:
      - alert: CryptorunPairSetAside
        expr: max by (venue, cause) (cryptorun_pairs_set_aside{cause=~"refused|book"}) > 0
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $value }} pairs at {{ $labels.venue }} are set aside: {{ $labels.cause }}"
          do: "cryptorun hot feeds names them; they are retried every few minutes"
          runbook: docs/runbooks/feed-fails.md

      - alert: CryptorunPairHalted
        # Venues keep delisted pairs in their lists for good, so only a new halt is reported, for half an hour.
        expr: >-
          max by (venue, cause) (
            cryptorun_pairs_set_aside{cause=~"delisted|suspended"}
            - min_over_time(cryptorun_pairs_set_aside{cause=~"delisted|suspended"}[30m])
          ) > 0
        for: 30s
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.venue }} has {{ $labels.cause }} {{ $value }} more pairs"
          do: "cryptorun hot feeds names them; remove a pair that no venue trades any more from the configuration"
          runbook: docs/runbooks/feed-fails.md

      - alert: CryptorunVenueRateLimit
        expr: max by (region, venue) (cryptorun_venue_rest_paused_seconds) > 0
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.venue }} rejects REST requests from {{ $labels.region }}; gaps wait for their repair"
          do: "if other programs share the address, raise `clients` of this venue in the worker's file"
          runbook: docs/runbooks/feed-fails.md

      - alert: CryptorunTradesLost
        expr: max by (venue) (increase(cryptorun_trades_lost_total[5m])) > 0
        labels: { severity: ticket }
        annotations:
          summary: "trades of {{ $labels.venue }} are lost: the venue cannot supply them"
          do: "cryptorun hot gaps names their ids"
          runbook: docs/runbooks/feed-fails.md

      - alert: CryptorunUndecodableFrames
        # The trades of a single bad frame are refetched. A steady stream means that a venue changed its format.
        expr: max by (region) (increase(cryptorun_quarantine_total{kind="undecodable"}[5m])) > 0
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.region }} keeps receiving frames that it cannot decode"
          do: "cryptorun hot feeds shows the venue"
          runbook: docs/runbooks/feed-fails.md

      - alert: CryptorunCheckFailing
        # The other data checks open an incident.
        expr: max by (tier, group, check) (cryptorun_check_failing{check="anomaly"}) == 1
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "the prices of two venues keep differing in {{ $labels.tier }}/{{ $labels.group }}"
          do: "cryptorun data checks names the pair and the venues"
          runbook: docs/data-integrity.md
