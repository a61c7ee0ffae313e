# What the cluster starts from. Read once, by `cryptorun cluster init`; from then on it lives in the
# log, and this file only shows drift. A key with nothing behind it counts as absent, `x-…` holds anchors.
cluster: prod          # the name in every certificate
profile: wan           # wan: round trips to 300 ms · near: to 150 ms · local: one machine
rtt: 150ms             # the largest round trip between two regions; checked against the profile

regions:
  us-east-1: { node: 1, raft: "node.us-east-1.example:7401", api: "node.us-east-1.example:7400", aliases: [us-east] }
  us-west-2: { node: 2, raft: "node.us-west-2.example:7401", api: "node.us-west-2.example:7400", aliases: [us-west] }
  eu-west-1: { node: 3, raft: "node.eu-west-1.example:7401", api: "node.eu-west-1.example:7400", aliases: [eu-west, eu-central] }

# Who may do what: reader, operator (asks), approver (stands behind), admin; each includes the ones
# before it. `grants` narrows a role to a tier or to promotions whose target is a region.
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
    primary: us-east-1
    mode: approve            # observe: says what it would do · approve: asks · auto: acts
    people: 2                # distinct humans a change of region takes
    partition_writes: stop   # without a quorum: stop, or fork: go on for readers of that region alone
    # When approvers sleep: so long after somebody was notified, fewer people are enough for these kinds,
    # while no more rows than that are known to be lost. Off unless it stands here.
    # on_silence: { after: 10m, kinds: [emergency], people: 1, max_loss_rows: 1000 }
  cold/global: { primary: us-east-1, people: 2 }
  # Whose live prices a region is served: its own, or another's while it hears no venue. Moves by itself.
  hot/us-east-1: {}
  hot/us-west-2: {}
  hot/eu-west-1: {}
  warm/eu:
    primary: eu-west-1
    members: [eu-west-1]
    residency: eu-west-1     # its data may not leave this region

# Defaults; written out to show what there is.
limits:
  report_fresh: 10s
  detection: 60s
  approval: 30m
  cooldown: 10m
  daily_budget: 3
  behind_max: 90s
  emergency_age: 300s
  regrant_max: 3             # after crashes; clean restarts do not count
  regrant_window: 10m
  error_rate_max: 0.05
  audit_kept: 730d         # two years are the least

# What leads clients to whichever region writes a scope (docs/runbooks/traffic.md).
# traffic:
#   balancer: { command: [/etc/cryptorun/haproxy, /run/haproxy/admin.sock, warm, warm/global] }

# Whom to notify when something waits for people, went wrong or ended, through whichever node leads.
# Try it with `cryptorun notify test`. Without drivers nobody is notified.
# notify:
#   drivers:
#     pager: { webhook: "https://pager.example/cryptorun", bearer_file: /etc/cryptorun/pager.token }
#     alerts: { alertmanager: "http://alertmanager.example:9093" }
#     phone: { command: [/etc/cryptorun/page, --to, on-call] }
#   ladder:
#     - { after: 0s, ring: [pager, alerts] }
#     - { after: 5m, ring: [phone] }     # while it still waits, or at once where nobody was reached
