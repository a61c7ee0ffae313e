# Alerts over cryptorun's metrics (docs/metrics.md). Load it as a rule file; `alerts.test.yaml` beside it
# says what fires when, and promtool runs that (.ci/full).
#
# Severities: `page` notifies somebody now, `ticket` waits for the morning, `info` is for the record. What a
# person must decide pages at once. What cryptorun has diagnosed and handles alone pages nobody: it is an
# `info` or a `ticket` of its own class, and what follows from it stays silent meanwhile (`unless`). So does
# what is down in a region that people drained.
#
# Every node renders the same machine, so figures are the maximum over those that are scraped.

groups:
  - name: cryptorun-decisions
    rules:
      - alert: CryptorunDecisionWaits
        expr: max by (tier, group) (cryptorun_people_missing) > 0
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.tier }}/{{ $labels.group }} waits for {{ $value }} more people"
          do: "cryptorun replication approve lists what waits for you; it expires after limits.approval"
          runbook: docs/runbooks/lost-region.md

      - alert: CryptorunPageDiagnosis
        expr: max by (class) (cryptorun_diagnoses{severity="page"}) > 0
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.class }}"
          do: "cryptorun replication status: its second line says what it is and what you must do"
          runbook: docs/detection.md

      - alert: CryptorunTicketDiagnosis
        expr: max by (class) (cryptorun_diagnoses{severity="ticket"}) > 0
        for: 1m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.class }}"
          do: "cryptorun replication status shows the evidence"
          runbook: docs/detection.md

      - alert: CryptorunNoHolder
        # A restart is back within the regrant's time; an open request pages by itself.
        expr: >-
          max by (tier, group) (cryptorun_lease_remaining_seconds) == 0
          unless max by (tier, group) (cryptorun_people_missing) > 0
        for: 2m
        labels: { severity: page }
        annotations:
          summary: "nobody may write {{ $labels.tier }}/{{ $labels.group }}"
          do: "cryptorun replication explain --tier {{ $labels.tier }} says which verb is open and what it lacks"
          runbook: docs/runbooks/lost-region.md

      - alert: CryptorunPartition
        expr: max by (region) (cryptorun_partition_mode) == 1 unless on (region) cryptorun_region_drained == 1
        # A process that starts has no quorum for a moment.
        for: 15s
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.region }} has no quorum: its holders stop at their deadline, its data queues"
          do: "restart nothing there; cryptorun replication status --local asks it"
          runbook: docs/runbooks/link-cut.md

      - alert: CryptorunPartitionLong
        # Half an hour is critical, whatever was said at its beginning.
        expr: max by (region) (cryptorun_partition_mode) == 1 unless on (region) cryptorun_region_drained == 1
        for: 30m
        labels: { severity: page, critical: "true" }
        annotations:
          summary: "{{ $labels.region }} has had no quorum for half an hour"
          do: "decide whether its region is to be left behind"
          runbook: docs/runbooks/lost-quorum.md

  # The rows of the service levels: warning is a ticket, critical is a page. Readers who wait for a disk wake
  # nobody.
  - name: cryptorun-levels
    rules:
      - alert: CryptorunHotLag
        expr: max by (tier, region) (cryptorun_replication_lag_seconds{tier="hot"}) > 1 unless on (region) cryptorun_region_drained == 1
        for: 1m
        labels: { severity: ticket }
        annotations: &lag
          summary: "{{ $labels.tier }} data in {{ $labels.region }} is {{ $value | humanizeDuration }} old"
          do: "cryptorun replication status: which region lacks what, and why"
          runbook: docs/runbooks/lost-region.md
      - alert: CryptorunHotLagCritical
        expr: max by (tier, region) (cryptorun_replication_lag_seconds{tier="hot"}) > 5 unless on (region) cryptorun_region_drained == 1
        for: 1m
        labels: { severity: page }
        annotations: *lag
      - alert: CryptorunWarmLag
        expr: max by (tier, region) (cryptorun_replication_lag_seconds{tier="warm"}) > 90 unless on (region) cryptorun_region_drained == 1
        for: 1m
        labels: { severity: ticket }
        annotations: *lag
      - alert: CryptorunWarmLagCritical
        expr: max by (tier, region) (cryptorun_replication_lag_seconds{tier="warm"}) > 300 unless on (region) cryptorun_region_drained == 1
        for: 1m
        labels: { severity: page }
        annotations: *lag
      - alert: CryptorunColdLag
        expr: max by (tier, region) (cryptorun_replication_lag_seconds{tier="cold"}) > 600 unless on (region) cryptorun_region_drained == 1
        for: 1m
        labels: { severity: ticket }
        annotations: *lag
      - alert: CryptorunColdLagCritical
        expr: max by (tier, region) (cryptorun_replication_lag_seconds{tier="cold"}) > 1800 unless on (region) cryptorun_region_drained == 1
        for: 1m
        labels: { severity: page }
        annotations: *lag

      - alert: CryptorunGaps
        expr: max by (region) (cryptorun_missing_ratio{tier="hot"}) > 0.001 unless on (region) cryptorun_region_drained == 1
        for: 1m
        labels: { severity: ticket }
        annotations: &gaps
          summary: "{{ $labels.region }} lacks {{ $value | humanizePercentage }} of the trades"
          do: "cryptorun hot gaps names them; neither another region nor the venue has given them yet"
          runbook: docs/runbooks/feed-fails.md
      - alert: CryptorunGapsCritical
        expr: max by (region) (cryptorun_missing_ratio{tier="hot"}) > 0.01 unless on (region) cryptorun_region_drained == 1
        for: 1m
        labels: { severity: page }
        annotations: *gaps
      - alert: CryptorunCacheMisses
        # A handful of questions about old candles say nothing.
        expr: >-
          sum by (region) (rate(cryptorun_cache_reads_total{outcome="hit"}[5m]))
          / sum by (region) (rate(cryptorun_cache_reads_total[5m])) < 0.85
          and sum by (region) (rate(cryptorun_cache_reads_total[5m])) > 0.3
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the questions about candles in {{ $labels.region }} are answered from memory"
          do: "somebody reads candles older than ten hours, again and again: cryptorun cold ls has them as files"
          runbook: docs/metrics.md
      - alert: CryptorunFilesMissing
        expr: max by (region) (cryptorun_missing_ratio{tier="cold"}) > 0.0001 unless on (region) cryptorun_region_drained == 1
        for: 10m
        labels: { severity: ticket }
        annotations: &files
          summary: "{{ $labels.region }} lacks {{ $value | humanizePercentage }} of its history's files"
          do: "cryptorun cold backfill looks for them in every region"
          runbook: docs/runbooks/lost-history.md
      - alert: CryptorunFilesMissingCritical
        expr: max by (region) (cryptorun_missing_ratio{tier="cold"}) > 0.001 unless on (region) cryptorun_region_drained == 1
        for: 10m
        labels: { severity: page }
        annotations: *files

      - alert: CryptorunRoundTrip
        expr: >-
          max by (from, to) (cryptorun_cross_region_rtt_seconds) > 0.2
          unless on () max(cryptorun_diagnoses{class=~"link_cut|one_way_link|flapping"}) > 0
        for: 5m
        labels: { severity: ticket }
        annotations: &rtt
          summary: "{{ $labels.from }} to {{ $labels.to }} takes {{ $value | humanizeDuration }} and back"
          do: "tell whoever runs the network; past what the profile is meant for, leases are at stake"
          runbook: docs/runbooks/link-cut.md
      - alert: CryptorunRoundTripCritical
        expr: >-
          max by (from, to) (cryptorun_cross_region_rtt_seconds) > 0.5
          unless on () max(cryptorun_diagnoses{class=~"link_cut|one_way_link|flapping"}) > 0
        for: 5m
        labels: { severity: page }
        annotations: *rtt

      - alert: CryptorunClock
        expr: max by (region) (cryptorun_clock_offset_seconds) > 0.5
        for: 1m
        labels: { severity: ticket }
        annotations: &clock
          summary: "the clock of {{ $labels.region }} is off by {{ $value | humanizeDuration }}"
          do: "set it right there; past a second its region is no candidate for anything"
          runbook: docs/runbooks/clock-drift.md
      - alert: CryptorunClockCritical
        expr: max by (region) (cryptorun_clock_offset_seconds) > 1
        for: 1m
        labels: { severity: page }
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

  # Damage repairs itself where another region has a good copy, so these are tickets. A holder that cannot write
  # pages through its diagnosis.
  - name: cryptorun-data
    rules:
      - alert: CryptorunCheckFailing
        # Staleness has the lag alerts.
        expr: >-
          max by (tier, group, region, check) (cryptorun_check_failing{check!="staleness"}) == 1
          unless on (region) cryptorun_region_drained == 1
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.tier }}/{{ $labels.group }} in {{ $labels.region }} keeps failing the {{ $labels.check }} check"
          do: "cryptorun data checks shows the cause; cryptorun data coverage shows the missing trades"
          runbook: docs/runbooks/lost-copy.md

      - alert: CryptorunCopyDamaged
        # Also reports damage that was repaired between two scrapes. Only workers have an event log: on nodes,
        # `corrupt` counts order books.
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

      - alert: CryptorunCorruptBooks
        # An order book with a wrong checksum is fetched again, and a few of those are normal.
        expr: max(increase(cryptorun_data_consistency_errors_total{check="corrupt"}[10m])) > 100
        labels: { severity: ticket }
        annotations:
          summary: "{{ $value | humanize }} order book checksums were wrong in ten minutes"
          do: "cryptorun hot feeds shows the venue and pair"
          runbook: docs/runbooks/feed-fails.md

      - alert: CryptorunRowsQuarantined
        expr: max by (tier, region, kind) (increase(cryptorun_quarantine_total{kind!="undecodable"}[10m])) > 0
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.tier }} rows in {{ $labels.region }} are quarantined: {{ $labels.kind }}"
          do: "correct the host's clock; cryptorun replication status shows its offset"
          runbook: docs/runbooks/clock-drift.md

      - alert: CryptorunUndecodableFrames
        # The trades of a single bad frame are refetched. A steady stream means that a venue changed its format.
        expr: max by (region) (increase(cryptorun_quarantine_total{kind="undecodable"}[5m])) > 0
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.region }} keeps receiving frames that it cannot decode"
          do: "cryptorun hot feeds shows the venue"
          runbook: docs/runbooks/feed-fails.md

  - name: cryptorun-event-log
    rules:
      - alert: CryptorunEventLogFilling
        # Warns before one half, where the log skips the backlog of a consumer that is alone in being behind.
        expr: max by (region) (cryptorun_event_log_fill_ratio) > 0.4
        for: 5m
        labels: { severity: ticket }
        annotations: &fill
          summary: "the event log in {{ $labels.region }} is {{ $value | humanizePercentage }} full"
          do: "cryptorun_event_log_backlog_bytes names the scope or broker that is behind"
          runbook: docs/runbooks/full-disk.md
      - alert: CryptorunEventLogFull
        expr: max by (region) (cryptorun_event_log_fill_ratio) > 0.9
        for: 1m
        labels: { severity: page }
        annotations: *fill

      - alert: CryptorunEventsSkipped
        expr: sum by (region, consumer) (increase(cryptorun_event_log_skipped_bytes_total[10m])) > 0
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.consumer }} in {{ $labels.region }} fell too far behind and skipped events"
          do: "cryptorun data coverage shows what a scope is refilling; a broker is not sent the skipped trades again"
          runbook: docs/runbooks/full-disk.md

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

  # Faults of single pairs and of a venue's REST API. A whole venue that fails is the diagnosis
  # `provider_outage`.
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
          do: "cryptorun hot feeds names them; remove a pair that no venue trades any more from the workers' files"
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

  - name: cryptorun-upkeep
    rules:
      - alert: CryptorunNobodyIsRung
        expr: max by (driver) (cryptorun_calls_failing) > 0
        for: 3m
        labels: { severity: page }
        annotations:
          summary: "the cluster cannot notify people by {{ $labels.driver }}"
          do: cryptorun notify list says why; what waits for people stands in cryptorun replication status
          runbook: docs/cli.md
      - alert: CryptorunStateDiverged
        # What must never be: two nodes that applied the same log stand differently.
        expr: sum by (instance) (increase(cryptorun_state_divergence_total[10m])) > 0
        labels: { severity: page, critical: "true" }
        annotations:
          summary: "{{ $labels.instance }} differs from the leader's state"
          do: "cryptorun cluster nodes compares them; replace the one that is alone"
          runbook: docs/runbooks/replace-node.md

      - alert: CryptorunForwardRefused
        # A node that belongs here brought what no node may bring.
        expr: sum by (reason) (increase(cryptorun_forwards_refused_total[10m])) > 0
        labels: { severity: page }
        annotations:
          summary: "a node forwarded what it may not: {{ $labels.reason }}"
          do: "cryptorun audit list shows which node and in whose name; take its certificate away"
          runbook: docs/runbooks/rotate-certificates.md

      - alert: CryptorunStrangers
        expr: sum by (reason) (increase(cryptorun_tls_refused_total[10m])) > 0
        labels: { severity: ticket }
        annotations:
          summary: "connections were refused: {{ $labels.reason }}"
          do: "cryptorun audit list --subject login shows whose certificates"
          runbook: docs/runbooks/rotate-certificates.md

      - alert: CryptorunFencedWrites
        expr: sum by (tier, region) (increase(cryptorun_fenced_writes_total[10m])) > 0
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.region }} tried to write {{ $labels.tier }} under a token that was over; nothing of it counts"
          do: "expected around a promotion or a restart; else look at that worker's log"
          runbook: docs/runbooks/worker-restart.md

      - alert: CryptorunReviewWaits
        expr: max by (tier, group) (cryptorun_review_age_seconds) > 86400
        labels: { severity: ticket }
        annotations:
          summary: "what was cut off from {{ $labels.tier }}/{{ $labels.group }} waits for somebody since {{ $value | humanizeDuration }}"
          do: "cryptorun reviews list"
          runbook: docs/runbooks/forks.md

      - alert: CryptorunStepFailed
        expr: sum by (tier, from, to, reason) (increase(cryptorun_replication_step_failures_total[10m])) > 0
        labels: { severity: ticket }
        annotations:
          summary: "step {{ $labels.reason }} of {{ $labels.tier }} from {{ $labels.from }} to {{ $labels.to }} failed"
          do: "cryptorun replication history P-n has the sentence"
          runbook: docs/runbooks/switchover.md

      - alert: CryptorunRenewalDue
        expr: max by (instance, kind) (cryptorun_credential_renewal_due) == 1
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "the {{ $labels.kind }} of {{ $labels.instance }} is due for renewal"
          do: "cryptorun pki renew, then install the bundles"
          runbook: docs/runbooks/rotate-certificates.md

      - alert: CryptorunCertificateEnds
        expr: min by (instance, class) (cryptorun_certificate_expiry_seconds) - time() < 7 * 86400
        for: 1h
        labels: { severity: ticket }
        annotations:
          summary: "the {{ $labels.class }} certificate of {{ $labels.instance }} ends in {{ $value | humanizeDuration }}"
          do: "cryptorun cluster certs shows who presents what"
          runbook: docs/runbooks/rotate-certificates.md

      - alert: CryptorunCertificateEndsSoon
        expr: min by (instance, class) (cryptorun_certificate_expiry_seconds) - time() < 86400
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "the {{ $labels.class }} certificate of {{ $labels.instance }} ends in {{ $value | humanizeDuration }}"
          do: "exchange it now: nobody will talk to that process afterwards"
          runbook: docs/runbooks/rotate-certificates.md

      - alert: CryptorunSeriesDropped
        expr: sum by (instance) (increase(cryptorun_metric_series_dropped_total[1h])) > 0
        labels: { severity: info }
        annotations:
          summary: "{{ $labels.instance }} drops samples: a label has gone wrong"
          do: "tell the developers"
          runbook: docs/metrics.md
