"""Judges the responses of one host.

(a) A proven candle or factor equals the venue's. A factor is proven if its row is, or if the row is provisional only
    because of other factors. A proven row lacks no factor whose history the host has stored.
(d) No row that is not current ranks above a current one, or is marked as current.
"""

import math
from collections import Counter
from decimal import Decimal
from typing import NamedTuple

from ..rules import (
    FACTOR_PRECISION,
    FACTORS,
    INTERVALS,
    Read,
    Row,
    Verdicts,
    is_complete,
    proven_factors,
    seconds,
    start_of,
)
from ..venue_lists import OHLCV, VenueLists
from .membership import Membership

# The manual's limit is 150 s. A row whose age is between these two may be ranked either way.
FRESH_SECONDS, FROZEN_SECONDS = 140, 180


class Response(NamedTuple):
    read: Read
    query: Row
    body: Row
    # By the host's clock.
    sent_at: float
    received_at: float


class ScanRules:
    def __init__(self, control: str, venue: str, membership: Membership, verdicts: Verdicts) -> None:
        self.control, self.venue, self.membership, self.verdicts = control, venue, membership, verdicts
        # The pairs whose whole look-back has been stored.
        self.with_history: set[str] = set()
        # The pairs with a wrong file that the cluster has had no means to detect yet.
        self.excused: set[str] = set()
        # A value that is served repeatedly counts once.
        self.compared: Counter[str] = Counter()
        self.judged: set[tuple[object, ...]] = set()

    def lists(self, symbol: str) -> VenueLists:
        return VenueLists(self.control, self.venue, symbol)

    def judge(self, response: Response) -> None:
        if "interval" in response.query:
            if response.query["symbols"] not in self.excused:
                self.candles(response)
            return
        for row in response.body["rows"]:
            if row["symbol"] not in self.excused:
                self.factors(response.read, row)
            if "since" in response.query:
                self.past_membership(response.read, row)
        if "sort" in response.query:
            self.ranking(response)

    def is_new(self, kind: str, *key: object) -> bool:
        if (kind, *key) in self.judged:
            return False
        self.judged.add((kind, *key))
        self.compared[kind] += 1
        return True

    def candles(self, response: Response) -> None:
        read, query, body = response[:3]
        true = self.lists(query["symbols"]).candles(
            INTERVALS[query["interval"]], query["since"] // 1000, query["until"] // 1000
        )
        for row in filter(is_complete, body["rows"]):
            if self.is_new("candles", row["symbol"], row["interval"], row["time"], *map(row.get, OHLCV)):
                listed = true.get(start_of(row), {})
                if any(Decimal(row[it]) != listed.get(it) for it in OHLCV):
                    self.verdicts.fail("a", read, "proven candle differs", f"{row}, and the venue has {listed}")
        if body["quality"] == "proven" and (absent := true.keys() - map(start_of, body["rows"])):
            self.verdicts.fail("a", read, "proven response lacks a candle", f"{len(absent)} from {min(absent)}")

    def factors(self, read: Read, row: Row) -> None:
        symbol = row["symbol"]
        names = [
            it for it in proven_factors(row) if row[it] is not None and self.is_new(it, symbol, row["as_of"], row[it])
        ]
        is_owed = is_complete(row) and symbol in self.with_history
        absent = [it for it in FACTORS if is_owed and row[it] is None]
        if not names and not absent:
            return
        true = self.lists(symbol).factors(round(seconds(row["as_of"])))
        subject = f"{symbol} as of {row['as_of']}, {row['quality']} ({row['reason']}), origin {row['origin']},"
        if wrong := [
            f"{it} {row[it]}, not {true.get(it)}"
            for it in names
            if not math.isclose(row[it], true.get(it, math.nan), rel_tol=FACTOR_PRECISION, abs_tol=1e-12)
        ]:
            self.verdicts.fail("a", read, "proven factor differs", f"{subject} has {'; '.join(wrong)}")
        if true.keys() & absent:
            self.verdicts.fail("a", read, "proven row ignores stored history", f"{subject} lacks {', '.join(absent)}")

    def past_membership(self, read: Read, row: Row) -> None:
        if row.get("in_universe") is not None:
            follows = self.membership.follows(row["symbol"], seconds(row["time"]))
            if follows not in (None, row["in_universe"]):
                text = f"{row['symbol']} at {row['time']} has {row['in_universe']}"
                self.verdicts.fail("d", read, "in_universe is wrong", text)

    def is_current(self, response: Response, row: Row) -> bool | None:
        """Decides by the oracle's own record and clock. Returns `None` if either answer is acceptable."""
        follows, as_of = self.membership.follows(row["symbol"], response.sent_at), seconds(row["as_of"])
        if response.sent_at - as_of > FROZEN_SECONDS:
            return False
        return None if follows and response.received_at - as_of > FRESH_SECONDS else follows

    def ranking(self, response: Response) -> None:
        rows = [(it, self.is_current(response, it)) for it in response.body["rows"]]
        order = [is_current for _, is_current in rows if is_current is not None]
        text = "; ".join(
            f"{it['symbol']} {it['status']} as of {it['as_of']}, current {it.get('current')}, expected {is_current}"
            for it, is_current in rows
        )
        if order != sorted(order, reverse=True):
            self.verdicts.fail("d", response.read, "row that is not current ranks above a current one", text)
        if any(it.get("current") and is_current is False for it, is_current in rows):
            self.verdicts.fail("d", response.read, "row is wrongly marked as current", text)
        self.compared["mixed rankings"] += len(set(order)) == 2
