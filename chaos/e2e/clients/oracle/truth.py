"""The venues' own lists of trades, and the candles and factors that follow from them by the manual's definitions.

Times are seconds since 1970, except those named `us`.
"""

import http.client
import json
import math
import threading
import time
from bisect import bisect_left
from collections.abc import Iterable
from contextlib import closing
from decimal import Decimal
from itertools import pairwise
from typing import Any, NamedTuple

from world import Failure

VENUES = ["kraken", "binance", "coinbase", "okx"]
SYMBOLS = ["BTC/USD", "ETH/USD", *(f"C{it:03}/USD" for it in range(2, 8))]
# These trade every few seconds or more often; the others once in 30 s to 16 minutes.
BUSY = SYMBOLS[:6]
MINUTE, HOUR, DAY = 60, 3_600, 86_400
# A stored id is the venue's id plus this much for each restart of its numbering.
SERIES_SPAN = 10**15
# A venue publishes a trade up to this long after its time.
PUBLISHED_WITHIN = 0.2
# No region gets a busy pair's trades from longer than this before the demo's start.
SNAPSHOT_REACH = 5 * MINUTE
RETURN_HOURS = {"return_1h": 1, "return_4h": 4, "return_12h": 12, "return_24h": 24, "return_7d": 168}
RETURN_MINUTES = {"return_5m": 5, "return_15m": 15}
VOLUME_MINUTES = {"relative_volume_15m": 15, "relative_volume_1h": 60}
HOURLY_FACTORS = ["rsi", "atr", "vwap", "relative_volume"]
WINDOW_HOURS, PERIOD = 200, 14


class Source(NamedTuple):
    venue: str
    symbol: str

    def __str__(self) -> str:
        return f"{self.venue} {self.symbol}"


SOURCES = [Source(venue, symbol) for venue in VENUES for symbol in SYMBOLS]


class Trade(NamedTuple):
    us: int
    id: int
    price: Decimal
    quantity: Decimal
    taker: str

    @property
    def time(self) -> float:
        return self.us / 1e6


def call(address: str, path: str, body: object = None) -> Any:
    """Sends a request to a control port of the demo."""
    with closing(http.client.HTTPConnection(address, timeout=60)) as connection:
        method, text = ("GET", None) if body is None else ("POST", json.dumps(body))
        connection.request(method, path, text, {"Content-Type": "application/json"})
        response = connection.getresponse()
        if response.status != 200:
            raise Failure(f"{path} {text or ''}: {response.status} {response.read().decode()}")
        return json.load(response)


