"""The client of the read API."""

import os
from collections.abc import Iterable
from datetime import timedelta
from typing import Literal, Self

import pyarrow
import pyarrow.ipc

from . import _context
from ._arguments import Names, Span, Time, format_names, format_span, format_time, parse_span
from ._errors import StaleData
from ._https import Query
from ._regions import Attempt, Degraded, Regions
from ._result import ResponseFile, Result, header_of
from ._stream import Stream


def connect(
    context: str | os.PathLike[str] | None = None,
    *,
    region: str | None = None,
    group: str = "global",
    timeout: Span = "60s",
) -> "Market":
    """Returns a client. It connects when it is first used.

    `context` is the name of a context or the folder of a user bundle; the default is that of the command line.
    `region` is tried first. `group` selects the scopes, such as `warm/global`. After `timeout` without a usable region,
    a request raises `Unavailable`.
    """
    return Market(Regions(_context.resolve(context), region, parse_span("timeout", timeout).total_seconds()), group)


class Market:
    """Reads from any region that can serve a request. Threads may share one instance.

    Prices and quantities are floating-point numbers, or decimals with `exact=True`. `until` is exclusive. With
    `max_staleness`, a read raises `StaleData` unless a region has proven the selected sources that recently.
    """

    def __init__(self, regions: Regions, group: str) -> None:
        self._regions, self._group = regions, group

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Closes the idle connections."""
        self._regions.https.close()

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
        max_staleness: Span | None = None,
    ) -> Result:
        """Returns candles; without `since` and `limit`, those of the last 200 intervals.

        `limit` counts each symbol's candles. `at` reads the history tables as they were at that time.
        """
        query = {**self._sources(symbols, venues), **times(since=since, until=until, at=at), **numbers(exact)}
        return self._read("candles", {**query, "interval": interval, "limit": limit}, max_staleness)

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
    ) -> Result:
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
    ) -> Result:
        """Returns the latest factors, those of the minute `as_of`, or those of `every` interval from `since` on."""
        query = {
            **self._sources(symbols, venues),
            **times(as_of=as_of, since=since, until=until),
            "every": every,
            "sort": sort,
            "order": order,
            "limit": limit,
            "min_turnover": amount(min_turnover),
            "status": format_names("status", status),
            "traded_within": format_span("traded_within", traded_within),
            "max_spread_bps": max_spread_bps,
            "min_depth": amount(min_depth),
        }
        return self._read("factors", query, max_staleness)

    def coverage(self) -> Result:
        """Returns, for each scope and source of one region, how many trades are missing or lost."""
        return self._read("coverage", {}, None)

    def stream(
        self,
        symbols: Names = None,
        interval: str = "1m",
        *,
        venues: Names = None,
        events: Literal["trades", "candles"] | Iterable[Literal["trades", "candles"]] = ("trades", "candles"),
        exact: bool = False,
    ) -> Stream:
        """Returns the trades and closed candles from now on. Each comes once, also when a region is lost."""
        wanted = format_names("events", events) or ""
        return Stream(self._regions, self._sources(symbols, venues), interval, wanted, exact)

    def _sources(self, symbols: Names, venues: Names) -> Query:
        names = {"symbols": format_names("symbols", symbols), "venues": format_names("venues", venues)}
        return {**names, "group": self._group}

    def _read(self, route: str, query: Query, max_staleness: Span | None) -> Result:
        limit = None if max_staleness is None else parse_span("max_staleness", max_staleness)

        def read(attempt: Attempt) -> Result:
            address, path = attempt.worker.address, f"/v1/data/{route}"
            with self._regions.https.get(address, path, {**query, "format": "arrow"}, attempt.silence_seconds) as body:
                reader = pyarrow.ipc.open_stream(ResponseFile(body))
                header = header_of(reader.schema)
                if limit is not None and (staleness := timedelta(milliseconds=header["staleness"])) > limit:
                    raise StaleData(staleness, limit, header["region"])
                if header.get("authority") == "degraded" and not attempt.accepts_degraded:
                    raise Degraded("its copy is cut off from the writer")
                table = reader.read_all()
                body.read()
            return Result(table)

        return self._regions.call(read)


def times(**named: Time | None) -> Query:
    return {name: format_time(name, time) for name, time in named.items()}


def numbers(exact: bool) -> Query:
    return {"numbers": "exact" if exact else "float"}


def amount(value: float | str | None) -> str | None:
    return value if value is None or isinstance(value, str) else f"{value:.0f}"
