"""Adds a flat candle for each interval that is proven to have had no trades.

A missing row proves nothing. An interval is quiet only if a response that covers it has no row for it, and either

- that response is `proven`, or
- it is `provisional`, and the candles on both sides come from proven trades, whose ids leave no room between them.

A response has the worst quality of all its sources and times, so narrower ones are requested where needed. Times are
microseconds since 1970.
"""

from collections.abc import Callable
from datetime import timedelta
from typing import Any

import numpy
import pyarrow

from ._arguments import EPOCH, parse_span, to_milliseconds
from ._https import Query
from ._result import Result

# A one-dimensional array of numpy.
Array = Any
MICROSECOND = timedelta(microseconds=1)
PRICES = ("open", "high", "low")
AMOUNTS = ("volume", "quote_volume", "taker_buy_volume", "trades")


def fill_quiet(result: Result, query: Query, read: Callable[[Query], Result]) -> Result:
    """Returns the candles by source and time. `read` requests other candles."""
    table = result.to_arrow().unify_dictionaries().combine_chunks()
    if not len(table):
        return Result(mark(table, False))
    step = parse_span("interval", table["interval"][0].as_py()) // MICROSECOND
    proven_to = ((result.proven_to or EPOCH) - EPOCH) // MICROSECOND
    end = int(times_of(table).max()) + step
    if query["limit"] is None:
        end = max(end, to_milliseconds("until", str(query["until"] or "now")) * 1000)
    sources = Result(table.select(["venue", "symbol"])).to_pandas().groupby(["venue", "symbol"]).indices
    parts = []
    for (venue, symbol), rows in sorted(sources.items()):
        own = {**query, "venues": venue, "symbols": symbol, "limit": None}
        parts.append(SourceGaps(table.take(rows), step, own, read).fill(end, proven_to))
    return Result(pyarrow.concat_tables(parts))


class SourceGaps:
    """The intervals without a candle of one source."""

    def __init__(self, candles: pyarrow.Table, step: int, query: Query, read: Callable[[Query], Result]) -> None:
        self._candles, self._step, self._query, self._read = candles, step, query, read
        self._times = times_of(candles)
        self._is_proven = candles["complete"].to_numpy()
        has_ids = self._is_proven & (candles["origin"].cast(pyarrow.string()).to_numpy() == "trades")
        self._is_linked_to_next = has_ids & numpy.append(has_ids[1:], False)

    def fill(self, end: int, proven_to: int) -> pyarrow.Table:
        gaps = numpy.setdiff1d(numpy.arange(self._times[0], end, self._step), self._times, assume_unique=True)
        # Only a proven close is repeated.
        gaps = gaps[self._is_proven[self._previous(gaps)]]
        # The newest intervals are seldom proven, and would spoil the response about all others.
        quiet = self._quiet_in_parts(gaps, int(numpy.searchsorted(gaps, proven_to - self._step, "right")))
        # After an interval that is not quiet, the last price is unknown until the next candle.
        previous = self._previous(quiet)
        place_in_gap = numpy.arange(1, len(quiet) + 1) - numpy.searchsorted(previous, previous)
        quiet = quiet[quiet == self._times[previous] + place_in_gap * self._step]
        flat = flat_candles(self._candles.take(self._previous(quiet)), quiet)
        return pyarrow.concat_tables([mark(self._candles, False), mark(flat, True)]).sort_by("time")

    def _previous(self, gaps: Array) -> Array:
        """Returns the index of the last candle before each interval."""
        return numpy.searchsorted(self._times, gaps) - 1

    def _quiet(self, gaps: Array) -> Array:
        if not len(gaps):
            return gaps
        since, until = ((EPOCH + int(it) * MICROSECOND).isoformat() for it in (gaps[0], gaps[-1] + self._step))
        response = self._read({**self._query, "since": since, "until": until})
        is_linked = self._is_linked_to_next[self._previous(gaps)].all()
        if response.quality == "proven" or (response.quality == "provisional" and is_linked):
            # A repair or a fetch may have added candles since the first response.
            return numpy.setdiff1d(gaps, times_of(response.to_arrow()), assume_unique=True)
        return self._quiet_in_parts(gaps, len(gaps) // 2) if len(gaps) > 1 else gaps[:0]

    def _quiet_in_parts(self, gaps: Array, split: int) -> Array:
        earlier, later = gaps[:split], gaps[split:]
        quiet = self._quiet(earlier)
        if len(earlier) and earlier[-1] not in quiet[-1:]:
            # The rest of that gap cannot be filled, so an unknown span of any length takes few requests.
            later = later[self._previous(later) != self._previous(earlier[-1])]
        return numpy.concatenate([quiet, self._quiet(later)])


def times_of(candles: pyarrow.Table) -> Array:
    return candles["time"].cast(pyarrow.timestamp("us", "UTC")).cast(pyarrow.int64()).to_numpy()


def flat_candles(previous: pyarrow.Table, times: Array) -> pyarrow.Table:
    columns = {it: previous["close" if it in PRICES else it] for it in previous.column_names}
    columns |= {it: pyarrow.repeat(pyarrow.scalar(0, previous[it].type), len(times)) for it in AMOUNTS}
    if "price_break" in columns:
        columns["price_break"] = pyarrow.repeat(False, len(times))
    columns["time"] = pyarrow.array(times, pyarrow.timestamp("us", "UTC"))
    return pyarrow.table(columns, schema=previous.schema)


def mark(candles: pyarrow.Table, is_filled: bool) -> pyarrow.Table:
    return candles.append_column("filled", pyarrow.repeat(is_filled, len(candles)))
