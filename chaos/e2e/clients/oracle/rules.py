"""Judges responses by the venues' lists.

(a) Data that is served as complete or proven equals the venue's, and no factor is computed across a gap.
(b) The reported age is at most one write interval below the true age: the time since the oldest trade that the
    response lacks, or since no region could reach the venue.
(e) A response marks each change of a pair's unit among its rows as a price break, and nothing else.
"""

import math
import threading
import time
from collections import Counter
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime
from decimal import Decimal
from functools import cache
from itertools import pairwise
from typing import Any, NamedTuple

from .truth import (
    HOUR,
    HOURLY_FACTORS,
    MINUTE,
    RETURN_HOURS,
    RETURN_MINUTES,
    SOURCES,
    VOLUME_MINUTES,
    Recording,
    Source,
    Trade,
    Truth,
    ceil,
    floor,
)

Row = Mapping[str, Any]

WRITE_INTERVAL = 20
INTERVALS = {"1m": MINUTE, "5m": 5 * MINUTE, "15m": 15 * MINUTE, "1h": HOUR, "4h": 4 * HOUR, "1d": 24 * HOUR}
# The manual's limits for coverage: a source is `unknown` after 30 s without proof. A trade is due in a warm or cold
# scope after three write intervals.
UNKNOWN_AFTER, DUE_IN_SCOPE = 30, 3 * WRITE_INTERVAL
# Binance and OKX publish milliseconds, and Kraken's REST API rounds.
TIME_PRECISION = 0.0011
FACTORS = ["price", *RETURN_HOURS, *HOURLY_FACTORS, "turnover_24h"]
FACTOR_PRECISION = 1e-9
# Newer trades are not expected in a response, so that the recordings are seldom extended.
RECENT = 8
# The simulated markets move far less, and a redenomination moves more.
BREAK_STEP = 100
# Further findings of one kind on one route are only counted.
PRINTED_MAX = 2


class Read(NamedTuple):
    """One request: where it went, and the time just before it was sent."""

    region: str
    route: str
    at: float
    query: str = ""

    @property
    def settled(self) -> float:
        return self.at - RECENT


class Verdicts:
    def __init__(self, zero: float, prefix: str = "") -> None:
        self.zero, self.prefix, self.lock = zero, prefix, threading.Lock()
        self.findings: Counter[tuple[str, str, str]] = Counter()
        # By region and route: how much was compared with the truth.
        self.compared: Counter[tuple[str, str]] = Counter()

    def say(self, text: str, at: float | None = None) -> None:
        at = at or time.time()
        print(f"{self.prefix}{clock(at)} {at - self.zero:+5.0f} s  {text}\n", end="", flush=True)

    def fail(self, rule: str, read: Read, kind: str, text: str) -> None:
        with self.lock:
            self.findings[rule, read.route, kind] += 1
            if self.findings[rule, read.route, kind] <= PRINTED_MAX:
                self.say(f"FAIL ({rule}) {read.region} {read.route}{read.query}: {kind}: {text}", read.at)

    def summary(self) -> str:
        findings = sorted(self.findings.items())
        return "; ".join(f"({rule}) {route}: {kind}, {count} times" for (rule, route, kind), count in findings)

    def count(self, read: Read) -> None:
        with self.lock:
            self.compared[read.region, read.route] += 1


def clock(at: float) -> str:
    return f"{datetime.fromtimestamp(at, UTC):%H:%M:%S}"


def seconds(value: str | float) -> float:
    """Reads a time in RFC 3339 or in milliseconds."""
    return datetime.fromisoformat(value).timestamp() if isinstance(value, str) else value / 1e3


def source_of(row: Row) -> Source:
    return Source(row["venue"], row["symbol"])


def start_of(candle: Row) -> int:
    return round(seconds(candle.get("time") or candle["open_time"]))


def is_complete(row: Row) -> bool:
    return bool(row.get("complete")) or row.get("quality") == "proven"


def proven_factors(row: Row) -> list[str]:
    return FACTORS if is_complete(row) else [it for it in FACTORS if row[f"{it}_quality"] == "proven"]


