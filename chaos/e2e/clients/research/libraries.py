"""Gives the cluster's candles to freqtrade and vectorbt, and compares their results with the venue's lists.

Only freqtrade's loader of files runs, because its commands ask an exchange for its markets.
"""

import math

import vectorbt
from freqtrade.data.history import load_data

from oracle.scan.plan import THIN_PAIRS
from oracle.truth import DAY, HOUR, MINUTE
from oracle.venue_lists import OHLCV
from world import check

from .week import FIRST_PAIRS, Week

MOMENTUM_MINUTES = 30


def check_freqtrade(week: Week) -> None:
    host, until = week.host, week.end - HOUR
    for interval, seconds, since in [
        ("1h", HOUR, until - 9 * DAY),
        ("5m", 5 * MINUTE, until - 4 * DAY),
        ("1m", MINUTE, until - 6 * HOUR),
    ]:
        selection = [f"--interval={interval}", f"--since={since * 1000}", f"--until={until * 1000}"]
        host.run(host.program, "cold", "export", "--format=freqtrade", "--out=user_data/data", *selection)
        loaded = load_data(host.folder / "user_data/data/kraken", interval, FIRST_PAIRS, fill_up_missing=False)
        check(f"freqtrade finds the {interval} candles of every pair", set(loaded) == set(FIRST_PAIRS), set(loaded))
        served = {
            (symbol, int(date.timestamp()), *values)
            for symbol, frame in loaded.items()
            for date, *values in frame[["date", *OHLCV]].itertuples(index=False)
        }
        listed = {
            (symbol, start, *(float(candle[it]) for it in OHLCV))
            for symbol in FIRST_PAIRS
            for start, candle in week.lists(symbol).candles(seconds, since, until).items()
        }
        check(f"all {len(listed)} equal the venue's", listed and served == listed, sorted(served ^ listed)[:4])


def check_vectorbt(week: Week) -> None:
    since, until = week.end - 7 * HOUR, week.end - HOUR
    week.market.fetch(THIN_PAIRS, "1m", since=since * 1000, until=until * 1000)
    symbols = [*FIRST_PAIRS[:2], *THIN_PAIRS]
    result = week.market.candles(symbols, "1m", since=since * 1000, until=until * 1000, fill=True)
    # Every pair has had its first trade after an hour.
    minutes = range(since + HOUR, until, MINUTE)
    close, filled = result.wide("close").iloc[-len(minutes) :], result.to_pandas().filled.sum()
    true = {it: [week.last_price(it, at + MINUTE) or math.nan for at in minutes] for it in symbols}
    check(
        f"a wide frame with {filled} filled minutes has the venue's prices",
        filled > 100 and close.to_dict("list") == true,
        close,
    )

    is_rising = close > close.shift(MOMENTUM_MINUTES)
    portfolio = vectorbt.Portfolio.from_signals(close, is_rising, ~is_rising)
    reported, expected = portfolio.total_return(), {it: momentum_return(true[it]) for it in symbols}
    is_equal = all(math.isclose(reported[it], expected[it], abs_tol=1e-9) for it in symbols)
    check("vectorbt's returns equal an independent calculation", is_equal, (reported, expected))
    # The ratio needs the frequency of the index, and at least one trade.
    check("it computes Sharpe ratios", all(map(math.isfinite, portfolio.sharpe_ratio())), portfolio.sharpe_ratio())


def momentum_return(prices: list[float]) -> float:
    held = (n for n in range(MOMENTUM_MINUTES, len(prices) - 1) if prices[n] > prices[n - MOMENTUM_MINUTES])
    return math.prod(prices[n + 1] / prices[n] for n in held) - 1
