"""A backtest: every four hours, hold the five pairs that rose most in the last 24 hours.

Run `cryptorun start`, and then this file. Past factors include pairs that were delisted later.
"""

import sys

import cryptorun

HELD = 5
FEE = 0.0026

factors = cryptorun.connect().factors(venues="kraken", since="7d", every="4h").to_pandas()
factors = factors[factors.quality.isin(["proven", "provisional"]) & factors.status.isin(["trading", "imported"])]
factors = factors.assign(time=factors.as_of.dt.round("4h")).drop_duplicates(["time", "symbol"])
prices = factors.pivot(index="time", columns="symbol", values="price")
signals = factors.pivot(index="time", columns="symbol", values="return_24h").dropna(how="all")
if len(signals) < 2:
    sys.exit("there is not enough history yet; see its progress with: cryptorun cold fetches")

is_held = signals.rank(axis="columns", ascending=False, method="first") <= HELD
weights = is_held.div(is_held.sum(axis="columns"), axis="index")
# A position is opened at one time's price, and closed at the next one's.
returns = (prices.shift(-1) / prices - 1).loc[signals.index]
traded = weights.diff().fillna(weights).abs().sum(axis="columns")
strategy = ((weights * returns).sum(axis="columns") - FEE * traded).iloc[:-1]
market = returns.mean(axis="columns").iloc[:-1]

print(f"{len(strategy)} periods of {prices.shape[1]} pairs, from {signals.index[0]:%Y-%m-%d %H:%M} UTC")
print(f"momentum after fees {(1 + strategy).prod() - 1:+7.2%}")
print(f"all pairs equally   {(1 + market).prod() - 1:+7.2%}")
