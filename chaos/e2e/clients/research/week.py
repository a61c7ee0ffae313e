"""Takes a host through a week in which pairs come and go, and keeps its own record of their prices and membership.

At the simulated venue, three pairs join the rule and one is delisted. The venue has no collapses, and forgets
a listing in a restart, so a file adds three more pairs: one is listed, one ends, and one collapses and ends.
"""

import time

import cryptorun

from oracle.host import Host
from oracle.scan.plan import PAIRS
from oracle.truth import DAY, HOUR, MINUTE, call, floor
from oracle.venue_lists import VenueLists
from world import Failure, check, wait_for

PERIOD = 4 * HOUR
FIRST_PAIRS = PAIRS[:5]
WAIT_SECONDS_MAX, POLL_SECONDS = 400, 2


class Week:
    def __init__(self, host: Host) -> None:
        self.host, self.end = host, floor(time.time(), PERIOD) - PERIOD
        self.recorded_since, self.joined_at = self.end - 3 * DAY + HOUR, self.end - DAY + HOUR
        self.collapse_at = self.end - 4 * DAY
        first = self.end - 9 * DAY
        # By pair: the close of each hour, by the end of that hour.
        self.imported = {
            "LISTED/USD": rising(self.end - 6 * DAY + HOUR, self.end),
            "ENDED/USD": rising(first, self.end - 5 * DAY + 3 * HOUR),
            "COLLAPSED/USD": {
                **dict.fromkeys(range(first, self.collapse_at, HOUR), 1.0),
                **{self.collapse_at + n * HOUR: price for n, price in enumerate([2.0, 0.5, 0.02])},
            },
        }

    def play(self) -> None:
        for at, pairs in [(self.recorded_since, FIRST_PAIRS), (self.joined_at, PAIRS), (self.end - HOUR // 2, PAIRS)]:
            self.start(at, pairs)
            self.await_factors(pairs, at)
            self.host.run(self.host.program, "cold", "fetch", "--lookback")
            self.host.stop()
        self.start(self.end - 2 * MINUTE, PAIRS)
        self.await_factors(PAIRS, self.end - 3 * MINUTE)
        # The strongest pair, so that the backtest holds it.
        self.delisted = max(PAIRS, key=lambda it: self.lists(it).factors(self.end - PERIOD)["return_24h"])
        call(self.host.venue_control, "/fault", {"fault": "delist", "symbols": [self.delisted]})
        check(f"{self.delisted} is delisted within the last period", self.host.now() < self.end)
        self.import_pairs()
        self.await_factors([it for it in PAIRS if it != self.delisted], self.end + MINUTE)
        self.check_universe()

    def lists(self, symbol: str) -> VenueLists:
        return VenueLists(self.host.venue_control, "kraken", symbol)

    def last_price(self, symbol: str, at: int) -> float | None:
        if closes := self.imported.get(symbol):
            return closes.get(min(at, max(closes)))
        return self.lists(symbol).price_before(at)

    def tradable(self, at: int) -> list[str]:
        """Returns the members of the universe. Before the record, they are the rule's matches that traded."""
        if at >= self.recorded_since:
            return FIRST_PAIRS if at < self.joined_at else PAIRS
        return [*PAIRS, *(symbol for symbol, closes in self.imported.items() if at in closes)]

    def start(self, at: int, pairs: list[str]) -> None:
        self.host.clock_offset_seconds = round(at - time.time())
        self.host.start("--lookback=10d", f"--symbols={','.join([*pairs, *self.imported]).replace('/', '*/')}")
        wait_for("start", self.host.is_ready, WAIT_SECONDS_MAX)
        self.market = cryptorun.connect(self.host.bundle())

    def await_factors(self, pairs: list[str], as_of: int) -> None:
        for _ in range(WAIT_SECONDS_MAX // POLL_SECONDS):
            rows = self.market.factors().to_arrow().to_pylist()
            if set(pairs) <= {it["symbol"] for it in rows if it["rsi"] and it["as_of"].timestamp() >= as_of}:
                return
            time.sleep(POLL_SECONDS)
        raise Failure(f"no factors of {pairs} within {WAIT_SECONDS_MAX} s: {rows}")

    def import_pairs(self) -> None:
        rows = [
            [symbol, end - HOUR, *[close] * 4, 9]
            for symbol, closes in self.imported.items()
            for end, close in closes.items()
        ]
        file = self.host.write_csv("symbol,time,open,high,low,close,volume", rows)
        self.host.run(self.host.program, "cold", "import", file, "--source=kraken")

    def check_universe(self) -> None:
        earlier = self.market.universe(at=(self.joined_at - HOUR) * 1000).to_pandas()
        check("the past universe lacks the pairs that joined later", set(earlier.symbol) == set(FIRST_PAIRS), earlier)
        spans = self.market.universe(history=True).to_pandas()
        check("its history has the delisting", [*spans[spans.ended_by == "delisted"].symbol] == [self.delisted], spans)


def rising(first: int, last: int) -> dict[int, float]:
    return {at: round(1.005**n, 6) for n, at in enumerate(range(first, last + 1, HOUR))}
