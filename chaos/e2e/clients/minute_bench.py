"""Times the end of a minute: its scan in Python in the holder's region and in another, and the proof of a candle."""

import os
import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import islice
from pathlib import Path

import cryptorun

from oracle.truth import VENUES, call
from read_bench import import_history, recorded_sources
from world import REGIONS, Demo, check, demo, figure, wait_for

MINUTES = int(os.environ.get("MINUTES", "20"))
DELAY_MS = {"min_ms": 50, "max_ms": 250}
# Each simulated venue halts some of its pairs.
TRADING_SHARE = 0.8
# The workers measure the venues' delay, and store the imported history.
SETTLE_S = 45


def scan_delays(region: str, sources: int) -> list[float]:
    with cryptorun.connect(region=region) as market, market.scans(timeout="90s") as scans:
        found = [(time.time() - it.attrs["time"].timestamp(), len(it)) for it in islice(scans, MINUTES)]
        check(
            f"each scan in {region} has most pairs",
            scans.region == region and found[-1][1] > sources * TRADING_SHARE,
            found,
        )
    return [delay for delay, _ in found]


def proof_delays(since: float) -> list[float]:
    """Returns the time from the end of each busy candle to its first proven event."""
    delays: dict[tuple[str, float], float] = {}
    with cryptorun.connect(region=REGIONS[0]) as market, market.stream("BTC/USD", events="candles") as events:
        for it in events:
            end = it.time.timestamp() + 60
            if end > since + MINUTES * 60 - 60:
                break
            if isinstance(it, cryptorun.Candle) and it.complete and end > since:
                delays.setdefault((it.venue, end), time.time() - end)
    return list(delays.values())


def revised_share(since: float) -> float:
    """Returns the percentage of candles whose trades changed after their first event."""
    counts: dict[tuple[str, str, float], set[int | None]] = {}
    with cryptorun.connect(region=REGIONS[2]) as market, market.stream(events="candles") as events:
        for it in events:
            if it.time.timestamp() + 120 > since + MINUTES * 60:
                break
            if isinstance(it, cryptorun.Candle) and it.time.timestamp() + 60 > since:
                counts.setdefault((it.venue, it.symbol, it.time.timestamp()), set()).add(it.trades)
    print(f"      {len(counts)} candles", flush=True)
    return 100 * sum(len(it) > 1 for it in counts.values()) / len(counts)


def delay_venues(world: Demo) -> None:
    control = next(it for it in world.processes() if it["role"] == "venue")["addresses"]["control"]
    for venue in VENUES:
        call(control, "/fault", {"fault": "delay", "venue": venue, "ms": 3_600_000, "channel": None, **DELAY_MS})


def run(program: Path, sources: int) -> None:
    with demo(program, "--no-history", f"--pairs={sources // 4}") as world, ThreadPoolExecutor(4) as pool:
        os.environ.update(world.identity("ana"))
        delay_venues(world)
        wait_for("most pairs", lambda: len(recorded_sources(world)) >= sources * 0.9, 600)
        live = recorded_sources(world)
        import_history(world, [list(it) for it in sorted(live)])
        time.sleep(SETTLE_S)
        home, away = (pool.submit(scan_delays, it, len(live)) for it in REGIONS[:2])
        proofs, revised = pool.submit(proof_delays, time.time()), pool.submit(revised_share, time.time())
        scale = 1 if sources < 3_000 else 2
        for name, delays, trip in [("", home.result(), 0), (" in another region", away.result(), 0.07)]:
            print(f"      {[round(it, 2) for it in delays]}")
            figure(f"a minute's scan{name}, p50 in s", statistics.median(delays), aim=round(0.5 * scale + trip, 2))
            figure(f"a minute's scan{name}, the longest in s", max(delays), aim=scale + trip)
        print(f"      {[round(it, 2) for it in proofs.result()]}")
        figure("a busy pair's proven candle, p50 in s", statistics.median(proofs.result()), aim=1.5)
        figure("candles that a late trade revised, in %", revised.result(), aim=0.1)
