"""Reads one region's public routes as a scanner would, and passes every response to the rules."""

import http.client
import json
import math
import threading
import time
import urllib.parse
from collections import defaultdict, deque
from collections.abc import Iterator
from contextlib import closing, suppress
from datetime import UTC, datetime
from itertools import count, cycle, islice, pairwise
from typing import Any

from data_api import Worker
from world import Demo

from .rules import INTERVALS, Read, Row, Rules, is_complete, seconds, source_of, start_of
from .truth import HOUR, HOURLY_FACTORS, MINUTE, RETURN_HOURS, SOURCES, SYMBOLS, VENUES, Source, ceil, floor

ROUTES = [
    *(f"/v1/data/{it}" for it in ("candles", "factors", "trades", "stream", "coverage", "breaks")),
    *("/v1/warm/candles", "/v1/hot/trades", "/v1/hot/streams", "/v1/hot/stream"),
]
ROUND_SECONDS, TIMEOUT_SECONDS, RESUME_EVERY = 6, 10, 25
# Longer than the interval of the stream's keep-alive comments.
STREAM_TIMEOUT_SECONDS = 20
IDLE_SECONDS_MAX = 60
STREAMED = [Source(venue, symbol) for venue in VENUES for symbol in SYMBOLS[:2]]


class Unavailable(Exception):
    """A region did not serve a request, which a fault allows until it has healed."""


def rfc3339(at: float) -> str:
    return f"{datetime.fromtimestamp(at, UTC):%Y-%m-%dT%H:%M:%SZ}"


def only(source: Source) -> dict[str, str]:
    return {"venues": source.venue, "symbols": source.symbol}


class Client:
    def __init__(self, world: Demo, region: str, timeout: float) -> None:
        self.region, self.connection = region, Worker(world, region).connection
        self.connection.timeout, self.used = timeout, time.time()

    def open(self, route: str, query: dict[str, Any], headers: dict[str, str]) -> tuple[Read, http.client.HTTPResponse]:
        read = Read(self.region, route, time.time(), f"?{urllib.parse.urlencode(query, safe='/:,')}" if query else "")
        self.connection.request("GET", route + read.query, headers=headers)
        response = self.connection.getresponse()
        if response.status != 200:
            raise Unavailable(f"{route}{read.query}: {response.status} {response.read().decode()}")
        return read, response

    def get(self, route: str, **query: Any) -> tuple[Read, Any]:
        # The worker closes idle connections.
        if time.time() - self.used > IDLE_SECONDS_MAX:
            self.connection.close()
        self.used = time.time()
        try:
            read, response = self.open(route, query, {})
            return read, json.load(response)
        except (OSError, http.client.HTTPException) as error:
            self.connection.close()
            raise Unavailable(f"{route}: {error!r}") from error