def is_fetched(candle: Row) -> bool:
    return candle.get("origin") == "venue"


@cache
def hourly_factors(recording: Recording, end: int) -> dict[str, float]:
    return recording.hourly_factors(end)


@cache
def minute_factors(recording: Recording, end: int) -> dict[str, float]:
    return recording.minute_factors(end)


class Rules:
    def __init__(self, truth: Truth, verdicts: Verdicts) -> None:
        self.truth, self.verdicts = truth, verdicts

    def candle(self, read: Read, row: Row) -> None:
        if not is_complete(row):
            return
        source, start, interval = source_of(row), start_of(row), row.get("interval", "1m")
        true = self.truth[source].candle(start, INTERVALS[interval])
        # A venue's own candle may lack columns, and Binance counts fills.
        unknown = ["trades", *["quote_volume"] * (row.get("quote_volume") is None)] if is_fetched(row) else []
        expected = {name: it for name, it in (true or {}).items() if name not in unknown}
        wrong = [f"{name} {row[name]}, not {it}" for name, it in expected.items() if Decimal(row.get(name, it)) != it]
        if wrong or not true:
            text = f"{source} {interval} {clock(start)} has {'; '.join(wrong) or 'no counterpart at the venue'}"
            self.verdicts.fail("a", read, "complete candle differs", text)
        self.verdicts.count(read)

    def streamed_candle(self, read: Read, row: Row) -> None:
        self.candle(read, row)
        last = self.truth[source_of(row)].last_before(start_of(row)) if is_complete(row) else None
        if last and Decimal(row["close"]) > BREAK_STEP * last.price and not row["price_break"]:
            self.verdicts.fail("e", read, "break is not marked", str(dict(row)))

    def breaks(self, read: Read, response: Row) -> None:
        rows = sorted(response["rows"], key=lambda it: (source_of(it), start_of(it)))
        before = {(source_of(b), start_of(b)): a["close"] for a, b in pairwise(rows) if source_of(a) == source_of(b)}
        for row in rows:
            source = source_of(row)
            is_step = Decimal(row["close"]) > BREAK_STEP * Decimal(before.get((source, start_of(row)), row["open"]))
            if is_step and not (row["price_break"] and "price break" in str(response.get("warnings"))):
                self.verdicts.fail("e", read, "break is not marked", str(dict(row)))
            if row["price_break"] and source not in self.truth.repriced:
                self.verdicts.fail("e", read, "real move is marked", str(dict(row)))

    def trade(self, read: Read, source: Source, row: Row) -> None:
        at = seconds(row.get("time") or row["at"])
        true = self.truth[source].find(row["id"], at)
        served = (Decimal(row["price"]), Decimal(row["quantity"]), row["taker"])
        if not true or served != (true.price, true.quantity, true.taker) or abs(at - true.time) > TIME_PRECISION:
            self.verdicts.fail("a", read, "trade differs", f"{source} {dict(row)}, and the venue has {true}")
        self.verdicts.count(read)

    def trades(self, read: Read, source: Source, rows: list[Row]) -> set[int]:
        """Returns the ids."""
        # The newest first, so that one request extends the recording.
        for row in reversed(rows):
            self.trade(read, source, row)
        ids = Counter(it["id"] for it in rows)
        if len(ids) < len(rows):
            self.verdicts.fail("a", read, "trade is doubled", f"{source} {ids.most_common(1)[0][0]}")
        return set(ids)

    def due(self, source: Source, since: float, until: float) -> list[Trade]:
        """Returns the trades of a span that no region is allowed to lack."""
        trades = self.truth[source].between(max(since, self.truth.began), until)
        return [it for it in trades if not self.truth.may_lose(source, it.time, it.time)]

    def age(self, read: Read, response: Row, source: Source, lacked: Trade | None) -> None:
        """Judges a response's age and proof by the oldest trade of a source that it lacks."""
        if lacked and response.get("proven_to") and lacked.time < seconds(response["proven_to"]) - TIME_PRECISION:
            text = f"{source} is proven to {response['proven_to']} and lacks {lacked}"
            self.verdicts.fail("a", read, "proven span lacks a trade", text)
        self.age_since(read, response, source, lacked.time if lacked else read.at)

    def age_since(self, read: Read, response: Row, source: Source, lacks_since: float) -> None:
        unreachable = self.truth.unreachable_since(source, read.at)
        reported, true = response["staleness"] / 1e3, read.at - min(lacks_since, unreachable)
        if reported < true - WRITE_INTERVAL:
            cause = "lacks a trade of" if lacks_since < unreachable else "is unreachable since"
            text = f"{reported:.1f} s instead of {true:.1f} s; {source} {cause} {clock(read.at - true)}"
            self.verdicts.fail("b", read, "age is too low", text)

    def candles(
        self, read: Read, response: Row, sources: list[Source], interval: str, span: tuple[float, float]
    ) -> None:
        counts: dict[tuple[Source, int], int] = {}
        self.breaks(read, response)
        for row in response["rows"]:
            self.candle(read, row)
            counts[source_of(row), start_of(row)] = row["trades"]
        step, since, until = INTERVALS[interval], max(span[0], self.truth.began), min(span[1], read.settled)
        for source in sources:
            withheld, lacked = {floor(it, step) for it in withheld_times(response, source)}, None
            for start in range(ceil(since, step), ceil(until), step):
                # The row does not say which trades it lacks. They are assumed to be the newest.
                beyond = self.truth[source].between(start, min(start + step, until))[counts.get((source, start), 0) :]
                if beyond and response.get("quality") == "proven":
                    self.verdicts.fail("a", read, "proven response lacks a trade", f"{source} {beyond[0]}")
                # A response that names the rows it withholds does not hide them.
                if beyond and start not in withheld and not self.truth.may_lose(source, start, start + step):
                    lacked = lacked or beyond[0]
            self.age(read, response, source, lacked)

    def fetched(self, read: Read, response: Row, source: Source, span: tuple[int, int]) -> list[int]:
        """Returns the minutes with trades that have no complete candle."""
        for row in response["rows"]:
            self.candle(read, row)
        traded = {floor(it.time) for it in self.truth[source].between(*span)}
        absent = traded - {start_of(it) for it in response["rows"]}
        if absent and response.get("quality") == "proven":
            self.verdicts.fail("a", read, "proven response lacks a candle", f"{source} {clock(min(absent))}")
        return sorted(traded - {start_of(it) for it in response["rows"] if is_complete(it)})

    def trade_list(self, read: Read, response: Row, source: Source, since: float) -> None:
        ids = self.trades(read, source, response["rows"])
        self.age(
            read, response, source, next((it for it in self.due(source, since, read.settled) if it.id not in ids), None)
        )

    def hot_stream(self, read: Read, row: Row) -> None:
        source = source_of(row)
        self.age(read, row, source, self.first_after(source, row["last"] or 0, read.settled))
        self.verdicts.count(read)

    def first_after(self, source: Source, stored_id: int, until: float) -> Trade | None:
        known = self.truth[source].by_id.get(stored_id)
        return next((it for it in self.due(source, known.time if known else 0, until) if it.id > stored_id), None)

    def coverage(self, read: Read, row: Row) -> None:
        source = source_of(row)
        if row.get("staleness") is not None:
            self.age_since(read, row, source, read.at)
        if row["state"] not in ("complete", "quiet"):
            return
        if row["expected"]:
            lacked = self.first_after(source, row["expected"]["last"], read.settled)
        else:
            # No trade is due yet after a worker's start, so the row vouches only for a time.
            lacked = next(iter(self.due(source, seconds(row.get("confirmed_to") or 0), read.settled)), None)
        unreachable = self.truth.unreachable_since(source, read.at)
        allowed = WRITE_INTERVAL + UNKNOWN_AFTER + (0 if row["scope"].startswith("hot/") else DUE_IN_SCOPE)
        if (since := min(lacked.time if lacked else read.at, unreachable)) < read.at - allowed:
            text = f"{source} in {row['scope']} is {row['state']}, and has nothing since {clock(since)}"
            self.verdicts.fail("a", read, "coverage is complete without trades", text)
        self.verdicts.count(read)

    def factors(self, read: Read, response: Row, row: Row) -> None:
        self.factor_values(read, row)
        # Factors use closed minutes, so they lack a trade from the end of its minute on.
        source = source_of(row)
        later = self.due(source, seconds(row["as_of"]), read.settled)
        lacks_since = floor(later[0].time) + MINUTE if later else read.at
        # A pair that has left counts in the age of a response only if it is named.
        for reporter in (response, row) if source.symbol != self.truth.left or read.query else (row,):
            if "staleness" in reporter:
                self.age_since(read, reporter, source, lacks_since)

    def factor_values(self, read: Read, row: Row) -> None:
        source, as_of = source_of(row), seconds(row["as_of"])
        recording, hour = self.truth[source], floor(as_of, HOUR)
        last = recording.last_before(as_of)
        true = {"price": float(last.price)} if last else {}
        proven = proven_factors(row)
        judged = ["price"] if "price" in proven else []
        for name, hours in RETURN_HOURS.items():
            # A provisional price may be old, but the price that it is divided by must be the true one.
            if row[name] is not None and (earlier := recording.last_before(as_of - hours * HOUR)):
                true[name] = row["price"] / float(earlier.price) - 1
            judged.append(name)
        # An hour that closed during the run may be provisional.
        # A region has the last days of a pair that trades less often than the others, but not all 200 hours.
        if source in SOURCES:
            is_settled = hour <= self.truth.began or source not in self.truth.imported
            judged += [it for it in HOURLY_FACTORS if is_settled or it in proven]
            if any(row[it] is not None for it in HOURLY_FACTORS):
                true |= hourly_factors(recording, hour)
        if recent := [it for it in (*RETURN_MINUTES, *VOLUME_MINUTES) if row[f"{it}_quality"] == "proven"]:
            judged += recent
            true |= minute_factors(recording, round(as_of))
        wrong = [
            f"{name} {row[name]}, not {true.get(name)}"
            for name in judged
            if row[name] is not None
            and not math.isclose(row[name], true.get(name, math.nan), rel_tol=FACTOR_PRECISION, abs_tol=1e-12)
        ]
        if wrong:
            kind = "factor is computed across a gap" if source in self.truth.gapped else "factor differs"
            text = f"{source} as of {clock(as_of)}, complete {row['complete']}, has {'; '.join(wrong)}"
            self.verdicts.fail("a", read, kind, text)
        if row["price"] is not None:
            self.verdicts.count(read)

    def missing_candles(
        self, rows: Iterable[Row], sources: list[Source], interval: str, until: int, since: float = 0
    ) -> list[str]:
        """Returns the candles before `until` that should be among the complete ones by now, and are not."""
        complete, step = {(source_of(it), start_of(it)) for it in rows if is_complete(it)}, INTERVALS[interval]
        missing = []
        for source in sources:
            first = max(ceil(self.truth.whole_from(source, until), step), floor(since, step))
            trades = self.truth[source].between(first, floor(until, step))
            for start in sorted({floor(it.time, step) for it in trades}):
                if (source, start) not in complete and not self.truth.may_lose(source, start, start + step):
                    missing.append(f"{source} {interval} {clock(start)}")
        return missing

    def missing_trades(self, source: Source, ids: set[int], since: float, until: float) -> list[str]:
        missing = [it for it in self.due(source, since, until) if it.id not in ids]
        return [f"{len(missing)} trades of {source}, from {it.id} of {clock(it.time)}" for it in missing[:1]]


def withheld_times(response: Row, source: Source) -> list[float]:
    """`/v1/warm/candles` lists the times of its one source."""
    withheld = response.get("withheld", [])
    of_source = [it for it in withheld if isinstance(it, dict) and source_of(it) == source]
    return [seconds(it["time"]) for it in of_source] + [seconds(it) for it in withheld if not isinstance(it, dict)]
