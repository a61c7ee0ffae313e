"""A momentum scanner: each minute, it names the three best pairs that pass all its gates.

Run `cryptorun start`, and then this file. An argument limits the number of minutes.
"""

import sys
from itertools import islice

import numpy
import pandas

import cryptorun

HOME, OTHER = "kraken", "coinbase"
RETURNS = ["return_1h", "return_4h", "return_12h", "return_24h", "return_7d"]
WEIGHTS = {
    "bull": [0.2, 0.35, 0.3, 0.1, 0.05],
    "chop": [0.25, 0.35, 0.25, 0.15, 0],
    "volatile": [0.15, 0.3, 0.35, 0.2, 0],
}
HOURS_PER_YEAR = 8760


def regime_of(hourly: pandas.DataFrame) -> str:
    volatility = numpy.log(hourly["BTC/USD"]).diff().tail(168).std() * HOURS_PER_YEAR**0.5
    breadth = (hourly.iloc[-1] > hourly.tail(20).mean()).mean()
    return "volatile" if volatility > 0.6 else "bull" if breadth > 0.6 else "chop"


def rsi(close: pandas.DataFrame) -> pandas.Series:
    change = close.diff()
    gain, loss = (it.clip(lower=0).ewm(alpha=1 / 14, adjust=False).mean().iloc[-1] for it in (change, -change))
    return 100 * gain / (gain + loss)


def report(market: cryptorun.Market, scan: pandas.DataFrame) -> str:
    # A factor whose input has gaps is null, and then fails its gate. The other factors of its row remain usable.
    home, other = (scan[scan.current & (scan.venue == it)].set_index("symbol") for it in (HOME, OTHER))
    if "BTC/USD" not in home.index:
        return f"BTC/USD is not current at {HOME}; see why with: cryptorun status"
    hourly, four_hourly = (
        market.candles(home.index, interval, venues=HOME, since=since, closed=True).wide().ffill()
        for interval, since in (("1h", "8d"), ("4h", "30d"))
    )
    if "BTC/USD" not in hourly or four_hourly.empty:
        return "the history is still being fetched"
    regime = regime_of(hourly)
    score = (home[RETURNS].fillna(0) @ WEIGHTS[regime]) / (home.atr / home.price)
    gates = pandas.DataFrame(
        {
            "liquid": (home.spread_mean_bps < 50)
            & (home[["bid_depth_2", "ask_depth_2"]].min(axis="columns") > 100_000)
            & (home.turnover_24h > 200_000),
            "surge": home.relative_volume_15m > 1.75,
            "fresh": ~((home.return_24h > 0.12) & (rsi(four_hourly).reindex(home.index) > 70)),
            "venues": (home.price / other.price.reindex(home.index) - 1).abs() < 0.005,
            "funding": (home.funding_venues >= 2) & (home.funding_z.abs() >= 2),
        }
    )
    best = score[gates.all(axis="columns")].dropna().nlargest(3).round(2).to_dict()
    strongest = ", ".join(score.dropna().nlargest(5).index)
    return f"{regime}; strongest: {strongest}; of {len(home)} pairs, {gates.sum().to_dict()} pass; buy: {best}"


try:
    with cryptorun.connect() as connected, connected.scans(since="1m") as scans:
        for frame in islice(scans, int(sys.argv[1]) if len(sys.argv) > 1 else None):
            print(f"{frame.attrs['time']:%H:%M} {report(connected, frame)}", flush=True)
except cryptorun.Error as error:
    sys.exit(str(error))
