"""A simulated venue's own lists of candles, and the factors that follow from them by the manual's definitions.

Unlike a `Recording`, which keeps every trade, these lists are small enough to cover weeks.
"""

from decimal import Decimal
from functools import lru_cache
from typing import Any, NamedTuple

from .truth import DAY, HOUR, MINUTE, RETURN_HOURS, WINDOW_HOURS, call, factors_of_hours, floor

Candles = dict[int, dict[str, Decimal]]
OHLCV = ["open", "high", "low", "close", "volume"]
CACHED_LISTS_MAX = 512


class VenueLists(NamedTuple):
    """The lists of one pair. Results are cached, so ask only about intervals that have ended."""

    control: str
    venue: str
    symbol: str

    def rows(self, route: str, since: int, until: int, seconds: int = MINUTE) -> list[dict[str, Any]]:
        times = f"from_us={since * 10**6}&to_us={until * 10**6}&seconds={seconds}"
        return list(call(self.control, f"/{route}?venue={self.venue}&symbol={self.symbol}&{times}"))

    def candles(self, seconds: int, since: int, until: int) -> Candles:
        """Returns the candles that have trades, by their start."""
        return cached_candles(self, seconds, since, until)

    def price_before(self, minute: int) -> float | None:
        hour = floor(minute, HOUR)
        for seconds, since, until in [(MINUTE, minute - 5 * MINUTE, minute), (MINUTE, hour, minute)]:
            if candles := self.candles(seconds, since, until):
                break
        else:
            candles = self.candles(HOUR, hour - 7 * DAY, hour)
        return float(candles[max(candles)]["close"]) if candles else None

    def factors(self, as_of: int) -> dict[str, float]:
        if not (price := self.price_before(as_of)):
            return {}
        window = range(floor(as_of, HOUR) - WINDOW_HOURS * HOUR, floor(as_of, HOUR), HOUR)
        hours = self.candles(HOUR, window.start, window.stop)
        earlier = {name: self.price_before(as_of - count * HOUR) for name, count in RETURN_HOURS.items()}
        returns = {name: price / it - 1 for name, it in earlier.items() if it}
        return {"price": price, **returns, **factors_of_hours(map(hours.get, window))}


@lru_cache(CACHED_LISTS_MAX)
def cached_candles(lists: VenueLists, seconds: int, since: int, until: int) -> Candles:
    rows = lists.rows("candles", since, until, seconds)
    return {it["start_us"] // 10**6: {name: Decimal(it[name]) for name in [*OHLCV, "quote_volume"]} for it in rows}
