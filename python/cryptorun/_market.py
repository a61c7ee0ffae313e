"""The client of the read API."""

import os
from collections.abc import Iterable
from functools import partial
from typing import Literal, Self

from . import _context
from ._arguments import Names, Span, Time, format_names, list_names, parse_span, to_milliseconds
from ._batches import Batches
from ._breaks import read_breaks
from ._errors import warn
from ._fetch import Fetch, run_fetch
from ._https import Query
from ._liquidity import read_liquidity
from ._quiet import fill_quiet
from ._reads import Reads, every_of, times
from ._regions import Attempt, Regions
from ._result import Result
from ._scans import Scans
from ._stream import Stream
from ._universe import read_pairs, read_universe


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


class Market(Reads[Result]):
    """Reads from any region that can serve a request. Threads may share one instance, and it can be pickled.

    Prices and quantities are floating-point numbers, or decimals with `exact=True`. `until` is exclusive. With
    `max_staleness`, a read raises `StaleData` unless a region has proven the selected sources that recently.
    """

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Closes the idle connections."""
        self._regions.https.close()

    def batches(self, rows: int = 100_000) -> Batches:
        """Returns a reader whose `candles`, `trades` and `factors` yield results of at most `rows` rows."""
        return Batches(self._regions, self._group, rows)

    def universe(self, *, at: Time | None = None, history: bool = False, reconstructed: bool = False) -> Result:
        """Returns the spans in which the rule selected a pair: the present ones, those at a time, or all recorded ones.

        Spans before the record are reconstructed from stored turnover. `reconstructed` adds them to the `history`.
        """
        return read_universe(self._regions, self._group, at, history, reconstructed)

    def pairs(self, *, venues: Names = None) -> Result:
        """Returns the pairs that the venues list or that have stored candles, with the day of the first candle."""
        query = {**self._sources(None, venues), "interval": "1d", "limit": 1, **times(since=0)}
        return read_pairs(self._regions, list_names("venues", venues), self._read_without_warnings("candles", query))

    def funding(
        self,
        symbols: Names = None,
        *,
        venues: Names = None,
        since: Time | None = None,
        until: Time | None = None,
        open_interest: bool = False,
    ) -> Result:
        """Returns the funding rates, or the open interest, of perpetual contracts; without `since`, of the last day.

        `symbols` are spot pairs, and `venues` are funding venues. A backtest may use a row from its `known_at` on.
        """
        query = {**self._sources(symbols, venues), **times(since=since, until=until)}
        return self._read("funding", {**query, "open_interest": "true" if open_interest else None}, None)

    def liquidity(self, symbols: Names = None, *, venues: Names = None) -> Result:
        """Returns the present spread and depths of one region's order books."""
        return read_liquidity(self._regions, list_names("symbols", symbols), list_names("venues", venues))

    def breaks(self, symbols: Names = None, *, venues: Names = None, since: Time | None = None) -> Result:
        """Returns the price breaks and the decisions about them; without `since`, those of the last 40 days."""
        return read_breaks(self._regions, {**self._sources(symbols, venues), **times(since=since)})

    def fetch(
        self,
        symbols: Names = None,
        interval: str | None = None,
        *,
        since: Time,
        until: Time | None = None,
        venues: Names = None,
        trades: bool = False,
        dry_run: bool = False,
        wait: bool = True,
    ) -> Fetch:
        """Makes the cluster fetch candles or trades from the venues, as `cold fetch` does. Needs the admin role.

        The fetch continues if this program ends. History that a venue does not offer causes a `DataWarning`.
        """
        request = {
            "kind": "trades" if trades else "candles",
            "symbols": list_names("symbols", symbols),
            "venues": list_names("venues", venues),
            "interval": interval,
            "since": to_milliseconds("since", since),
            "until": None if until is None else to_milliseconds("until", until),
            "dry_run": dry_run,
        }
        return run_fetch(self._regions, f"cold/{self._group}", request, wait)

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
        since: Time | None = None,
        timeout: Span | None = None,
    ) -> Stream:
        """Returns the trades and closed candles from now on. Each comes once, also when a region is lost.

        `since` begins up to 24 hours earlier. After `timeout` without an event, the stream raises `StreamTimeout`.
        """
        if "scans" in list_names("events", events):
            raise ValueError("a stream has trades and candles; scans() yields the factors of each minute")
        options = {"interval": interval, "events": format_names("events", events), **times(since=since)}
        return Stream(self._regions, self._sources(symbols, venues), options, exact, timeout)

    def scans(
        self, symbols: Names = None, *, venues: Names = None, since: Time | None = None, timeout: Span | None = None
    ) -> Scans:
        """Returns the factors of all current pairs as a data frame for each minute, as soon as the minute has ended.

        No minute is skipped or repeated, also when a region is lost, and no later read of this client shows an older
        minute. `since` and `timeout` are those of `stream`.
        """
        return Scans(self._regions, {**self._sources(symbols, venues), **times(since=since)}, timeout)

    def _read(self, route: str, query: Query, max_staleness: Span | None) -> Result:
        result = self._read_without_warnings(route, query, max_staleness)
        warn(result.warnings)
        return result

    def _read_filled(self, query: Query, max_staleness: Span | None) -> Result:
        if query["at"] is not None:
            raise ValueError("fill cannot be combined with at: past tables do not prove that an interval was quiet")
        result = self._read("candles", query, max_staleness)
        return fill_quiet(result, query, partial(self._read_without_warnings, "candles"))

    def _read_without_warnings(self, route: str, query: Query, max_staleness: Span | None = None) -> Result:
        def read(attempt: Attempt) -> Result:
            with self._open(attempt, route, query, max_staleness) as reader:
                return Result(reader.read_all(), every_of(query))

        return self._regions.call(read)
