"""Compares the universe that one host records with the one that another host reconstructs later.

On a day of the simulated market, one pair is listed and two are delisted. Both hosts have the same venue, whose history
follows from its seed. Only Binance's global market is used, because it keeps the candles of delisted pairs.
"""

import time
import warnings
from datetime import UTC, datetime
from pathlib import Path

import cryptorun

from oracle.host import Host, one_host
from oracle.truth import DAY, HOUR
from world import check, wait_for

DELISTED_AT = round(datetime(2025, 10, 28, tzinfo=UTC).timestamp())
# The moments at which the first host runs. A suspended pair counts as delisted after a day.
STAGES = [DELISTED_AT + hours * HOUR for hours in (-20, -2, 3, 30)]
# The first host is off between the stages, so it could fill a free place later than the replay does. These pairs'
# turnovers are far enough apart for both to choose the same pair.
ASSETS = ["BTC", "TRX", "ALGO", "FIL", "COMP", "LENEX", "DOVEX", "VUZEX", "BAVIS", "SONON", "LOZIS"]
PATTERNS = [f"{it}*/USDT" for it in ASSETS]
VENUE, RULE = "binance.com", [f"--symbols={','.join(PATTERNS)}", "--top=7"]
WAIT_SECONDS_MAX = 400


def start(host: Host, at: int, lookback: str) -> cryptorun.Market:
    host.clock_offset_seconds = round(at - time.time())
    host.start(f"--venue={VENUE}", f"--lookback={lookback}", *RULE)
    wait_for("start", host.is_ready, WAIT_SECONDS_MAX)
    return cryptorun.connect(host.bundle())


def members(market: cryptorun.Market, at: float | None = None) -> set[str]:
    return set(market.universe(at=None if at is None else round(at * 1000)).to_pandas().symbol)


def record(host: Host) -> dict[float, set[str]]:
    recorded = {}
    for at in STAGES:
        market = start(host, at, "1d")
        # The holder evaluates the rule every 30 seconds.
        time.sleep(35)
        recorded[host.now()] = members(market)
        host.stop()
    return recorded


def run(program: Path) -> None:
    warnings.simplefilter("ignore", cryptorun.DataWarning)
    with one_host(program) as host:
        recorded = record(host)
    first, second, _, last = recorded.values()
    listed, delisted = second - first, second - last
    check("the recorded universe has a listing and delistings", listed and delisted, (listed, delisted))
    with one_host(program) as host:
        market = start(host, DELISTED_AT + 3 * DAY, "1d")
        wait_for("universe", lambda: members(market), WAIT_SECONDS_MAX)
        # A member keeps its place against somewhat larger pairs, so both hosts must first apply the rule at one time.
        market.fetch(PATTERNS, since=(STAGES[0] - DAY) * 1000)
        for at, expected in recorded.items():
            found = members(market, at)
            check(f"the {len(found)} reconstructed members are the recorded ones", found == expected, found ^ expected)
        past = market.factors(since="3d", every="4h")
        rows = past.to_pandas()
        check("past factors have the membership, marked as reconstructed", rows.in_universe.notna().all(), rows)
        check("the warning counts the delisted pairs", "were delisted" in " ".join(past.warnings), past.warnings)
        pairs = market.pairs().to_pandas().set_index("symbol")
        days = set(pairs.first_candle[sorted(listed)])
        check(
            "the list of pairs has the day of the listing",
            days == {datetime.fromtimestamp(DELISTED_AT - DAY, UTC)},
            days,
        )
        check("and the delisted pairs", not pairs.trading[sorted(delisted)].any(), pairs)
