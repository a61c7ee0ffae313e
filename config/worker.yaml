# One data-plane worker: where its files are, what it listens on, whom it reaches, what it keeps.
# Who it is stands in its certificate; what the cluster agrees on arrives with its session.
region: us-east-1
data: /var/lib/cryptorun/worker

tls:
  cert: /etc/cryptorun/worker.pem
  key: /etc/cryptorun/worker-key.pem
  ca: /etc/cryptorun/ca.pem
  # Whom the authorities took back: without it a lost certificate gets in until it ends.
  crl: /etc/cryptorun/revoked.pem

listen:
  api: 0.0.0.0:7410
  data: 0.0.0.0:7411
  # Plain HTTP: keep it on loopback, or behind a firewall.
  health: 127.0.0.1:7412

# Where others reach it, as it tells the cluster.
advertise:
  api: "worker.us-east-1.example:7410"
  data: "worker.us-east-1.example:7411"

# Where a region's worker is reached from here, if not where it says; one of several there as us-west-2/w2.
# peers: { us-west-2: { data: "tunnel.example:7411" } }

# Control nodes' admin APIs, the own region's first.
control:
  - "node.us-east-1.example:7400"
  - "node.us-west-2.example:7400"
  - "node.eu-west-1.example:7400"

# Kraken, OKX, Binance.US and Coinbase are known; a scope names those that it is made of.
venues:
  kraken:
    depth: 10                # the depth whose checksum catches nearly every loss
    enabled: true            # false: no connection from here; other regions send what they hear
    clients: 1               # workers that reach the venue from the same address: they share its limits
  # okx: { map: { USD: USDC } }   # OKX US has USDC books only; rows then say BTC/USDC (docs/venues.md)

# Its sinks. A scope of which this region keeps no copy is left out. Which region a scope's data may not
# leave comes from the cluster; a `residency` here holds beside it. With `venues: [kraken, okx]` one is made of both.
scopes:
  warm/global: { symbols: [BTC/USD, ETH/USD] }
  # Trades and candles as tables, for DuckDB, polars and others. With `quotes: true` also the best bid and ask of
  # each second, a megabyte a day and pair; name it in every region, because the one that writes keeps them.
  cold/global: { symbols: [BTC/USD, ETH/USD] }
  hot/us-east-1: {}          # whose feed each region is served
  hot/us-west-2: {}
  hot/eu-west-1: {}

seal_every: 20s              # three cuts fit the warm tier's target of a minute
cold:
  commit_every: 3m           # a new version of each table; with the time of copying within the tier's five minutes
  look_every: 5m             # missing files are looked for, and what nobody needs is deleted
  keep: 30d                  # readers may go back so far: files stay so long after merged ones replaced them; 7d at least
  # copy_rate: 50MiB         # a second, of files from other regions; by default as fast as they come
  # In a bucket instead of the data folder, where the program is built for it: docs/history-on-s3.md
  # s3: { bucket: example-history, prefix: prod/us-east-1 }
scrub_every: 1h              # stored candles and history files are read and verified; 7d with a bucket
# data_sources: data_sources.yaml   # conflict_resolution and lag thresholds; by default the file beside this one
hot:
  compare_every: 4h          # what is on the disks, with every other region; what one lacks it gets
# What came from venues. Full, the feed waits; what is done stays as long, within half of the bytes.
queue:
  bytes: 8GiB
  keep: 24h

# Trades for NATS or Kafka as well, where the program is built with them: docs/brokers.md
# nats: { url: "tls://nats.us-east-1.example:4222" }

log: info
