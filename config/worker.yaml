# The settings of one worker. `cryptorun deploy render` generates this file. Scopes and symbols come from the
# cluster. All keys: docs/configuration.md
region: us-east-1
data: /var/lib/cryptorun/worker

tls:
  cert: /etc/cryptorun/worker/cert.pem
  key: /etc/cryptorun/worker/key.pem
  ca: /etc/cryptorun/ca.pem
  # Without a revocation list, a stolen certificate is accepted until it expires.
  crl: /etc/cryptorun/crl.pem

listen:
  api: 0.0.0.0:7410
  data: 0.0.0.0:7411
  # Plain HTTP: keep it on loopback, or behind a firewall.
  health: 127.0.0.1:7412

# The addresses at which other workers and clients reach this worker.
advertise:
  api: "worker.us-east-1.example:7410"
  data: "worker.us-east-1.example:7411"

# Overrides another worker's advertised address. Name one of several workers as us-west-2/w2.
# peers: { us-west-2: { data: "tunnel.example:7411" } }

# Accept only a roster with this entry, from `cryptorun roster show`. By default the first roster received is pinned.
# roster: "HASH"

# The nodes' admin APIs, this region's first.
control:
  - "node.us-east-1.example:7400"
  - "node.us-west-2.example:7400"
  - "node.eu-west-1.example:7400"

# Connection settings of the venues that the scopes use.
venues:
  kraken:
    # depth: 100             # levels per side; by default as many as ±2 % of each pair's price needs
    enabled: true            # false: do not connect; receive its trades from other regions
    clients: 1               # workers that share this public address, and so the venue's rate limits

# Limits this worker to some of its region's scopes (docs/runbooks/add-worker.md). The default is all of them.
# scopes: { warm/global: {}, hot/us-east-1: {}, hot/us-west-2: {}, hot/eu-west-1: {} }

seal_every: 20s              # how often open candles are written; closed ones are written at once
cold:
  commit_every: 3m           # the interval between table versions; leaves time to copy within the 5m target
  sync_every: 5m             # the interval at which missing files are fetched and expired files deleted
  keep: 30d                  # how long old table versions stay readable; at least 7d
  # copy_rate: 50MiB         # limits file copies from other regions, per second
  # Stores the tables in a bucket instead of the data folder (docs/history-on-s3.md).
  # s3: { bucket: example-history, prefix: prod/us-east-1 }
scrub_every: 1h              # the interval between full checks of stored data; 7d with a bucket
# data_sources: data_sources.yaml   # conflict_resolution and lag thresholds; the default is beside this file
hot:
  compare_every: 4h          # the anti-entropy interval
# The event log. When it is full, the feeds pause. Processed events stay for `keep`, within half of `bytes`.
queue:
  bytes: 8GiB
  keep: 24h

# Publishes trades to NATS or Kafka (docs/brokers.md).
# nats: { url: "tls://nats.us-east-1.example:4222" }

log: info