class Poller:
    def __init__(self, world: Demo, region: str, rules: Rules) -> None:
        self.client, self.rules, self.truth = Client(world, region, TIMEOUT_SECONDS), rules, rules.truth

    def run(self, focus: list[Source], stop: threading.Event) -> None:
        """Reads all sources together, and some singly: a response's age is that of its oldest source."""
        focused, others, intervals = cycle(focus or STREAMED), cycle(SOURCES[::5]), cycle(["5m", "1h", "15m", "1d"])
        for turn in count():
            begun, interval, source = time.monotonic(), next(intervals), next(focused)
            for work in (
                self.of_all if turn % 2 else self.coverage,
                lambda it=source, of=interval: self.of_one(it, of),
                lambda it=turn, of=interval: self.of_one(next(others if it % 2 else focused), of),
            ):
                with suppress(Unavailable):
                    work()
            if stop.wait(ROUND_SECONDS - (time.monotonic() - begun)):
                return

    def of_all(self) -> None:
        self.candles(None, "1m", self.truth.began)
        self.factors(None)
        read, rows = self.client.get("/v1/hot/streams")
        for row in rows:
            self.rules.hot_stream(read, row)
        self.fetched()
        self.breaks()
        read, response = self.client.get("/v1/data/factors", as_of=rfc3339(floor(time.time()) - MINUTE))
        for row in response["rows"]:
            self.rules.factor_values(read, row)
        self.replay(STREAMED[0])

    def breaks(self) -> set[Source]:
        read, rows = self.client.get("/v1/data/breaks", since="1h")
        if wrong := {source_of(it) for it in rows} - self.truth.repriced:
            self.rules.verdicts.fail("e", read, "real move is listed", str(wrong))
        self.rules.verdicts.count(read)
        return {source_of(it) for it in rows}

    def replay(self, source: Source) -> None:
        """Reads the first trade that `/v1/hot/stream` replays."""
        after = self.truth[source].last_before(time.time() - 30)
        query = {**source._asdict(), "after": after.id if after else 0}
        with suppress(OSError, http.client.HTTPException), closing(self.client.connection):
            read, response = self.client.open("/v1/hot/stream", query, {})
            lines = (it.decode().strip() for it in islice(iter(response.readline, b""), 8))
            for event, data in pairwise(it for it in lines if it.startswith(("event", "data"))):
                if event == "event: trade":
                    return self.rules.trade(read, source, json.loads(data.partition(":")[2]))

    def fetched(self) -> list[str]:
        """Returns the fetched candles that are not complete yet."""
        missing = []
        for source, (since, until) in list(self.truth.fetched.items()):
            query = {"interval": "1m", "since": rfc3339(since), "until": rfc3339(until), **only(source)}
            read, response = self.client.get("/v1/data/candles", **query)
            missing += [f"{source} {rfc3339(it)}" for it in self.rules.fetched(read, response, source, (since, until))]
        return missing

    def of_one(self, source: Source, interval: str) -> None:
        self.candles(source, "1m", self.truth.began)
        if (first := ceil(self.truth.began)) < (closed := floor(time.time())):
            self.candles(source, "1m", first, closed)
        self.candles(source, interval, self.truth.began - 3 * INTERVALS[interval])
        self.beside_a_busy_pair(source)
        self.factors(source)
        self.warm_candles(source)
        self.trades(source, time.time() - 1.5 * MINUTE)
        read, response = self.client.get("/v1/hot/trades", venue=source.venue, symbol=source.symbol, limit=200)
        since = seconds(response["rows"][0]["at"]) + 0.01 if response["rows"] else 0
        self.rules.trade_list(read, response, source, since)

    def candles(self, source: Source | None, interval: str, since: float, until: float = math.inf) -> list[Row]:
        since, query = floor(since, INTERVALS[interval]), only(source) if source else {}
        if until < math.inf:
            query["until"] = rfc3339(until)
        read, response = self.client.get("/v1/data/candles", interval=interval, since=rfc3339(since), **query)
        self.rules.candles(read, response, [source] if source else self.truth.followed(), interval, (since, until))
        return list(response["rows"])

    def beside_a_busy_pair(self, source: Source) -> None:
        both, since = [source, source._replace(symbol=SYMBOLS[0])], floor(self.truth.began)
        query = {"venues": source.venue, "symbols": ",".join(it.symbol for it in both), "since": rfc3339(since)}
        self.rules.candles(*self.client.get("/v1/data/candles", **query), both, "1m", (since, math.inf))

    def warm_candles(self, source: Source) -> list[Row]:
        read, response = self.client.get("/v1/warm/candles", venue=source.venue, symbol=source.symbol, limit=100)
        self.rules.candles(read, response, [source], "1m", (0, math.inf))
        return list(response["rows"])

    def factors(self, source: Source | None) -> list[Row]:
        read, response = self.client.get("/v1/data/factors", **(only(source) if source else {}))
        for row in response["rows"]:
            self.rules.factors(read, response, row)
        return list(response["rows"])

    def trades(self, source: Source, since: float) -> set[int]:
        read, response = self.client.get("/v1/data/trades", since=rfc3339(since), **only(source))
        self.rules.trade_list(read, response, source, since)
        return {it["id"] for it in response["rows"]}

    def coverage(self) -> list[Row]:
        read, rows = self.client.get("/v1/data/coverage")
        for row in rows:
            self.rules.coverage(read, row)
        return list(rows)

    def unhealed(self, until: float) -> Iterator[str]:
        """Yields everything before `until` that this region does not serve as complete yet."""
        truth, minute = self.truth, floor(until)
        for row in self.coverage():
            is_excused = row["state"] == "lost" and truth.may_lose(source_of(row), 0, time.time())
            if row["state"] not in ("complete", "quiet") and not is_excused:
                yield f"/v1/data/coverage has {row}"
        live = [it for it in truth.followed() if it not in truth.imported]
        for interval in ("1m", "5m"):
            missing = self.rules.missing_candles(self.candles(None, interval, truth.began), live, interval, minute)
            yield from (f"/v1/data/candles lacks the complete {it}" for it in missing)
        factors = {source_of(it): it for it in self.factors(None)}
        yield from (f"/v1/data/breaks lacks that of {it}" for it in truth.repriced - self.breaks())
        for source in truth.followed():
            has_candle = truth[source].between(truth.whole_from(source, minute), minute)
            if has_candle and not truth.may_lose(source, 0, until):
                found = factors.get(source)
                needed = ["price", *RETURN_HOURS, *HOURLY_FACTORS] if source in truth.imported else ["price"]
                if not found or seconds(found["as_of"]) < minute or any(found[it] is None for it in needed):
                    yield f"/v1/data/factors has {found} for {source}"
                elif source in truth.imported and not is_complete(found):
                    yield f"/v1/data/factors has {found} despite a whole history"
        for source, since in truth.imported.items():
            missing = self.rules.missing_candles(self.candles(source, "1h", since - HOUR), [source], "1h", minute)
            yield from (f"/v1/data/candles lacks the complete {it}" for it in missing)
        yield from (f"/v1/data/candles lacks the fetched {it}" for it in self.fetched())
        for source in live:
            missing = self.rules.missing_candles(self.warm_candles(source), [source], "1m", minute)
            yield from (f"/v1/warm/candles lacks the complete {it}" for it in missing)
            missing = self.rules.missing_trades(source, self.trades(source, truth.began), 0, until)
            yield from (f"/v1/data/trades lacks {it}" for it in missing)


