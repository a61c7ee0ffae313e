# The replicated configuration. `cryptorun cluster init` reads it once; afterwards use `cryptorun config apply`.
# `cryptorun deploy render` generates this file. All keys: docs/configuration.md
cluster: prod          # the name in every certificate
profile: wan           # wan: round trips up to 300 ms; near: up to 150 ms; local: one machine
rtt: 150ms             # the largest round trip between two regions; checked against the profile
signed_approvals: true # `cluster init` starts a roster with your signing key; invite the other approvers

regions:
  us-east-1: { node: 1, raft: "node.us-east-1.example:7401", api: "node.us-east-1.example:7400", aliases: [us-east] }
  us-west-2: { node: 2, raft: "node.us-west-2.example:7401", api: "node.us-west-2.example:7400", aliases: [us-west] }
  eu-west-1: { node: 3, raft: "node.eu-west-1.example:7401", api: "node.eu-west-1.example:7400", aliases: [eu-west, eu-central] }

# Roles: reader, operator (requests moves), approver, admin. Each includes those before it.
# The role backup reads and takes backups.
# `grants` limits a role to a tier, or to promotions into a region.
people:
  ana: { roles: [approver] }
  ben: { roles: [approver] }
  eve: { roles: [admin] }
  oncall:
    roles: [reader]
    grants:
      - { role: approver, tier: warm, region: us-west-2 }
  "service:grafana": { roles: [reader] }

scopes:
  warm/global:
    symbols: [BTC/USD, ETH/USD]
    # A pattern such as "*/USD" in `symbols` makes a rule, which these keys narrow (docs/universe.md):
    # exclude: [USDT/USD, "USDC/*"]
    # min_turnover: 100k     # over 24 hours, in the quote currency
    # top: 200               # the most traded matches at each venue
    venues: [kraken]         # also: binance, coinbase, okx
    primary: us-east-1
    mode: approve            # observe: only report; approve: request approval; auto: fail over without approval
    people: 2                # distinct approvers of a move
    partition_writes: stop   # without a quorum: stop, or fork (keep writing for this region's readers only)
    # Lowers the approvals needed if approvers do not respond to a notification and the known loss is small.
    # on_silence: { after: 10m, kinds: [emergency], people: 1, max_loss_rows: 1000 }
  # With `quotes: true`, a cold scope also stores the best bid and ask of each second; with `liquidity: true`,
  # the spread and depth of each minute. With `lookback: 30d`, it fetches that much history for each pair.
  cold/global: { symbols: [BTC/USD, ETH/USD], primary: us-east-1, people: 2 }
  # A hot scope selects the feed that serves a region: its own, or a fallback. It moves automatically.
  hot/us-east-1: {}
  hot/us-west-2: {}
  hot/eu-west-1: {}
  # Your own program, under `cryptorun lease run` (docs/leases.md).
  # app/scanner: { primary: us-east-1, services: [scanner] }
  warm/eu:
    symbols: [BTC/EUR]
    primary: eu-west-1
    members: [eu-west-1]
    residency: eu-west-1     # its data may not leave this region

# OKX US has only USDC books; its rows then have the symbol BTC/USDC (docs/venues.md).
# venues:
#   okx: { map: { USD: USDC } }

# These are the defaults.
limits:
  report_fresh: 10s
  # detection: 60s           # overrides `unhealthy_timeout` in data_sources.yaml
  approval: 30m
  cooldown: 10m
  daily_budget: 3
  behind_max: 90s
  emergency_age: 300s
  regrant_max: 3             # after crashes; clean restarts do not count
  regrant_window: 10m
  # error_rate_max: 0.05     # overrides `error_rate_threshold` there
  audit_kept: 730d           # also the minimum

# Redirects clients to the region that writes a scope (docs/runbooks/traffic.md).
# traffic:
#   balancer: { command: [/etc/cryptorun/haproxy, /run/haproxy/admin.sock, warm, warm/global] }

# The leader sends notifications through these drivers. Test them with `cryptorun notify test`.
# notify:
#   drivers:
#     pager: { webhook: "https://pager.example/cryptorun", bearer_file: /etc/cryptorun/pager.token }
#     alerts: { alertmanager: "http://alertmanager.example:9093" }
#     phone: { command: [/etc/cryptorun/page, --to, on-call] }
#   ladder:
#     - { after: 0s, notify: [pager, alerts] }
#     - { after: 5m, notify: [phone] }   # if it still needs action, or at once if the level above failed
