"""The requests for candles, trades and factors, whether their rows are returned at once or in batches."""

from abc import ABC, abstractmethod
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from typing import Generic, Literal, TypeVar

import pyarrow.ipc

from ._arguments import Names, Span, Time, format_amount, format_names, format_span, format_time, parse_span
from ._errors import StaleData
from ._https import Query
from ._regions import Attempt, Behind, Degraded, Regions
from ._result import ResponseFile, header_of

R = TypeVar("R")


class Reads(ABC, Generic[R]):
    def __init__(self, regions: Regions, group: str) -> None:
        self._regions, self._group = regions, group

    def candles(
        self,
        symbols: Names = None,
        interval: str = "1m",
        *,
        venues: Names = None,
        since: Time | None = None,
        until: Time | None = None,
        limit: int | None = None,
        at: Time | None = None,
        exact: bool = False,
        fill: bool = False,
        closed: bool = False,
        max_staleness: Span | None = None,
    ) -> R:
        """Returns candles; without `since` and `limit`, those of the last 200 intervals.

        `limit` counts each symbol's candles. `at` reads the history tables as they were at that time. `fill` adds a
        candle at the previous close for each interval that is proven to have had no trades, and the column `filled`.
        That proof costs a few more requests. `closed` leaves out the interval that is still open.
        """
        query = {**self._sources(symbols, venues), **times(since=since, until=until, at=at), **numbers(exact)}
        query.update(interval=interval, limit=limit, closed="true" if closed else None)
        return self._read_filled(query, max_staleness) if fill else self._read("candles", query, max_staleness)

    def trades(
        self,
        symbols: Names = None,
        *,
        venues: Names = None,
        since: Time | None = None,
        until: Time | None = None,
        at: Time | None = None,
        exact: bool = False,
        max_staleness: Span | None = None,
    ) -> R:
        """Returns trades by day and file; without `since`, those of the last hour."""
        query = {**self._sources(symbols, venues), **times(since=since, until=until, at=at), **numbers(exact)}
        return self._read("trades", query, max_staleness)

    def factors(
        self,
        symbols: Names = None,
        *,
        venues: Names = None,
        sort: str | None = None,
        order: Literal["desc", "asc", "abs"] | None = None,
        limit: int | None = None,
        min_turnover: float | str | None = None,
        status: Names = None,
        traded_within: Span | None = None,
        max_spread_bps: float | None = None,
        min_depth: float | str | None = None,
        as_of: Time | None = None,
        since: Time | None = None,
        until: Time | None = None,
        every: str | None = None,
        max_staleness: Span | None = None,
    ) -> R:
        """Returns the latest factors, those of the minute `as_of`, or those of `every` interval from `since` on."""
        query = {
            **self._sources(symbols, venues),
            **times(as_of=as_of, since=since, until=until),
            "every": every,
            "sort": sort,
            "order": order,
            "limit": limit,
            "min_turnover": format_amount(min_turnover),
            "status": format_names("status", status),
            "traded_within": format_span("traded_within", traded_within),
            "max_spread_bps": max_spread_bps,
            "min_depth": format_amount(min_depth),
        }
        return self._read("factors", query, max_staleness)

    @abstractmethod
    def _read(self, route: str, query: Query, max_staleness: Span | None) -> R: ...

    @abstractmethod
    def _read_filled(self, query: Query, max_staleness: Span | None) -> R: ...

    def _sources(self, symbols: Names, venues: Names) -> Query:
        names = {"symbols": format_names("symbols", symbols), "venues": format_names("venues", venues)}
        return {**names, "group": self._group}

    @contextmanager
    def _open(
        self, attempt: Attempt, route: str, query: Query, max_staleness: Span | None
    ) -> Iterator[pyarrow.ipc.RecordBatchStreamReader]:
        """Yields a response whose header is acceptable. The caller must read all its rows, or raise."""
        limit = None if max_staleness is None else parse_span("max_staleness", max_staleness)
        address, path = attempt.worker.address, f"/v1/data/{route}"
        with self._regions.https.request(address, path, {**query, "format": "arrow"}, attempt.silence_seconds) as body:
            reader = pyarrow.ipc.open_stream(ResponseFile(body))
            header = header_of(reader.schema)
            if limit is not None and (staleness := timedelta(milliseconds=header["staleness"])) > limit:
                raise StaleData(staleness, limit, header["region"])
            if header.get("finished_to", self._regions.finished_to) < self._regions.finished_to:
                raise Behind("it has not finished the minute of the last scan")
            if header.get("authority") == "degraded" and not attempt.accepts_degraded:
                raise Degraded("its copy is cut off from the writer")
            yield reader
            body.read()


def times(**named: Time | None) -> Query:
    return {name: format_time(name, time) for name, time in named.items()}


def numbers(exact: bool) -> Query:
    return {"numbers": "exact" if exact else "float"}


def every_of(query: Query) -> str | None:
    """Returns the time between the rows of a range of factors, and `None` for any other request."""
    return str(query["every"] or "1h") if "every" in query and query["since"] else None
