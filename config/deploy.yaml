# A cryptorun deployment. After each edit, run: cryptorun deploy render
cluster: prod

# One host per region, by DNS name or IP address. The first region starts as the primary.
hosts:
  us-east-1: host1.example.com
  us-west-2: host2.example.com
  eu-west-1: host3.example.com

# Roles: reader, operator, approver, admin. Each includes those before it.
# The role backup reads and takes backups.
# A failover or a configuration change needs two users who are approvers or admins.
users:
  ana: admin
  ben: approver

symbols: [BTC/USD, ETH/USD]
venues: [kraken] # also: binance, coinbase, okx
mode: approve # auto: fail over without approval

# Where Prometheus sends its alerts.
# alertmanager: alerts.internal:9093

# Other keys: docs/configuration.md
