"""The events of a stream, and the record of those that were delivered."""

from bisect import bisect_right
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from itertools import pairwise
from typing import Any

Number = float | Decimal
Source = tuple[str, str]
# A venue that skips ids leaves a range for each gap, so only the latest are kept.
ID_RANGES_MAX = 1_000
CANDLES_MAX = 200_000


@dataclass(frozen=True, slots=True)
class Trade:
    venue: str
    symbol: str
    id: int
    time: datetime
    price: Number
    quantity: Number
    taker: str


@dataclass(frozen=True, slots=True)
class Candle:
    """A closed candle. It comes again if late trades change it, and when its quality changes."""

    venue: str
    symbol: str
    interval: str
    time: datetime
    open: Number
    high: Number
    low: Number
    close: Number
    volume: Number
    quote_volume: Number | None
    taker_buy_volume: Number | None
    trades: int | None
    complete: bool
    quality: str
    reason: str
    origin: str
    price_break: bool = False
    """Whether the price is not comparable with the previous candle's. Such a candle also causes a `DataWarning`."""


def parse_trade(row: dict[str, Any], number: type[Number]) -> Trade:
    time, price, quantity = datetime.fromisoformat(row["time"]), number(row["price"]), number(row["quantity"])
    return Trade(row["venue"], row["symbol"], row["id"], time, price, quantity, row["taker"])


def parse_candle(row: dict[str, Any], number: type[Number]) -> Candle:
    amounts = ("open", "high", "low", "close", "volume", "quote_volume", "taker_buy_volume")
    others = ("venue", "symbol", "interval", "trades", "complete", "quality", "reason", "origin")
    fields: dict[str, Any] = {name: None if row[name] is None else number(row[name]) for name in amounts}
    fields["price_break"] = bool(row.get("price_break"))
    return Candle(time=datetime.fromisoformat(row["time"]), **fields, **{name: row[name] for name in others})


@dataclass(slots=True)
class IdRange:
    first: int
    last: int
    first_time: datetime
    last_time: datetime


class Delivered:
    """Recognizes the events that a region repeats when a stream resumes there."""

    def __init__(self) -> None:
        self._ids: dict[Source, list[IdRange]] = {}
        # The hashes of each candle's delivered states, in their order.
        self._candles: dict[tuple[str, str, datetime], list[int]] = {}

    def add(self, event: Trade | Candle) -> bool:
        """Records an event, and returns whether it is new."""
        return self._add_trade(event) if isinstance(event, Trade) else self._add_candle(event)

    def holes(self) -> Iterator[tuple[Source, datetime, datetime]]:
        """Yields the times of the trades before and after each span of ids that was not delivered."""
        for source, ranges in self._ids.items():
            for before, after in pairwise(ranges):
                yield source, before.last_time, after.first_time

    def _add_trade(self, trade: Trade) -> bool:
        ranges = self._ids.setdefault((trade.venue, trade.symbol), [])
        index = bisect_right(ranges, trade.id, key=lambda it: it.first)
        if index and trade.id <= ranges[index - 1].last:
            return False
        ranges.insert(index, IdRange(trade.id, trade.id, trade.time, trade.time))
        for later in (index + 1, index):
            if 0 < later < len(ranges) and ranges[later - 1].last + 1 == ranges[later].first:
                joined = ranges.pop(later)
                ranges[later - 1].last, ranges[later - 1].last_time = joined.last, joined.last_time
        if len(ranges) > ID_RANGES_MAX:
            oldest = ranges.pop(0)
            ranges[0].first, ranges[0].first_time = oldest.first, oldest.first_time
        return True

    def _add_candle(self, candle: Candle) -> bool:
        states = self._candles.setdefault((candle.venue, candle.symbol, candle.time), [])
        # A candle can lose its proof and regain it. Any other earlier state is a repeat by a region that is behind.
        if hash(candle) in (states[-1:] if candle.complete else states):
            return False
        states.append(hash(candle))
        if len(self._candles) > CANDLES_MAX:
            self._candles = dict(list(self._candles.items())[CANDLES_MAX // 2 :])
        return True
