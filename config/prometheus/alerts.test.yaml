# What fires when: `promtool test rules config/prometheus/alerts.test.yaml`.
#
# Counters begin as a fresh process shows them, at 0: a test of the program compares.

rule_files: [alerts.yaml]
evaluation_interval: 1m

tests:
  - name: a decision that waits pages at once, and the scope without a holder does not page beside it
    interval: 1m
    input_series:
      - { series: 'cryptorun_people_missing{tier="warm",group="global",instance="a"}', values: '0 2x10' }
      - { series: 'cryptorun_lease_remaining_seconds{tier="warm",group="global",instance="a"}', values: '4 0x10' }
      - { series: 'cryptorun_diagnoses{class="holder_lost",severity="page",instance="a"}', values: '_ 1x10' }
    alert_rule_test:
      - eval_time: 0m
        alertname: CryptorunDecisionWaits
        exp_alerts: []
      - eval_time: 1m
        alertname: CryptorunDecisionWaits
        exp_alerts:
          - exp_labels: { severity: page, tier: warm, group: global }
            exp_annotations:
              summary: warm/global waits for 2 more approvals
              do: "cryptorun replication approve lists the open requests; they expire after limits.approval"
              runbook: docs/runbooks/lost-region.md
      - eval_time: 9m
        alertname: CryptorunNoHolder
        exp_alerts: []
      - eval_time: 1m
        alertname: CryptorunPageDiagnosis
        exp_alerts:
          - exp_labels: { severity: page, class: holder_lost }
            exp_annotations:
              summary: holder_lost
              do: "cryptorun replication status: its second line has the cause and the next step"
              runbook: docs/detection.md

  - name: what is down in a drained region pages nobody, and does once the drain is over
    interval: 1m
    input_series:
      - { series: 'cryptorun_region_drained{region="us-east-1",instance="a"}', values: '1x20 0x20' }
      - { series: 'cryptorun_partition_mode{region="us-east-1",instance="b"}', values: '1x40' }
      - { series: 'cryptorun_replication_lag_seconds{tier="warm",region="us-east-1",source="us-west-2",instance="a"}', values: '400x40' }
    alert_rule_test:
      - eval_time: 15m
        alertname: CryptorunWarmLagCritical
        exp_alerts: []
      - eval_time: 15m
        alertname: CryptorunPartition
        exp_alerts: []
      - eval_time: 30m
        alertname: CryptorunPartition
        exp_alerts:
          - exp_labels: { severity: page, region: us-east-1 }
            exp_annotations:
              summary: "us-east-1 has no quorum: its writers stop when their leases expire, and its data is queued"
              do: "do not restart its processes; query it with cryptorun replication status --local"
              runbook: docs/runbooks/link-cut.md

  - name: a scope that nobody holds and nobody is asked about pages after two minutes
    interval: 1m
    input_series:
      - { series: 'cryptorun_people_missing{tier="warm",group="global",instance="a"}', values: '0x10' }
      - { series: 'cryptorun_lease_remaining_seconds{tier="warm",group="global",instance="a"}', values: '4 0x10' }
      - { series: 'cryptorun_lease_remaining_seconds{tier="warm",group="global",instance="b"}', values: '4 0x10' }
    alert_rule_test:
      - eval_time: 2m
        alertname: CryptorunNoHolder
        exp_alerts: []
      - eval_time: 4m
        alertname: CryptorunNoHolder
        exp_alerts:
          - exp_labels: { severity: page, tier: warm, group: global }
            exp_annotations:
              summary: no region holds the lease of warm/global
              do: cryptorun replication explain --tier warm shows which promotion is possible and what blocks it
              runbook: docs/runbooks/lost-region.md

  - name: a restart that is over within a minute pages nobody
    interval: 15s
    input_series:
      - { series: 'cryptorun_lease_remaining_seconds{tier="warm",group="global",instance="a"}', values: '4x4 0x4 4x40' }
    alert_rule_test:
      - eval_time: 2m
        alertname: CryptorunNoHolder
        exp_alerts: []
      - eval_time: 6m
        alertname: CryptorunNoHolder
        exp_alerts: []

  - name: a diagnosed link cut pages nobody, whatever the other round trips do meanwhile
    interval: 1m
    input_series:
      - { series: 'cryptorun_diagnoses{class="link_cut",severity="info",instance="a"}', values: '1x20' }
      - { series: 'cryptorun_cross_region_rtt_seconds{from="us-east-1",to="us-west-2",instance="a"}', values: '0.7x20' }
      - { series: 'cryptorun_lease_remaining_seconds{tier="warm",group="global",instance="a"}', values: '4x20' }
      - { series: 'cryptorun_people_missing{tier="warm",group="global",instance="a"}', values: '0x20' }
      - { series: 'cryptorun_partition_mode{region="us-east-1",instance="a"}', values: '0x20' }
    alert_rule_test:
      - { eval_time: 15m, alertname: CryptorunRoundTrip, exp_alerts: [] }
      - { eval_time: 15m, alertname: CryptorunRoundTripCritical, exp_alerts: [] }
      - { eval_time: 15m, alertname: CryptorunPageDiagnosis, exp_alerts: [] }
      - { eval_time: 15m, alertname: CryptorunTicketDiagnosis, exp_alerts: [] }
      - { eval_time: 15m, alertname: CryptorunNoHolder, exp_alerts: [] }
      - { eval_time: 15m, alertname: CryptorunDecisionWaits, exp_alerts: [] }
      - { eval_time: 15m, alertname: CryptorunPartition, exp_alerts: [] }

  - name: a slow link that no diagnosis explains is a ticket, and a page past half a second
    interval: 1m
    input_series:
      - { series: 'cryptorun_cross_region_rtt_seconds{from="us-east-1",to="us-west-2",instance="a"}', values: '0.3x10 0.7x10' }
    alert_rule_test:
      - eval_time: 8m
        alertname: CryptorunRoundTrip
        exp_alerts:
          - exp_labels: { severity: ticket, from: us-east-1, to: us-west-2 }
            exp_annotations:
              summary: us-east-1 to us-west-2 takes 300ms per round trip
              do: check the network; leases may expire above the profile's round-trip limit
              runbook: docs/runbooks/link-cut.md
      - { eval_time: 8m, alertname: CryptorunRoundTripCritical, exp_alerts: [] }
      - eval_time: 18m
        alertname: CryptorunRoundTripCritical
        exp_alerts:
          - exp_labels: { severity: page, from: us-east-1, to: us-west-2 }
            exp_annotations:
              summary: us-east-1 to us-west-2 takes 700ms per round trip
              do: check the network; leases may expire above the profile's round-trip limit
              runbook: docs/runbooks/link-cut.md

  - name: a partition pages at the second evaluation and is critical after half an hour
    interval: 1m
    input_series:
      - { series: 'cryptorun_partition_mode{region="us-east-1",instance="a"}', values: '0 1x40' }
    alert_rule_test:
      - { eval_time: 1m, alertname: CryptorunPartition, exp_alerts: [] }
      - eval_time: 2m
        alertname: CryptorunPartition
        exp_alerts:
          - exp_labels: { severity: page, region: us-east-1 }
            exp_annotations:
              summary: "us-east-1 has no quorum: its writers stop when their leases expire, and its data is queued"
              do: do not restart its processes; query it with cryptorun replication status --local
              runbook: docs/runbooks/link-cut.md
      - { eval_time: 30m, alertname: CryptorunPartitionLong, exp_alerts: [] }
      - eval_time: 32m
        alertname: CryptorunPartitionLong
        exp_alerts:
          - exp_labels: { severity: page, critical: "true", region: us-east-1 }
            exp_annotations:
              summary: us-east-1 has had no quorum for half an hour
              do: decide whether to fail the region over or recover the cluster
              runbook: docs/runbooks/lost-quorum.md

  - name: levels of age, the worst of what each node renders
    interval: 1m
    input_series:
      - { series: 'cryptorun_replication_lag_seconds{tier="warm",region="eu-west-1",source="us-east-1",instance="a"}', values: '60x5 120x5 400x5' }
      - { series: 'cryptorun_replication_lag_seconds{tier="warm",region="eu-west-1",source="us-east-1",instance="b"}', values: '30x20' }
      - { series: 'cryptorun_replication_lag_seconds{tier="hot",region="eu-west-1",source="kraken",instance="a"}', values: '0.4x20' }
      - { series: 'cryptorun_replication_lag_seconds{tier="cold",region="eu-west-1",source="us-east-1",instance="a"}', values: '400x20' }
    alert_rule_test:
      - { eval_time: 5m, alertname: CryptorunWarmLag, exp_alerts: [] }
      - eval_time: 9m
        alertname: CryptorunWarmLag
        exp_alerts:
          - exp_labels: { severity: ticket, tier: warm, region: eu-west-1 }
            exp_annotations:
              summary: warm data in eu-west-1 is 2m 0s old
              do: "cryptorun replication status shows which copies are behind, and why"
              runbook: docs/runbooks/lost-region.md
      - { eval_time: 9m, alertname: CryptorunWarmLagCritical, exp_alerts: [] }
      - eval_time: 15m
        alertname: CryptorunWarmLagCritical
        exp_alerts:
          - exp_labels: { severity: page, tier: warm, region: eu-west-1 }
            exp_annotations:
              summary: warm data in eu-west-1 is 6m 40s old
              do: "cryptorun replication status shows which copies are behind, and why"
              runbook: docs/runbooks/lost-region.md
      - { eval_time: 15m, alertname: CryptorunHotLag, exp_alerts: [] }
      - { eval_time: 15m, alertname: CryptorunColdLag, exp_alerts: [] }

  - name: trades and files that a region lacks are told by how many, and misses only of who reads much
    interval: 1m
    input_series:
      - { series: 'cryptorun_missing_ratio{tier="hot",region="eu-west-1",instance="a"}', values: '0x5 0.002x5 0.05x10' }
      - { series: 'cryptorun_missing_ratio{tier="cold",region="eu-west-1",instance="a"}', values: '0 0.0005x30' }
      - { series: 'cryptorun_cache_reads_total{tier="warm",region="eu-west-1",outcome="hit",instance="a"}', values: '0+50x30' }
      - { series: 'cryptorun_cache_reads_total{tier="warm",region="eu-west-1",outcome="miss",instance="a"}', values: '0+50x30' }
      - { series: 'cryptorun_cache_reads_total{tier="warm",region="us-west-2",outcome="hit",instance="b"}', values: '0+1x30' }
      - { series: 'cryptorun_cache_reads_total{tier="warm",region="us-west-2",outcome="miss",instance="b"}', values: '0+1x30' }
    alert_rule_test:
      - { eval_time: 5m, alertname: CryptorunGaps, exp_alerts: [] }
      - eval_time: 9m
        alertname: CryptorunGaps
        exp_alerts:
          - exp_labels: { severity: ticket, region: eu-west-1 }
            exp_annotations:
              summary: eu-west-1 lacks 0.2% of the trades
              do: "cryptorun hot gaps lists them; no other region or venue has supplied them yet"
              runbook: docs/runbooks/feed-fails.md
      - { eval_time: 9m, alertname: CryptorunGapsCritical, exp_alerts: [] }
      - eval_time: 15m
        alertname: CryptorunGapsCritical
        exp_alerts:
          - exp_labels: { severity: page, region: eu-west-1 }
            exp_annotations:
              summary: eu-west-1 lacks 5% of the trades
              do: "cryptorun hot gaps lists them; no other region or venue has supplied them yet"
              runbook: docs/runbooks/feed-fails.md
      - eval_time: 20m
        alertname: CryptorunFilesMissing
        exp_alerts:
          - exp_labels: { severity: ticket, region: eu-west-1 }
            exp_annotations:
              summary: eu-west-1 lacks 0.05% of its history's files
              do: "cryptorun cold backfill fetches them from other regions"
              runbook: docs/runbooks/lost-history.md
      - { eval_time: 20m, alertname: CryptorunFilesMissingCritical, exp_alerts: [] }
      - eval_time: 20m
        alertname: CryptorunCacheMisses
        exp_alerts:
          - exp_labels: { severity: ticket, region: eu-west-1 }
            exp_annotations:
              summary: "50% of the candle reads in eu-west-1 are served from the cache"
              do: "a client keeps reading candles older than ten hours; read them from the cold tables instead"
              runbook: docs/metrics.md

  - name: a clock is a ticket past half a second and a page past one
    interval: 1m
    input_series:
      - { series: 'cryptorun_clock_offset_seconds{region="eu-west-1",instance="a"}', values: '0.05x5 0.7x5 2x5' }
    alert_rule_test:
      - { eval_time: 5m, alertname: CryptorunClock, exp_alerts: [] }
      - eval_time: 9m
        alertname: CryptorunClock
        exp_alerts:
          - exp_labels: { severity: ticket, region: eu-west-1 }
            exp_annotations:
              summary: the clock of eu-west-1 is off by 700ms
              do: synchronize that clock; above one second, no scope can move to the region
              runbook: docs/runbooks/clock-drift.md
      - { eval_time: 9m, alertname: CryptorunClockCritical, exp_alerts: [] }
      - eval_time: 15m
        alertname: CryptorunClockCritical
        exp_alerts:
          - exp_labels: { severity: page, region: eu-west-1 }
            exp_annotations:
              summary: the clock of eu-west-1 is off by 2s
              do: synchronize that clock; above one second, no scope can move to the region
              runbook: docs/runbooks/clock-drift.md

  - name: what must never be, and what grows
    interval: 1m
    input_series:
      - { series: 'cryptorun_state_divergence_total{instance="a"}', values: '0x5 1x10' }
      - { series: 'cryptorun_forwards_refused_total{reason="leader_only",instance="a"}', values: '0x5 1x10' }
      - { series: 'cryptorun_tls_refused_total{reason="revoked",instance="a"}', values: '0x5 3x10' }
      - { series: 'cryptorun_fenced_writes_total{tier="warm",region="us-east-1",instance="a"}', values: '0x5 7x20' }
      - { series: 'cryptorun_replication_step_failures_total{tier="warm",from="us-east-1",to="us-west-2",reason="seal",instance="a"}', values: '0x5 1x20' }
      - { series: 'cryptorun_metric_series_dropped_total{instance="a"}', values: '0x5 1x70' }
    alert_rule_test:
      - { eval_time: 5m, alertname: CryptorunStateDiverged, exp_alerts: [] }
      - eval_time: 7m
        alertname: CryptorunStateDiverged
        exp_alerts:
          - exp_labels: { severity: page, critical: "true", instance: a }
            exp_annotations:
              summary: a node's history contradicts that of a
              do: cryptorun status names the node; save both histories as in docs/runbooks/diverged-nodes.md
              runbook: docs/runbooks/diverged-nodes.md
      - eval_time: 7m
        alertname: CryptorunForwardRefused
        exp_alerts:
          - exp_labels: { severity: page, reason: leader_only }
            exp_annotations:
              summary: "a node forwarded a forbidden command: leader_only"
              do: cryptorun audit list shows the node and the claimed user; revoke the node's certificate
              runbook: docs/runbooks/rotate-certificates.md
      - { eval_time: 5m, alertname: CryptorunStrangers, exp_alerts: [] }
      - eval_time: 7m
        alertname: CryptorunStrangers
        exp_alerts:
          - exp_labels: { severity: ticket, reason: revoked }
            exp_annotations:
              summary: "connections were refused: revoked"
              do: cryptorun audit list --subject login shows the rejected certificates
              runbook: docs/runbooks/rotate-certificates.md
      - { eval_time: 5m, alertname: CryptorunFencedWrites, exp_alerts: [] }
      - eval_time: 7m
        alertname: CryptorunFencedWrites
        exp_alerts:
          - exp_labels: { severity: ticket, tier: warm, region: us-east-1 }
            exp_annotations:
              summary: us-east-1 tried to write warm with a stale token; the writes were rejected
              do: "expected around a promotion or a restart; otherwise read that worker's log"
              runbook: docs/runbooks/worker-restart.md
      - { eval_time: 20m, alertname: CryptorunFencedWrites, exp_alerts: [] }
      - { eval_time: 5m, alertname: CryptorunStepFailed, exp_alerts: [] }
      - eval_time: 7m
        alertname: CryptorunStepFailed
        exp_alerts:
          - exp_labels: { severity: ticket, tier: warm, from: us-east-1, to: us-west-2, reason: seal }
            exp_annotations:
              summary: step seal of warm from us-east-1 to us-west-2 failed
              do: cryptorun replication history P-n shows the cause
              runbook: docs/runbooks/switchover.md
      - eval_time: 7m
        alertname: CryptorunSeriesDropped
        exp_alerts:
          - exp_labels: { severity: info, instance: a }
            exp_annotations:
              summary: "a drops samples: a label has too many values"
              do: report this as a bug
              runbook: docs/metrics.md

  - name: a driver that reaches nobody for minutes is told by this way instead
    interval: 1m
    input_series:
      - { series: 'cryptorun_calls_failing{driver="pager",instance="a"}', values: '0 1 0 1x10' }
      - { series: 'cryptorun_calls_failing{driver="phone",instance="a"}', values: '0x13' }
    alert_rule_test:
      - eval_time: 5m
        alertname: CryptorunNobodyIsRung
        exp_alerts: []
      - eval_time: 7m
        alertname: CryptorunNobodyIsRung
        exp_alerts:
          - exp_labels: { severity: page, driver: pager }
            exp_annotations:
              summary: the cluster cannot send notifications through pager
              do: cryptorun notify list shows the cause, and cryptorun status the open requests
              runbook: docs/notifications.md

  - name: what was cut off and nobody has looked at for a day is asked about
    interval: 1h
    input_series:
      - { series: 'cryptorun_review_age_seconds{tier="warm",group="global",instance="a"}', values: '0+3600x30' }
    alert_rule_test:
      - { eval_time: 24h, alertname: CryptorunReviewWaits, exp_alerts: [] }
      - eval_time: 25h
        alertname: CryptorunReviewWaits
        exp_alerts:
          - exp_labels: { severity: ticket, tier: warm, group: global }
            exp_annotations:
              summary: "the review of diverged writes in warm/global has been open for 1d 1h 0m 0s"
              do: cryptorun reviews list
              runbook: docs/runbooks/forks.md

  - name: a pair that was always delisted is silent, and a newly suspended one is a ticket for half an hour
    interval: 1m
    input_series:
      - { series: 'cryptorun_pairs_set_aside{region="us-east-1",venue="okx",cause="delisted",instance="a"}', values: '3x60' }
      - { series: 'cryptorun_pairs_set_aside{region="us-east-1",venue="okx",cause="suspended",instance="a"}', values: '1x9 2x50' }
    alert_rule_test:
      - { eval_time: 9m, alertname: CryptorunPairHalted, exp_alerts: [] }
      - eval_time: 12m
        alertname: CryptorunPairHalted
        exp_alerts:
          - exp_labels: { severity: ticket, venue: okx, cause: suspended }
            exp_annotations:
              summary: okx has suspended 1 more pairs
              do: cryptorun hot feeds names them; remove a pair that no venue trades any more from the configuration
              runbook: docs/runbooks/feed-fails.md
      - { eval_time: 45m, alertname: CryptorunPairHalted, exp_alerts: [] }
      - { eval_time: 12m, alertname: CryptorunPairSetAside, exp_alerts: [] }

  - name: a bad book, a rate limit and a lost trade are tickets that end with their cause
    interval: 1m
    input_series:
      - { series: 'cryptorun_pairs_set_aside{region="us-east-1",venue="kraken",cause="book",instance="a"}', values: '0 1x5 0x20' }
      - { series: 'cryptorun_venue_rest_paused_seconds{region="us-east-1",venue="binance",instance="a"}', values: '0 300-60x5 0x20' }
      - { series: 'cryptorun_trades_lost_total{region="us-east-1",venue="binance",instance="a"}', values: '0x2 1x20' }
    alert_rule_test:
      - eval_time: 4m
        alertname: CryptorunPairSetAside
        exp_alerts:
          - exp_labels: { severity: ticket, venue: kraken, cause: book }
            exp_annotations:
              summary: "1 pairs at kraken are set aside: book"
              do: cryptorun hot feeds names them; they are retried every few minutes
              runbook: docs/runbooks/feed-fails.md
      - eval_time: 4m
        alertname: CryptorunVenueRateLimit
        exp_alerts:
          - exp_labels: { severity: ticket, region: us-east-1, venue: binance }
            exp_annotations:
              summary: binance rejects REST requests from us-east-1; gaps wait for their repair
              do: "if other programs share the address, raise `clients` of this venue in the worker's file"
              runbook: docs/runbooks/feed-fails.md
      - eval_time: 4m
        alertname: CryptorunTradesLost
        exp_alerts:
          - exp_labels: { severity: ticket, venue: binance }
            exp_annotations:
              summary: "trades of binance are lost: the venue cannot supply them"
              do: cryptorun hot gaps names their ids
              runbook: docs/runbooks/feed-fails.md
      - { eval_time: 10m, alertname: CryptorunPairSetAside, exp_alerts: [] }
      - { eval_time: 10m, alertname: CryptorunVenueRateLimit, exp_alerts: [] }
      - { eval_time: 10m, alertname: CryptorunTradesLost, exp_alerts: [] }

  # Life cycles: one fault each. No alert fires before it, exactly the listed alerts fire during it, and none is left
  # afterwards. A test in `chaos/e2e/scenarios/tests` fails if a shipped alert has no such case.
  - name: a pending approval
    interval: 1m
    input_series:
      - { series: 'cryptorun_people_missing{tier="warm",group="global"}', values: '0x9 2x39 0x99' }
    promql_expr_test:
      - &silent { eval_time: 9m, expr: &firing 'count by (alertname) (ALERTS{alertstate="firing"})', exp_samples: [] }
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunDecisionWaits"}', value: 1 }] }
      - &cleared { eval_time: 140m, expr: *firing, exp_samples: [] }
  - name: a paging diagnosis
    interval: 1m
    input_series:
      - { series: 'cryptorun_diagnoses{class="holder_lost",severity="page"}', values: '_x10 1x39 stale' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunPageDiagnosis"}', value: 1 }] }
      - *cleared
  - name: a ticket diagnosis
    interval: 1m
    input_series:
      - { series: 'cryptorun_diagnoses{class="slow_disk",severity="ticket"}', values: '_x10 1x39 stale' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunTicketDiagnosis"}', value: 1 }] }
      - *cleared
  - name: an expired lease
    interval: 1m
    input_series:
      - { series: 'cryptorun_lease_remaining_seconds{tier="warm",group="global"}', values: '4x9 0x39 4x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunNoHolder"}', value: 1 }] }
      - *cleared
  - name: a long partition
    interval: 1m
    input_series:
      - { series: 'cryptorun_partition_mode{region="us-east-1"}', values: '0x9 1x39 0x99' }
    promql_expr_test:
      - *silent
      - eval_time: 47m
        expr: *firing
        exp_samples:
          - { labels: '{alertname="CryptorunPartition"}', value: 1 }
          - { labels: '{alertname="CryptorunPartitionLong"}', value: 1 }
      - *cleared
  - name: hot lag
    interval: 1m
    input_series:
      - { series: 'cryptorun_replication_lag_seconds{tier="hot",region="us-east-1",source="us-west-2"}', values: '0.4x9 2x39 0.4x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunHotLag"}', value: 1 }] }
      - *cleared
  - name: critical hot lag
    interval: 1m
    input_series:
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
      - { series: 'cryptorun_replication_lag_seconds{tier="warm",region="us-east-1",source="us-west-2"}', values: '60x9 100x39 60x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunWarmLag"}', value: 1 }] }
      - *cleared
  - name: critical warm lag
    interval: 1m
    input_series:
      - { series: 'cryptorun_replication_lag_seconds{tier="warm",region="us-east-1",source="us-west-2"}', values: '60x9 400x39 60x99' }
    promql_expr_test:
      - *silent
      - eval_time: 47m
        expr: *firing
        exp_samples:
          - { labels: '{alertname="CryptorunWarmLag"}', value: 1 }
          - { labels: '{alertname="CryptorunWarmLagCritical"}', value: 1 }
      - *cleared
  - name: cold lag
    interval: 1m
    input_series:
      - { series: 'cryptorun_replication_lag_seconds{tier="cold",region="us-east-1",source="us-west-2"}', values: '300x9 700x39 300x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunColdLag"}', value: 1 }] }
      - *cleared
  - name: critical cold lag
    interval: 1m
    input_series:
      - { series: 'cryptorun_replication_lag_seconds{tier="cold",region="us-east-1",source="us-west-2"}', values: '300x9 1900x39 300x99' }
    promql_expr_test:
      - *silent
      - eval_time: 47m
        expr: *firing
        exp_samples:
          - { labels: '{alertname="CryptorunColdLag"}', value: 1 }
          - { labels: '{alertname="CryptorunColdLagCritical"}', value: 1 }
      - *cleared
  - name: a critical share of a quiet pair's trades does not page
    interval: 1m
    input_series:
      - { series: 'cryptorun_missing_ratio{tier="hot",region="us-east-1"}', values: '0x9 0.2x39 0x99' }
      - { series: 'cryptorun_missing_trades{region="us-east-1"}', values: '0x9 9x39 0x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunGaps"}', value: 1 }] }
      - *cleared
  - name: a high share of missing trades
    interval: 1m
    input_series:
      - { series: 'cryptorun_missing_ratio{tier="hot",region="us-east-1"}', values: '0x9 0.002x39 0x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunGaps"}', value: 1 }] }
      - *cleared
  - name: a critical share of missing trades
    interval: 1m
    input_series:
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
  - name: a high share of missing files
    interval: 1m
    input_series:
      - { series: 'cryptorun_missing_ratio{tier="cold",region="us-east-1"}', values: '0x9 0.0002x39 0x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunFilesMissing"}', value: 1 }] }
      - *cleared
  - name: a critical share of missing files
    interval: 1m
    input_series:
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
      - { series: 'cryptorun_cross_region_rtt_seconds{from="us-east-1",to="us-west-2"}', values: '0.14x9 0.3x39 0.14x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunRoundTrip"}', value: 1 }] }
      - *cleared
  - name: a critical round trip
    interval: 1m
    input_series:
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
      - { series: 'cryptorun_clock_offset_seconds{region="us-east-1"}', values: '0.1x9 0.6x39 0.1x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunClock"}', value: 1 }] }
      - *cleared
  - name: a critical clock offset
    interval: 1m
    input_series:
      - { series: 'cryptorun_clock_offset_seconds{region="us-east-1"}', values: '0.1x9 2x39 0.1x99' }
    promql_expr_test:
      - *silent
      - eval_time: 47m
        expr: *firing
        exp_samples:
          - { labels: '{alertname="CryptorunClock"}', value: 1 }
          - { labels: '{alertname="CryptorunClockCritical"}', value: 1 }
      - *cleared
  - name: a high broker lag
    interval: 1m
    input_series:
      - { series: 'cryptorun_fanout_lag_seconds{region="us-east-1",broker="nats"}', values: '60x9 180x39 60x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunBrokerLag"}', value: 1 }] }
      - *cleared
  - name: a critical broker lag
    interval: 1m
    input_series:
      - { series: 'cryptorun_fanout_lag_seconds{region="us-east-1",broker="nats"}', values: '60x9 1900x39 60x99' }
    promql_expr_test:
      - *silent
      - eval_time: 47m
        expr: *firing
        exp_samples:
          - { labels: '{alertname="CryptorunBrokerLag"}', value: 1 }
          - { labels: '{alertname="CryptorunBrokerLagCritical"}', value: 1 }
      - *cleared
  - name: cache misses
    interval: 1m
    input_series:
      - { series: 'cryptorun_cache_reads_total{region="us-east-1",outcome="miss"}', values: '0x9 50+50x39 2000x99' }
      - { series: 'cryptorun_cache_reads_total{region="us-east-1",outcome="hit"}', values: '0+50x149' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunCacheMisses"}', value: 1 }] }
      - *cleared
  - name: slow recovery of hot_lag
    interval: 1m
    input_series:
      - { series: 'cryptorun_slo_breach_seconds{objective="hot_lag",region="us-east-1"}', values: '30x9 31x39 0x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunRecoveryOverdue"}', value: 1 }] }
      - *cleared
  - name: slow recovery of hot_gaps
    interval: 1m
    input_series:
      - { series: 'cryptorun_slo_breach_seconds{objective="hot_gaps",region="us-east-1"}', values: '60x9 61x39 0x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunRecoveryOverdue"}', value: 1 }] }
      - *cleared
  - name: slow recovery of warm_lag
    interval: 1m
    input_series:
      - { series: 'cryptorun_slo_breach_seconds{objective="warm_lag",region="us-east-1"}', values: '120x9 121x39 0x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunRecoveryOverdue"}', value: 1 }] }
      - *cleared
  - name: slow recovery of cache_hits
    interval: 1m
    input_series:
      - { series: 'cryptorun_slo_breach_seconds{objective="cache_hits",region="us-east-1"}', values: '300x9 301x39 0x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunRecoveryOverdue"}', value: 1 }] }
      - *cleared
  - name: slow recovery of cold_lag
    interval: 1m
    input_series:
      - { series: 'cryptorun_slo_breach_seconds{objective="cold_lag",region="us-east-1"}', values: '3600x9 3601x39 0x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunRecoveryOverdue"}', value: 1 }] }
      - *cleared
  - name: slow recovery of integrity
    interval: 1m
    input_series:
      - { series: 'cryptorun_slo_breach_seconds{objective="integrity",region="us-east-1"}', values: '86400x9 86401x39 0x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunRecoveryOverdue"}', value: 1 }] }
      - *cleared
  - name: slow recovery of clock_skew
    interval: 1m
    input_series:
      - { series: 'cryptorun_slo_breach_seconds{objective="clock_skew",region="us-east-1"}', values: '60x9 61x39 0x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunRecoveryOverdue"}', value: 1 }] }
      - *cleared
  - name: a lagging link
    interval: 1m
    input_series:
      - { series: 'cryptorun_link_lagging{tier="hot",region="us-east-1",source="us-west-2"}', values: '0x9 1x39 0x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunLinkLagging"}', value: 1 }] }
      - *cleared
  - name: a failing check
    interval: 1m
    input_series:
      - { series: 'cryptorun_check_failing{tier="warm",group="global",region="us-east-1",check="digest"}', values: '0x9 1x39 0x99' }
      - { series: 'cryptorun_check_failing{tier="warm",group="global",region="us-east-1",check="staleness"}', values: '1x149' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunCheckFailing"}', value: 1 }] }
      - *cleared
  - name: a check that fails after a split brain
    interval: 1m
    input_series: &split_brain
      - { series: 'cryptorun_check_failing{tier="cold",group="global",region="us-east-1",check="digest"}', values: '0x1 1x3 0x39 1x3 0x99' }
      - { series: 'cryptorun_check_failing{tier="cold",group="global",region="us-east-1",check="staleness"}', values: '1x149' }
      - { series: 'cryptorun_enhanced_alerting{tier="cold",group="global",region="us-east-1"}', values: '0x39 1x14 0x94' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunCheckFailingAfterSplitBrain"}', value: 1 }] }
      - *cleared
  - name: neither a short failure at another time nor the split brain alone pages
    interval: 1m
    input_series: *split_brain
    promql_expr_test:
      - { eval_time: 5m, expr: *firing, exp_samples: [] }
      - { eval_time: 44m, expr: *firing, exp_samples: [] }
  - name: a damaged copy
    interval: 1m
    input_series:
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
      - { series: 'cryptorun_history_files_total{group="global",region="us-east-1",outcome="damaged"}', values: '0x44 1x104' }
      - { series: 'cryptorun_history_files_total{group="global",region="us-east-1",outcome="repaired"}', values: '0x129 1x19' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunHistoryDamaged"}', value: 1 }] }
      - *cleared
  - name: many wrong checksums
    interval: 1m
    input_series:
      - { series: 'cryptorun_data_consistency_errors_total{check="corrupt",instance="node"}', values: '0x4 1+1x4 25+20x39 805+1x99' }
      - { series: 'cryptorun_event_log_fill_ratio{region="us-east-1",instance="a"}', values: '0x149' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunCorruptBooks"}', value: 1 }] }
      - *cleared
  - name: misdated rows
    interval: 1m
    input_series:
      - { series: 'cryptorun_quarantine_total{tier="warm",region="us-east-1",kind="timestamp_skew"}', values: '0x44 1x104' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunRowsQuarantined"}', value: 1 }] }
      - *cleared
  - name: a stream of undecodable frames
    interval: 1m
    input_series:
      - { series: 'cryptorun_quarantine_total{tier="hot",region="us-east-1",kind="undecodable"}', values: '0x7 1 1 2+1x39 41x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunUndecodableFrames"}', value: 1 }] }
      - *cleared
  - name: a filling event log
    interval: 1m
    input_series:
      - { series: 'cryptorun_event_log_fill_ratio{region="us-east-1"}', values: '0.1x9 0.45x39 0.1x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunEventLogFilling"}', value: 1 }] }
      - *cleared
  - name: a full event log
    interval: 1m
    input_series:
      - { series: 'cryptorun_event_log_fill_ratio{region="us-east-1"}', values: '0.1x9 0.95x39 0.1x99' }
    promql_expr_test:
      - *silent
      - eval_time: 47m
        expr: *firing
        exp_samples:
          - { labels: '{alertname="CryptorunEventLogFilling"}', value: 1 }
          - { labels: '{alertname="CryptorunEventLogFull"}', value: 1 }
      - *cleared
  - name: skipped events
    interval: 1m
    input_series:
      - { series: 'cryptorun_event_log_skipped_bytes_total{region="us-east-1",consumer="nats"}', values: '0x44 1x104' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunEventsSkipped"}', value: 1 }] }
      - *cleared
  - name: a refused pair
    interval: 1m
    input_series:
      - { series: 'cryptorun_pairs_set_aside{region="us-east-1",venue="okx",cause="refused"}', values: '0x9 1x39 0x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunPairSetAside"}', value: 1 }] }
      - *cleared
  - name: a suspended pair
    interval: 1m
    input_series:
      - { series: 'cryptorun_pairs_set_aside{region="us-east-1",venue="okx",cause="suspended"}', values: '1x39 2x109' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunPairHalted"}', value: 1 }] }
      - *cleared
  - name: a rate limit
    interval: 1m
    input_series:
      - { series: 'cryptorun_venue_rest_paused_seconds{region="us-east-1",venue="okx"}', values: '0x9 30x39 0x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunVenueRateLimit"}', value: 1 }] }
      - *cleared
  - name: a lost trade
    interval: 1m
    input_series:
      - { series: 'cryptorun_trades_lost_total{region="us-east-1",venue="okx"}', values: '0x44 1x104' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunTradesLost"}', value: 1 }] }
      - *cleared
  - name: failing notifications
    interval: 1m
    input_series:
      - { series: 'cryptorun_calls_failing{driver="pager"}', values: '0x9 1x39 0x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunNobodyIsRung"}', value: 1 }] }
      - *cleared
  - name: diverged state
    interval: 1m
    input_series:
      - { series: 'cryptorun_state_divergence_total', values: '0x44 1x104' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunStateDiverged"}', value: 1 }] }
      - *cleared
  - name: a refused forward
    interval: 1m
    input_series:
      - { series: 'cryptorun_forwards_refused_total{reason="leader_only"}', values: '0x44 1x104' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunForwardRefused"}', value: 1 }] }
      - *cleared
  - name: a revoked certificate
    interval: 1m
    input_series:
      - { series: 'cryptorun_tls_refused_total{reason="revoked"}', values: '0x44 1x104' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunStrangers"}', value: 1 }] }
      - *cleared
  - name: handshakes that are abandoned once, then again and again
    interval: 1m
    input_series:
      - { series: 'cryptorun_tls_refused_total{reason="other"}', values: '0x1 1x42 21x104' }
      - { series: 'cryptorun_tls_refused_total{reason="timeout"}', values: '0x1 3x147' }
    promql_expr_test:
      - { eval_time: 5m, expr: *firing, exp_samples: [] }
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunStrangers"}', value: 1 }] }
      - *cleared
  - name: a fenced write
    interval: 1m
    input_series:
      - { series: 'cryptorun_fenced_writes_total{tier="warm",region="us-east-1"}', values: '0x44 1x104' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunFencedWrites"}', value: 1 }] }
      - *cleared
  - name: an old review
    interval: 1m
    input_series:
      - { series: 'cryptorun_review_age_seconds{tier="warm",group="global"}', values: '86000x9 90000x39 0x99' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunReviewWaits"}', value: 1 }] }
      - *cleared
  - name: a failed step
    interval: 1m
    input_series:
      - { series: 'cryptorun_replication_step_failures_total{tier="warm",from="us-east-1",to="us-west-2",reason="seal"}', values: '0x44 1x104' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunStepFailed"}', value: 1 }] }
      - *cleared
  - name: dropped series
    interval: 1m
    input_series:
      - { series: 'cryptorun_metric_series_dropped_total', values: '0x44 1x104' }
    promql_expr_test:
      - *silent
      - { eval_time: 47m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunSeriesDropped"}', value: 1 }] }
      - *cleared
  - name: a CA that is due for renewal
    interval: 1m
    input_series:
      - { series: 'cryptorun_credential_renewal_due{kind="ca"}', values: '0x44 1x29 0x74' }
    promql_expr_test:
      - *silent
      - { eval_time: 60m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunRenewalDue"}', value: 1 }] }
      - *cleared
  - name: an expiring certificate
    interval: 1m
    input_series:
      - { series: 'cryptorun_certificate_expiry_seconds{class="node"}', values: '9000000x9 80000x79 9000000x59' }
    promql_expr_test:
      - *silent
      - eval_time: 80m
        expr: *firing
        exp_samples:
          - { labels: '{alertname="CryptorunCertificateEnds"}', value: 1 }
          - { labels: '{alertname="CryptorunCertificateEndsSoon"}', value: 1 }
      - *cleared
  - name: every process is down
    interval: 1m
    input_series:
      - { series: 'up{job="cryptorun-node",instance="a"}', values: '1x19 0x59 1x69' }
      - { series: 'up{job="cryptorun-node",instance="b"}', values: '1x19 0x59 1x69' }
      - { series: 'up{job="cryptorun-worker",instance="c"}', values: '1x19 0x59 1x69' }
    promql_expr_test:
      - *silent
      - { eval_time: 60m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunClusterDown"}', value: 1 }] }
      - *cleared
  - name: one process is down
    interval: 1m
    input_series:
      - { series: 'up{job="cryptorun-node",instance="a"}', values: '1x19 0x59 1x69' }
      - { series: 'up{job="cryptorun-node",instance="b"}', values: '1x149' }
      - { series: 'up{job="other",instance="c"}', values: '0x149' }
    promql_expr_test:
      - *silent
      - { eval_time: 60m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunTargetDown"}', value: 1 }] }
      - *cleared
  - name: a disk that will be full in a few days, and is then enlarged
    interval: 1m
    input_series:
      - { series: 'cryptorun_disk_free_bytes', values: '30000-10x99 130000x49' }
      - { series: 'cryptorun_disk_size_bytes', values: '100000x99 200000x49' }
    promql_expr_test:
      - *silent
      - { eval_time: 60m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunDiskFilling"}', value: 1 }] }
      - *cleared
  - name: a backup that is overdue, and is then taken
    interval: 1m
    input_series:
      - { series: 'cryptorun_backup_age_seconds{region="us-east-1"}', values: '171600+60x99 0+60x49' }
      - { series: 'cryptorun_backup_age_seconds{region="eu-west-1"}', values: '0+60x149' }
    promql_expr_test:
      - *silent
      - { eval_time: 60m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunBackupOld"}', value: 1 }] }
      - *cleared
  - name: a resident scope has no backup, while another region's is fresh
    interval: 1m
    input_series:
      - { series: 'cryptorun_backup_age_seconds{region="us-east-1"}', values: '_x19 0+60x129' }
      - { series: 'cryptorun_scope_backup_age_seconds{region="us-east-1",tier="warm",group="global"}', values: 'Inf+0x19 0+60x129' }
      - { series: 'cryptorun_scope_backup_age_seconds{region="eu-west-1",tier="warm",group="global"}', values: 'Inf+0x149' }
      - { series: 'cryptorun_scope_backup_age_seconds{region="eu-west-1",tier="warm",group="eu"}', values: 'Inf+0x99 0+60x49' }
    promql_expr_test:
      - *silent
      - { eval_time: 60m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunBackupOld"}', value: 1 }] }
      - *cleared
  - name: a verification finds damage, and the next backup replaces it
    interval: 1m
    input_series:
      - { series: 'cryptorun_backup_damaged_files{region="us-east-1"}', values: '0x19 2x59 0x69' }
    promql_expr_test:
      - *silent
      - { eval_time: 60m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunBackupDamaged"}', value: 1 }] }
      - *cleared
  - name: a disk at 97 % pages once for the node and the worker on it
    interval: 1m
    input_series:
      - { series: 'cryptorun_disk_free_bytes{instance="a"}', values: '50x19 3x59 50x69' }
      - { series: 'cryptorun_disk_size_bytes{instance="a"}', values: '100x149' }
      - { series: 'cryptorun_disk_free_bytes{instance="b"}', values: '50x19 3x59 50x69' }
      - { series: 'cryptorun_disk_size_bytes{instance="b"}', values: '100x149' }
    promql_expr_test:
      - *silent
      - { eval_time: 30m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunDiskAlmostFull"}', value: 1 }] }
      - *cleared
  - name: a recovery that waits, and is then denied
    interval: 1m
    input_series:
      - { series: 'cryptorun_roster_recoveries_pending', values: '0x19 1x59 0x69' }
    promql_expr_test:
      - *silent
      - { eval_time: 60m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunRecoveryPending"}', value: 1 }] }
      - *cleared
  - name: too few approvers, until one joins
    interval: 1m
    input_series:
      - { series: 'cryptorun_roster_approvers_missing', values: '0x19 1x59 0x69' }
    promql_expr_test:
      - *silent
      - { eval_time: 60m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunApproversMissing"}', value: 1 }] }
      - *cleared
  - name: a worker refuses a move
    interval: 1m
    input_series:
      - { series: 'cryptorun_move_refused{scope="warm/global",instance="a"}', values: '0x19 1x59 0x69' }
    promql_expr_test:
      - *silent
      - { eval_time: 60m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunMoveRefused"}', value: 1 }] }
      - *cleared
  - name: a worker refuses the roster
    interval: 1m
    input_series:
      - { series: 'cryptorun_roster_refused{instance="a"}', values: '0x19 1x59 0x69' }
    promql_expr_test:
      - *silent
      - { eval_time: 60m, expr: *firing, exp_samples: [{ labels: '{alertname="CryptorunRosterRefused"}', value: 1 }] }
      - *cleared
