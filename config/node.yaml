# The settings of one control-plane node. `cryptorun deploy render` generates this file.
# All keys: docs/configuration.md
node: 1
region: us-east-1
profile: wan            # as in cluster.yaml: wan, near or local
data: /var/lib/cryptorun/node

tls:
  cert: /etc/cryptorun/node/cert.pem
  key: /etc/cryptorun/node/key.pem
  ca: /etc/cryptorun/ca.pem
  # Without a revocation list, a stolen certificate is accepted until it expires.
  crl: /etc/cryptorun/crl.pem

listen:
  api: 0.0.0.0:7400
  raft: 0.0.0.0:7401
  # Plain HTTP: keep it on loopback, or behind a firewall.
  health: 127.0.0.1:7402

# The other nodes; `api` is sent to clients in redirects. If `raft` is unreachable, the address in the cluster's
# membership is tried, unless the entry has `relay: true`.
peers:
  - { node: 2, region: us-west-2, raft: "node.us-west-2.example:7401", api: "node.us-west-2.example:7400" }
  - { node: 3, region: eu-west-1, raft: "node.eu-west-1.example:7401", api: "node.eu-west-1.example:7400" }

log:
  level: info
  format: json

# The size limit of the recorded reports that `replication simulate` replays. They are kept for at most 90 days.
history:
  max: 4GiB

limits:
  requests_per_second: 200   # per identity

# The files and folders that `command` drivers may run on this host.
programs: [/etc/cryptorun]

# A command that steps the clock if it is off by more than a second. It needs sudo, which the shipped unit
# forbids by default: see docs/runbooks/clock-drift.md.
# set_clock: [/usr/bin/sudo, -n, /usr/bin/chronyc, makestep]
