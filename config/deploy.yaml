# A cryptorun deployment. After each edit, run: cryptorun deploy render
# Other keys: docs/configuration.md
cluster: prod

# One host per region, by DNS name or IP address. The first region starts as the primary.
hosts:
  us-east-1: host1.example.com
  us-west-2: host2.example.com
  eu-west-1: host3.example.com

# Roles: reader, operator, approver, admin. Each includes those before it.
# Two approvers or admins must sign a failover or a change. Name three, so that one can be away.
users:
  ana: admin
  ben: approver
signed_approvals: true # users create their own keys: cryptorun user invite NAME

symbols: [BTC/USD, ETH/USD] # or a rule, such as ["*/USD"] with `top: 200` (docs/universe.md)
lookback: 30d # the history that is fetched from the venues for each pair
venues: [kraken] # also: binance, coinbase, okx
mode: approve # auto: fail over without approval

# Where Prometheus sends its alerts.
# alertmanager: alerts.internal:9093