def floor(at: float, step: int = MINUTE) -> int:
    return int(at // step * step)


def ceil(at: float, step: int = MINUTE) -> int:
    return -floor(-at, step)


class Recording:
    """The trades of one source from `since` to `until`, extended on demand."""

    def __init__(self, control: str, source: Source, launched: float) -> None:
        self.control, self.source, self.lock = control, source, threading.Lock()
        self.oldest = floor(launched - SNAPSHOT_REACH) if source.symbol in BUSY else 0
        self.since = self.until = floor(launched) * 10**6
        self.trades: list[Trade] = []
        self.by_id: dict[int, Trade] = {}

    def between(self, since: float, until: float) -> list[Trade]:
        """Returns the trades from `since` to before `until`, as far as a region can have them by now."""
        since_us, until_us = round(max(since, self.oldest) * 1e6), round(until * 1e6)
        with self.lock:
            while since_us < self.since:
                earlier = max(since_us, self.since - DAY * 10**6)
                self.trades[:0], self.since = self.fetch(earlier, self.since), earlier
            if until_us > self.until:
                time.sleep(max(0, min(until - time.time(), 0) + PUBLISHED_WITHIN))
                published = max(self.until, round((time.time() - PUBLISHED_WITHIN) * 1e6))
                self.trades += self.fetch(self.until, published)
                self.until = published
            return self.trades[bisect_left(self.trades, (since_us,)) : bisect_left(self.trades, (until_us,))]

    def fetch(self, since_us: int, until_us: int) -> list[Trade]:
        venue, symbol = self.source
        rows = call(self.control, f"/trades?venue={venue}&symbol={symbol}&from_us={since_us}&to_us={until_us}")
        trades = [
            Trade(
                it["at_us"],
                it["series"] * SERIES_SPAN + it["id"],
                Decimal(it["price"]),
                Decimal(it["quantity"]),
                "buy" if it["buy"] else "sell",
            )
            for it in rows
        ]
        self.by_id.update((it.id, it) for it in trades)
        return trades

    def find(self, stored_id: int, at: float) -> Trade | None:
        """Returns the trade with this id, if its time is near `at` or it is recorded already."""
        if stored_id not in self.by_id:
            self.between(max(at - 1, time.time() - 400 * DAY), at + 0.01)
        return self.by_id.get(stored_id)

    def last_before(self, at: float) -> Trade | None:
        trades = self.between(at - MINUTE, at) or self.between(at - 3 * HOUR, at) or self.between(at - 30 * DAY, at)
        return trades[-1] if trades else None

    def candle(self, start: float, seconds: int) -> dict[str, Decimal] | None:
        """Returns `None` for an interval without trades, or one that no region can have whole."""
        trades = self.between(start, start + seconds) if self.oldest <= start <= time.time() - seconds else []
        if not trades:
            return None
        return {
            "open": trades[0].price,
            "high": max(it.price for it in trades),
            "low": min(it.price for it in trades),
            "close": trades[-1].price,
            "volume": sum((it.quantity for it in trades), Decimal()),
            "quote_volume": sum((it.price * it.quantity for it in trades), Decimal()),
            "trades": Decimal(len(trades)),
        }

    def minute_factors(self, end: int) -> dict[str, float]:
        """Returns the factors of the last minutes before `end`, as far as a region can have their input."""
        last, found = self.last_before(end), {}
        for name, minutes in RETURN_MINUTES.items():
            if last and (earlier := self.last_before(end - minutes * MINUTE)):
                found[name] = float(last.price / earlier.price) - 1
        for name, minutes in VOLUME_MINUTES.items():
            start = end - minutes * MINUTE
            if (day := floor(start, HOUR) - DAY) >= self.oldest and (usual := self.volume(day, day + DAY)):
                found[name] = self.volume(start, end) / (usual * minutes * MINUTE / DAY)
        return found

    def volume(self, since: int, until: int) -> float:
        return math.fsum(it.quantity for it in self.between(since, until))

    def hourly_factors(self, end: int) -> dict[str, float]:
        """Returns the factors of the closed hours before `end`; none for a pair that no region has for so long."""
        if end - WINDOW_HOURS * HOUR < self.oldest:
            return {}
        return factors_of_hours(self.candle(it, HOUR) for it in range(end - WINDOW_HOURS * HOUR, end, HOUR))


def factors_of_hours(hours: Iterable[dict[str, Decimal] | None]) -> dict[str, float]:
    """Computes the factors of consecutive hourly candles. `None` stands for an hour without trades."""
    bars: list[dict[str, float]] = []
    for candle in hours:
        if candle:
            bars.append({name: float(value) for name, value in candle.items()})
        elif bars:
            close = bars[-1]["close"]
            bars.append({"high": close, "low": close, "close": close, "volume": 0, "quote_volume": 0})
    steps = [(before["close"], bar) for before, bar in pairwise(bars)]
    gain = wilder([max(bar["close"] - close, 0) for close, bar in steps])
    loss = wilder([max(close - bar["close"], 0) for close, bar in steps])
    volumes = [it["volume"] for it in bars]
    quotients = {
        "rsi": (100 * gain, gain + loss),
        "atr": (wilder([max(bar["high"], close) - min(bar["low"], close) for close, bar in steps]), 1),
        "vwap": (math.fsum(it["quote_volume"] for it in bars[-24:]), math.fsum(volumes[-24:])),
        "turnover_24h": (math.fsum(it["quote_volume"] for it in bars[-24:]), 1),
        "relative_volume": (24 * math.fsum(volumes[-1:]), math.fsum(volumes[-25:-1])),
    }
    return {name: part / whole for name, (part, whole) in quotients.items() if whole}


def wilder(values: list[float]) -> float:
    mean = sum(values[:PERIOD]) / PERIOD
    for value in values[PERIOD:]:
        mean += (value - mean) / PERIOD
    return mean


class Truth:
    """Everything that the rules compare with: the recordings, and the effects of the faults so far."""

    def __init__(self, control: str, launched: float) -> None:
        self.control, self.launched = control, launched
        self.recordings: dict[Source, Recording] = {}
        # Every region receives every trade from here on.
        self.began = time.time()
        # By venue: spans in which no region could reach it.
        self.unreachable: list[tuple[str, float, float]] = []
        # Spans whose trades may be lost, because the venue stopped listing them while no region received them.
        self.losable: list[tuple[Source, float, float]] = []
        # The start of each history that was imported without a gap, and the sources whose history has one.
        self.imported: dict[Source, int] = {}
        self.gapped: set[Source] = set()
        # The spans whose candles have been requested from the venues.
        self.fetched: dict[Source, tuple[int, int]] = {}
        # The sources whose unit changes, and the symbol that is removed from the scopes.
        self.repriced: set[Source] = set()
        self.left: str | None = None

    def followed(self) -> list[Source]:
        return [it for it in SOURCES if it.symbol != self.left]

    def __getitem__(self, source: Source) -> Recording:
        if source not in self.recordings:
            self.recordings.setdefault(source, Recording(self.control, source, self.launched))
        return self.recordings[source]

    def may_lose(self, source: Source, since: float, until: float) -> bool:
        return any(of == source and since <= end and start < until for of, start, end in self.losable)

    def unreachable_since(self, source: Source, at: float) -> float:
        spans = (start for venue, start, end in self.unreachable if venue == source.venue and start <= at < end)
        return min(spans, default=at)

    def whole_from(self, source: Source, until: float) -> int:
        """Returns the start of the first minute whose candle must become complete, as known at `until`."""
        if source in self.imported:
            return self.imported[source]
        first = self[source].between(self.began, until)[:1]
        return floor(first[0].time if first else until) + MINUTE
