# Optional, beside cluster.yaml and worker.yaml. The effect of each key:
#   cryptorun config explain --sources data_sources.yaml
cold:
  streaming:
    replication:
      # `enable`, `primary_region` and `secondary_regions` are accepted here, but only compared with the cold
      # scope in cluster.yaml. Set its `primary` and `members` there.
      conflict_resolution: "timestamp_wins"
      policies:
        active_active:
          lag_threshold_ms: 500
        active_passive:
          lag_threshold_ms: 5000
      # These apply unless cluster.yaml sets `limits.detection` or `limits.error_rate_max`.
      failover:
        unhealthy_timeout: "60s"
        error_rate_threshold: 0.05

# A cluster.yaml that lets one of these leave its region is refused.
datasets:
  - { name: candles, tier: warm, group: global }
  - { name: candles-eu, tier: warm, group: eu, residency: eu-west-1 }
