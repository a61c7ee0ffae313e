"""A stream of trades and candles that continues in another region."""

import http.client
import json
import time
from collections.abc import Generator, Iterator
from contextlib import ExitStack
from datetime import datetime, timedelta
from decimal import Decimal
from typing import Any, Self

from ._arguments import EPOCH, format_time, parse_span
from ._errors import Error, Refused, warn
from ._events import Candle, Delivered, Number, Trade, parse_candle, parse_trade
from ._https import NETWORK_ERRORS, Query
from ._regions import PAUSE_SECONDS, Attempt, Regions, Worker, log

# A worker sends a comment after 15 s without an event.
SILENCE_SECONDS = 20.0
# After a reset, trades are read again from this long before the last event.
TRADE_OVERLAP = timedelta(minutes=1)
# Late trades and changed candles are looked for this long before the last event.
LATE_EVENT_WINDOW = timedelta(hours=1)


class Stream:
    """An iterator of `Trade` and `Candle` events. It is for one thread, which should close it after use.

    After `Unavailable`, iterate again to resume. The position is kept only in memory, so a new stream starts from now.
    """

    def __init__(self, regions: Regions, sources: Query, interval: str, events: str, exact: bool) -> None:
        self._regions, self._sources, self._interval, self._wanted = regions, sources, interval, events
        self._number: type[Number] = Decimal if exact else float
        self._delivered = Delivered()
        self._connection = ExitStack()
        self._cursor: str | None = None
        # The time from which events must be read again, because a worker could not tell which were missed.
        self._reset_at: datetime | None = None
        self._worker, self._messages = regions.call(self._open)
        self._started_at = self._cursor_time()
        self._events = self._follow()

    @property
    def region(self) -> str:
        """The region that sends the events now."""
        return self._worker.region

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Trade | Candle:
        try:
            return next(self._events)
        except (Error, KeyboardInterrupt):
            # An exception ends a generator. A new one continues from the same position, if the caller asks again.
            self._events = self._follow()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self._events.close()
        self._connection.close()

    def _open(self, attempt: Attempt) -> tuple[Worker, Iterator[dict[str, str]]]:
        self._connection.close()
        query = {**self._sources, "interval": self._interval, "events": self._wanted, "after": self._cursor}
        request = self._regions.https.request(attempt.worker.address, "/v1/data/stream", query, SILENCE_SECONDS)
        messages = read_messages(self._connection.enter_context(request))
        # The first message has only the position from which the stream starts.
        self._cursor = next(messages)["id"]
        return attempt.worker, messages

    def _follow(self) -> Generator[Trade | Candle, None, None]:
        while True:
            try:
                for event in filter(self._delivered.add, self._receive()):
                    if isinstance(event, Candle) and event.price_break:
                        warn(
                            [f"{event.venue}:{event.symbol} has a price break at {event.time}; its return is not real"]
                        )
                    yield event
            except NETWORK_ERRORS as error:
                log.info("the stream from %s has stopped: %s", self._worker.address, error)
            self._regions.demote(self._worker)
            time.sleep(PAUSE_SECONDS)
            self._worker, self._messages = self._regions.call(self._open)

    def _receive(self) -> Iterator[Trade | Candle]:
        yield from self._read_missed()
        for message in self._messages:
            match message.get("event"):
                case "trade":
                    yield parse_trade(json.loads(message["data"]), self._number)
                case "candle":
                    yield parse_candle(json.loads(message["data"]), self._number)
                case "reset":
                    self._reset_at = self._reset_at or self._cursor_time()
                    yield from self._read_missed()
            self._cursor = message.get("id", self._cursor)

    def _read_missed(self) -> Iterator[Trade | Candle]:
        """Reads the events that the worker will not send: trades that the last region lacked, and all after a reset."""
        oldest = self._cursor_time() - LATE_EVENT_WINDOW
        holes: dict[tuple[str, str], list[datetime]] = {}
        for source, before, after in self._delivered.holes():
            if after >= max(oldest, self._started_at):
                holes.setdefault(source, []).extend([max(before, oldest), after])
        for (venue, symbol), edges in holes.items():
            until = format_time("until", max(edges) + timedelta(seconds=1))
            try:
                yield from self._read_trades(min(edges), {"venues": venue, "symbols": symbol, "until": until})
            except Refused as refusal:
                log.warning("cannot look for late trades of %s:%s: %s", venue, symbol, refusal)
        if self._reset_at is None:
            return
        if "trades" in self._wanted:
            yield from self._read_trades(self._reset_at - TRADE_OVERLAP, {})
        if "candles" in self._wanted:
            length = parse_span("interval", self._interval)
            since = max(self._reset_at - LATE_EVENT_WINDOW, self._started_at) - length
            rows = self._read_rows("candles", since, {"interval": self._interval})
            yield from (parse_candle(row, self._number) for row in rows if row["closed"])
        self._reset_at = None

    def _read_trades(self, since: datetime, query: Query) -> Iterator[Trade]:
        rows = self._read_rows("trades", max(since, self._started_at), query)
        return (parse_trade(row, self._number) for row in rows if row["id"] is not None)

    def _read_rows(self, route: str, since: datetime, query: Query) -> list[dict[str, Any]]:
        def read(attempt: Attempt) -> list[dict[str, Any]]:
            address, parameters = attempt.worker.address, {**self._sources, **query, "since": format_time("", since)}
            with self._regions.https.request(address, f"/v1/data/{route}", parameters, attempt.silence_seconds) as body:
                return list(json.load(body)["rows"])

        return self._regions.call(read)

    def _cursor_time(self) -> datetime:
        """Returns the time of the last trade that the worker has passed, with which an event's id begins."""
        return EPOCH + timedelta(microseconds=int((self._cursor or "0").partition("-")[0]))


def read_messages(response: http.client.HTTPResponse) -> Iterator[dict[str, str]]:
    """Yields the fields of each complete server-sent event."""
    fields: dict[str, str] = {}
    while (line := response.readline()).endswith(b"\n"):
        name, _, value = line.decode().rstrip("\r\n").partition(":")
        if name:
            fields[name] = value.removeprefix(" ")
        elif fields and not line.startswith(b":"):
            yield fields
            fields = {}
    raise ConnectionError("the worker ended the stream")
