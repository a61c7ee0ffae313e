"""Compares the stored funding rates, and the scan's use of them, with the simulated venues' own lists.

Meanwhile OKX changes its interval to seconds, the scope fails over, and its holder is restarted. Afterwards the funding
venues, and one spot venue, refuse a region.
"""

import json
import math
import os
import statistics
import time
import warnings
from contextlib import suppress
from datetime import datetime
from itertools import islice, pairwise
from pathlib import Path
from typing import Any, NamedTuple

import cryptorun

from oracle.truth import DAY, HOUR, call
from oracle.venue_lists import VenueLists
from world import REGIONS, Demo, Failure, check, demo, wait_for

VENUES = ["kraken-futures", "hyperliquid", "okx-swap"]
EAST, WEST, _ = REGIONS
COLD, PAIRS = "cold/global", 5
INTERVAL_SECONDS, BLOCK_MS = 7, 600_000
FUNDING_COLUMNS = ["funding_rate", "funding_z", "funding_venues", "open_interest_change_24h"]


class Rate(NamedTuple):
    ms: int
    seconds: int
    rate: float


class World:
    def __init__(self, world: Demo) -> None:
        self.demo = world
        venue = next(it for it in world.processes() if it["role"] == "venue")["addresses"]
        self.rest, self.control = venue["rest"], venue["control"]
        os.environ.update(world.identity("ana"))

    def market(self, region: str = EAST) -> cryptorun.Market:
        return cryptorun.connect(region=region)

    def stored(self, region: str = EAST) -> dict[tuple[str, str, str], list[dict[str, Any]]]:
        """Returns the rows by venue, spot pair and contract."""
        found: dict[tuple[str, str, str], list[dict[str, Any]]] = {}
        for row in self.market(region).funding(since="100d").to_arrow().to_pylist():
            found.setdefault((row["venue"], row["symbol"], row["contract"]), []).append(row)
        return found

    def listed(self, venue: str, contract: str) -> list[Rate]:
        """Returns all that a venue lists, oldest first."""
        if venue == "kraken-futures":
            rows = call(self.rest, f"/derivatives/api/v3/historical-funding-rates?symbol={contract}")["rates"]
            return [Rate(to_ms(it["timestamp"]), HOUR, it["relativeFundingRate"]) for it in rows]
        rates: list[Rate] = []
        if venue == "hyperliquid":
            request = {"type": "fundingHistory", "coin": contract}
            while rows := call(self.rest, "/info", {**request, "startTime": rates[-1].ms + 1 if rates else 0}):
                rates += [Rate(it["time"], HOUR, float(it["fundingRate"])) for it in rows]
            return rates
        path, settled = f"/api/v5/public/funding-rate-history?instId={contract}", dict[int, float]()
        while rows := call(self.rest, f"{path}&after={min(settled, default=2**47)}")["data"]:
            settled |= {int(it["fundingTime"]): float(it["realizedRate"]) for it in rows}
        return [Rate(ms, (ms - before) // 1000, settled[ms]) for before, ms in pairwise(sorted(settled))]

    def await_rates(self, what: str) -> None:
        """Waits until each region has an OKX rate from after now."""
        now = time.time()

        def has_all(region: str) -> bool:
            rows = self.market(region).funding(venues="okx-swap", since=round(now * 1000)).to_pandas()
            time.sleep(1)
            return bool(rows.symbol.nunique() == PAIRS - 1)

        wait_for(f"rates {what}", lambda: all(map(has_all, REGIONS)), 240)

    def feeds(self, region: str) -> dict[str, dict[str, Any]]:
        feeds = json.loads(self.demo.run("hot", "feeds", "-o", "json", codes=(0, 1)))
        return {it["venue"]: it for it in feeds if it["region"] == region}


def to_ms(time: datetime | str) -> int:
    return round((datetime.fromisoformat(time) if isinstance(time, str) else time).timestamp() * 1000)


def run(program: Path) -> None:
    warnings.simplefilter("ignore", cryptorun.DataWarning)
    with demo(program, "--fast", "--whole-market", f"--pairs={PAIRS}") as started:
        world = World(started)
        started.configure(record_funding)
        wait_for("history", lambda: has_history(world), 240)
        check_past_factors(world)
        disturb(world)
        for region in REGIONS:
            check_rates(world, region)
        check_blocked_funding(world)
        check_refused_region(world)


def record_funding(config: dict[str, Any]) -> None:
    config["market"]["scopes"][COLD].update(funding=True, lookback=3 * DAY * 1000)


def has_history(world: World) -> bool:
    time.sleep(2)
    oldest = [to_ms(rows[0]["time"]) / 1000 for rows in world.stored().values()]
    return sum(it < time.time() - 33 * DAY for it in oldest) == 3 * PAIRS - 1


def disturb(world: World) -> None:
    call(world.control, "/fault", {"fault": "funding_interval", "seconds": INTERVAL_SECONDS})
    world.await_rates("of the new interval")
    world.demo.run("lab", "kill", "--keep-down", f"worker-{EAST}")
    holder = wait_for("failover", lambda: (it := world.demo.scope(COLD)["holder"]) != EAST and it, 90)
    world.demo.run("lab", "start", f"worker-{EAST}")
    world.await_rates("after the failover")
    world.demo.run("lab", "kill", f"worker-{holder}")
    world.await_rates("after the restart")


def check_rates(world: World, region: str) -> None:
    stored, wrong = world.stored(region), []
    for (venue, _, contract), rows in stored.items():
        found = [Rate(to_ms(it["time"]), it["interval_seconds"], it["rate"]) for it in rows]
        expected = [it for it in world.listed(venue, contract) if found[0].ms <= it.ms <= found[-1].ms]
        if found != expected:
            wrong.append((contract, len(found), len(expected), sorted({*found} ^ {*expected})[:4]))
    count = sum(map(len, stored.values()))
    check(f"the {count} rates in {region} are the venues' own, without a gap or a duplicate", not wrong, wrong)
    intervals = {it["interval_seconds"] for rows in stored.values() for it in rows}
    check("they have several intervals", {INTERVAL_SECONDS, HOUR, 8 * HOUR} <= intervals, intervals)
    early = [it for rows in stored.values() for it in rows if it["known_at"] < it["time"]]
    check("none is known before it was fixed", not early, early[:3])
    at_okx = {symbol for venue, symbol, _ in stored if venue == "okx-swap"}
    check("OKX's namesake of a pair is not matched", len(at_okx) == PAIRS - 1, at_okx)


def check_past_factors(world: World) -> None:
    """Takes the rates from the venues, and from the cluster only when each became known."""
    tracks: dict[str, list[list[tuple[int, Rate]]]] = {}
    for (venue, symbol, contract), rows in world.stored().items():
        known = {to_ms(it["time"]): to_ms(it["known_at"]) for it in rows}
        tracks.setdefault(symbol, []).append(
            [(known[it.ms], it) for it in world.listed(venue, contract) if it.ms in known]
        )
    past = world.market().factors(venues="kraken", since="2d", every="15m").to_arrow().to_pylist()
    wrong = []
    for row in past:
        expected = funding_factors(tracks[row["symbol"]], to_ms(row["as_of"]))
        found = [row[it] for it in FUNDING_COLUMNS[:3]]
        if not all(
            it is not None and math.isclose(it, true, abs_tol=1e-9) for it, true in zip(found, expected, strict=True)
        ):
            wrong.append((row["symbol"], row["as_of"], found, expected))
    check(f"{len(past)} past rows use only the rates that were known", len(past) > 100 and not wrong, wrong[:3])
    latest = world.market().factors(venues="kraken").to_pandas()
    check("the latest rows have every funding column", latest[FUNDING_COLUMNS].notna().all(axis=None), latest)


def funding_factors(tracks: list[list[tuple[int, Rate]]], ms: int) -> list[float]:
    rates, scores = [], []
    for track in tracks:
        known = [it for known_ms, it in track if known_ms <= ms]
        if ms <= known[-1].ms + (known[-1].seconds + HOUR) * 1000:
            *before, last = (it.rate * HOUR / it.seconds for it in known if it.ms >= known[-1].ms - 30 * DAY * 1000)
            rates.append(last)
            scores.append((last - statistics.fmean(before)) / statistics.stdev(before))
    return [statistics.median(rates), statistics.median(scores), len(rates)]


def check_blocked_funding(world: World) -> None:
    with suppress(Failure):
        wait_for("health", lambda: world.demo.attempt("status", "--check").returncode == 0, 120)
    world.demo.run("status", "--check")
    incidents = world.demo.run("audit", "list", "--search", "incident", "-o", "csv")
    holder = world.demo.scope(COLD)["holder"]
    for venue, status in zip(VENUES, [503, 451, 403], strict=True):
        call(world.control, "/fault", {"fault": "block_funding", "venue": venue, "status": status, "ms": BLOCK_MS})
    wait_for("report of the venues", lambda: all(world.feeds(holder)[it]["state"] == "down" for it in VENUES), 120)
    why = world.feeds(holder)["hyperliquid"]["why"]
    check("`hot feeds` says that a funding venue refuses the region", "region" in why, why)
    with world.market().scans(venues="kraken") as scans:
        frames = list(islice(scans, 2))
    is_whole = all(len(it) == PAIRS and it.current.all() and it.return_1h.notna().all() for it in frames)
    check("the scan goes on without the funding venues", is_whole, frames)
    checked = world.demo.attempt("status", "--check")
    check("no check fails", checked.returncode == 0, checked.stdout)
    later = world.demo.run("audit", "list", "--search", "incident", "-o", "csv")
    check("no incident opens", later.count(",incident,") == incidents.count(",incident,") > 0, later)


def check_refused_region(world: World) -> None:
    def follow(config: dict[str, Any]) -> None:
        for name, scope in config["market"]["scopes"].items():
            if name.endswith("/global"):
                scope["venues"].append("binance.com")
                scope["symbols"].append("BTC/USDT")

    for region in (EAST, WEST):
        block = {"fault": "block", "venue": "binance.com", "region": region, "status": 451, "ms": BLOCK_MS}
        call(world.control, "/fault", block)
    world.demo.configure(follow)
    why = wait_for("report of the refusal", lambda: world.feeds(EAST).get("binance.com", {}).get("why"), 60)
    check("`hot feeds` says that Binance refuses the region", "region" in why, why)
    since = round(time.time()) + 10
    lists = VenueLists(world.control, "binance.com", "BTC/USDT")

    def ids(region: str) -> list[int]:
        time.sleep(1)
        trades = world.market(region).trades(
            "BTC/USDT", venues="binance.com", since=since * 1000, until=(since + 10) * 1000
        )
        return sorted(trades.to_pandas().id)

    time.sleep(21)
    expected = [it["id"] for it in lists.rows("trades", since, since + 10)]
    check("Binance has trades", expected)
    for region in REGIONS:
        wait_for(f"Binance's {len(expected)} trades in {region}", lambda it=region: ids(it) == expected, 90)  # type: ignore[misc]
        check(f"{region} has Binance's trades, also if Binance refuses it", ids(region) == expected)
