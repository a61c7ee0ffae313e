"""A stream of trades and candles that continues in another region."""

import json
from collections.abc import Iterator
from datetime import datetime, timedelta
from decimal import Decimal
from typing import Any

from ._arguments import EPOCH, Span, format_time, parse_span
from ._errors import Refused, warn
from ._events import Candle, Delivered, Number, Trade, parse_candle, parse_trade
from ._follower import Follower, Message
from ._https import Query
from ._regions import Attempt, Regions, log

# After a reset, trades are read again from this long before the last event.
TRADE_OVERLAP = timedelta(minutes=1)
# Late trades and changed candles are looked for this long before the last event.
LATE_EVENT_WINDOW = timedelta(hours=1)


class Stream(Follower[Trade | Candle]):
    """Yields `Trade` and `Candle` events. The position is kept only in memory, so a new stream needs `since`."""

    def __init__(self, regions: Regions, sources: Query, options: Query, exact: bool, timeout: Span | None) -> None:
        super().__init__(regions, {**sources, **options}, timeout)
        self._sources, self._interval, self._wanted = sources, str(options["interval"]), str(options["events"])
        self._number: type[Number] = Decimal if exact else float
        self._delivered = Delivered()
        # The time from which events must be read again, because a worker could not tell which were missed.
        self._reset_at: datetime | None = None
        self._started_at = self._cursor_time()

    def _receive(self, messages: Iterator[Message]) -> Iterator[Trade | Candle]:
        for event in filter(self._delivered.add, self._parse(messages)):
            if isinstance(event, Candle) and event.price_break:
                warn([f"{event.venue}:{event.symbol} has a price break at {event.time}; its return is not real"])
            yield event

    def _parse(self, messages: Iterator[Message]) -> Iterator[Trade | Candle]:
        yield from self._read_missed()
        for message in messages:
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