class Follower:
    """Follows `/v1/data/stream`, and now and then drops the connection to resume it."""

    def __init__(self, world: Demo, region: str, rules: Rules, interval: str) -> None:
        self.client, self.rules, self.interval = Client(world, region, STREAM_TIMEOUT_SECONDS), rules, interval
        self.last_id: str | None = None
        self.resumes = 0
        # The stream owes every event from here on. A `reset`, or a connection without an id, moves it.
        self.owes_from = time.time()
        self.ids: dict[Source, set[int]] = defaultdict(set)
        self.unjudged: deque[tuple[Read, Row]] = deque()
        self.candles: dict[tuple[Source, int], Row] = {}
        self.scanned_to: float | None = None

    def run(self, stop: threading.Event) -> None:
        while not stop.wait(1):
            with suppress(OSError, http.client.HTTPException, Unavailable), closing(self.client.connection):
                self.follow(stop)

    def follow(self, stop: threading.Event) -> None:
        query = {"symbols": ",".join(SYMBOLS[:2]), "interval": self.interval, "events": "trades,candles,scans"}
        read, response = self.client.open(
            "/v1/data/stream", query, {"Last-Event-ID": self.last_id} if self.last_id else {}
        )
        if self.last_id:
            self.resumes += 1
        else:
            self.owes_from = time.time()
        fields: dict[str, str] = {}
        with response:
            while (line := response.readline().decode()).endswith("\n") and not stop.is_set():
                if line.strip():
                    name, _, value = line.partition(":")
                    fields[name] = value.strip()
                    continue
                if "data" in fields:
                    self.take(read._replace(at=time.time()), fields.get("event"), json.loads(fields["data"]))
                self.last_id = fields.get("id", self.last_id)
                if "id" in fields and time.time() > read.at + RESUME_EVERY:
                    return
                fields = {}

    def take(self, read: Read, event: str | None, row: Row) -> None:
        if event == "trade":
            self.unjudged.append((read, row))
            while self.unjudged[0][0].at < read.settled:
                earlier, trade = self.unjudged.popleft()
                self.rules.trade(earlier, source_of(trade), trade)
            self.ids[source_of(row)].add(row["id"])
        elif event == "candle":
            self.rules.streamed_candle(read, row)
            self.candles[source_of(row), start_of(row)] = row
        elif event == "scan":
            self.take_scan(read, row)
        elif event == "reset":
            self.rules.verdicts.say(f"{read.region} resets its stream")
            self.owes_from = time.time()

    def take_scan(self, read: Read, scan: Row) -> None:
        end = seconds(scan["finished_to"])
        if self.scanned_to not in (None, end - MINUTE):
            self.rules.verdicts.fail("a", read, "scan is out of turn", f"{end} follows {self.scanned_to}")
        self.scanned_to = end
        for row in scan["rows"]:
            self.rules.factor_values(read, row)

    def unhealed(self, until: float) -> Iterator[str]:
        """Yields the events before `until` that the stream has not sent."""
        if (self.scanned_to or 0) < floor(until):
            yield f"/v1/data/stream has sent the scans only to {self.scanned_to}"
        for source in STREAMED:
            missing = self.rules.missing_trades(source, self.ids[source], self.owes_from + 1, until)
            yield from (f"/v1/data/stream has not sent {it}" for it in missing)
        sent = list(self.candles.values())
        missing = self.rules.missing_candles(sent, STREAMED, self.interval, floor(until), self.owes_from)
        yield from (f"/v1/data/stream has not sent the complete {it}" for it in missing)
