"""Reads one host's scan, past factors and candles without a pause, and passes every response to the rules."""

import http.client
import json
import re
import time
from collections.abc import Callable
from itertools import count, cycle, product
from urllib.parse import urlencode

from world import Failure

from ..host import Host
from ..rules import FACTORS, Read, Row, seconds
from ..truth import DAY, HOUR, MINUTE, WINDOW_HOURS, floor
from .rules import FRESH_SECONDS, Response, ScanRules

# A starting worker is read more often, because it loads its state within a second or two.
STARTING_PAUSE_SECONDS, PAUSE_SECONDS = 0.05, 0.5
STARTING_SCANS, SCANS_PER_HISTORY_READ = 30, 8
WAIT_SECONDS_MAX = 300


def lacking_factors(row: Row) -> list[str]:
    """A factor that depends on a wrong import stays withheld until that import is reverted."""
    withheld = re.search(r"contradicted by the venue: ([^;]*)", row["reason"])
    return [it for it in FACTORS if row.get(it) is None and not (withheld and it in withheld[1].split(", "))]


class Scanner:
    def __init__(self, host: Host, rules: ScanRules) -> None:
        self.host, self.rules = host, rules
        self.connection: http.client.HTTPSConnection | None = None
        # In both directions, so that no row is last by chance.
        self.orders = cycle(product(["return_24h", "price", "rsi", "return_1h"], ["desc", "asc"]))
        self.turns = count()
        self.scans_since_start = 0
        self.latest: dict[str, Row] = {}
        self.unjudged: list[Response] = []

    def expect_start(self) -> None:
        self.scans_since_start, self.latest = 0, {}

    def read_until(self, what: str, is_done: Callable[[], bool]) -> None:
        """Judges the responses only at the end, so that the venue's lists do not delay the reads."""
        deadline = time.monotonic() + WAIT_SECONDS_MAX
        while not (has_ended := is_done()) and time.monotonic() < deadline:
            self.scan()
            time.sleep(STARTING_PAUSE_SECONDS if self.scans_since_start < STARTING_SCANS else PAUSE_SECONDS)
        while self.unjudged:
            self.rules.judge(self.unjudged.pop(0))
        if not has_ended:
            rows = [(it["symbol"], it["status"], it["as_of"], it["reason"]) for it in self.latest.values()]
            raise Failure(f"no {what} within {WAIT_SECONDS_MAX} s; the scan has {rows}")

    def read_for(self, duration_seconds: float) -> None:
        end = time.monotonic() + duration_seconds
        self.read_until("end of the reads", lambda: time.monotonic() > end)

    def has_every_factor(self) -> bool:
        rows = [self.latest.get(it) for it in self.rules.membership.pairs]
        return self.scans_since_start >= STARTING_SCANS and all(
            it and not lacking_factors(it) and self.host.now() - seconds(it["as_of"]) < FRESH_SECONDS for it in rows
        )

    def scan(self) -> None:
        sort, order = next(self.orders)
        if not (body := self.get("factors", sort=sort, order=order)):
            return
        self.latest = {it["symbol"]: it for it in body["rows"]}
        if self.latest and self.scans_since_start % SCANS_PER_HISTORY_READ == 0:
            self.history(sorted(self.latest)[next(self.turns) % len(self.latest)])
        self.scans_since_start += 1

    def history(self, symbol: str) -> None:
        hour, minute = floor(self.host.now(), HOUR), floor(self.host.now())
        self.get("factors", symbols=symbol, since=(hour - DAY) * 1000, every="4h")
        self.candles(symbol, "1h", hour - WINDOW_HOURS * HOUR, hour)
        self.candles(symbol, "1m", minute - 30 * MINUTE, minute)

    def candles(self, symbol: str, interval: str, since: int, until: int) -> None:
        self.get("candles", symbols=symbol, interval=interval, since=since * 1000, until=until * 1000)

    def get(self, route: str, **query: object) -> Row | None:
        """Returns `None` while the worker is down or not ready."""
        read, sent_at = (
            Read("home", f"/v1/data/{route}", time.time(), f"?{urlencode(query, safe='/')}"),
            self.host.now(),
        )
        try:
            self.connection = self.connection or self.host.connection()
            self.connection.request("GET", read.route + read.query)
            response = self.connection.getresponse()
            content = response.read()
        except (OSError, http.client.HTTPException):
            if self.connection:
                self.connection.close()
            return None
        if response.status != 200:
            return None
        self.unjudged.append(Response(read, query, json.loads(content), sent_at, self.host.now()))
        return self.unjudged[-1].body
