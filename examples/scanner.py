"""A momentum scanner: lists symbols that are rising, and whether they have broken their 24-hour high.

Run `cryptorun start`, and then this file.
"""

import sys

import cryptorun

STALENESS_MAX_MS = 90_000
SHOWN = 10


def scan(market: cryptorun.Market) -> None:
    factors = market.factors(sort="return_4h", status="trading").to_pandas()
    # History without trade ids is `provisional`. Require `proven` to accept only complete input.
    is_usable = factors.return_4h_quality.isin(["proven", "provisional"]) & (factors.staleness <= STALENESS_MAX_MS)
    usable = factors[is_usable].dropna(subset=["price", "return_4h", "rsi"])
    if usable.empty:
        sys.exit(f"none of {len(factors)} symbols has usable and fresh factors; see why with: cryptorun status")
    movers = usable.drop_duplicates("symbol").head(SHOWN)
    hours = market.candles(movers.symbol, "1h", since="25h").to_pandas()
    highs = hours[hours.closed].groupby(["venue", "symbol"]).high.max()
    for it in movers.itertuples():
        note = "breakout" if it.price > highs.get((it.venue, it.symbol), it.price) else ""
        print(f"{it.symbol:10} 4h {it.return_4h:+7.2%}  RSI {it.rsi:3.0f}  {it.return_4h_quality:11}  {note}")
    if left_out := len(factors) - len(usable):
        print(f"{left_out} symbols are left out: their input has gaps, or is too short or too old")


try:
    scan(cryptorun.connect())
except cryptorun.Error as error:
    sys.exit(str(error))
