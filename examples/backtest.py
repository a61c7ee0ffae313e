"""A backtest: every four hours, hold the five pairs that rose most in the last 24 hours.

Run `cryptorun start`, and then this file. A pair is bought only while it was in the universe, and a pair whose data
ends or has a price break is sold at its last price before that. Before the cluster recorded the universe, it is
reconstructed from the stored pairs, so first fetch all of them: `cryptorun cold fetch --symbol '*/USD' --since 9d`.
Where the membership is unknown, every stored pair takes part, which flatters the result. A warning says so.
"""

import sys
import warnings

import pandas

import cryptorun

HELD = 5
FEE = 0.0026
PERIOD = "4h"
AGE_MAX = pandas.Timedelta("150s")

# The warnings are printed beside the result instead.
warnings.simplefilter("ignore", cryptorun.DataWarning)
try:
    market = cryptorun.connect()
    # Of several venues, the one at which the most pairs have a history.
    counts = market.factors().to_pandas().groupby("venue").return_24h.count()
    venue = counts.idxmax() if len(counts) else None
    past = market.factors(venues=venue, since="7d", every=PERIOD)
    candles = market.candles(interval="1h", venues=venue, since="7d").to_pandas()
except cryptorun.Error as error:
    sys.exit(str(error))

rows = past.to_pandas()
can_buy = rows.in_universe.astype("boolean").fillna(True) & (rows.time - rows.as_of <= AGE_MAX)
candidates = rows[can_buy].dropna(subset="return_24h")
if candidates.time.nunique() < 2:
    sys.exit("there is not enough history yet; see its progress with: cryptorun cold fetches")
periods = pandas.date_range(candidates.time.min(), rows.time.max(), freq=PERIOD, inclusive="left")
signals = candidates.pivot(index="time", columns="symbol", values="return_24h").reindex(periods)
entries = candidates.pivot(index="time", columns="symbol", values="price").reindex(periods)

# Exits come from candles, because a pair that ends within a period has no factors at the end of it.
candles = candles.assign(period=candles.time.dt.floor(PERIOD))
is_comparable = ~candles.groupby(["period", "symbol"]).price_break.cummax()
exits = candles[is_comparable].groupby(["period", "symbol"]).close.last().unstack()
returns = exits.reindex_like(entries).fillna(entries) / entries - 1

is_held = signals.rank(axis="columns", ascending=False, method="first") <= HELD
weights = is_held.div(is_held.sum(axis="columns").clip(lower=1), axis="index")
traded = weights.diff().fillna(weights).abs().sum(axis="columns")
strategy = (weights * returns).sum(axis="columns") - FEE * traded
benchmark = returns.mean(axis="columns")

print(f"{len(periods)} periods of {signals.shape[1]} pairs, from {periods[0]:%Y-%m-%d %H:%M} UTC")
print(f"momentum after fees {(1 + strategy).prod() - 1:+7.2%}")
print(f"all pairs equally   {(1 + benchmark).prod() - 1:+7.2%}")
for warning in past.warnings:
    print(f"warning: {warning}")
if unknown := candidates.in_universe.isna().mean():
    print(f"warning: the membership is unknown for {unknown:.0%} of the candidates, so failed pairs may be missing")
