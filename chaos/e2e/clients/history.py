"""Compares fetched and imported candles with the venues' own, their factors with TA-Lib, and past factors with live ones."""

import json
import math
import time
from collections import defaultdict
from decimal import Decimal
from pathlib import Path
from typing import Any

import duckdb
import pandas

from data_api import Worker
from oracle.truth import call
from reads import TOLERANCE, expected_factors
from world import REGIONS, REPOSITORY, Demo, check, demo, wait_for

Row = dict[str, Any]
DAY_S = 86_400
FETCHED_DAYS = 3
IMPORTED_DAYS = 16
PRICES = ["open", "high", "low", "close", "volume"]
SECONDS = {"1m": 60, "5m": 300, "30m": 1_800, "1h": 3_600, "4h": 14_400, "12h": 43_200, "1d": DAY_S}
VIEWED = (
    "SELECT venue, symbol, epoch_ms(time), open, high, low, close, volume, origin FROM best_candles WHERE interval = $1"
)
# An estimate from the typical price, or from a candle that ends a little early, stays this close in the simulated market.
ESTIMATE_ERROR_MAX = 0.03


class Venue:
    """The simulated venues' own sums of their trades."""

    def __init__(self, world: Demo) -> None:
        self.control = next(it for it in world.processes() if it["role"] == "venue")["addresses"]["control"]

    def candles(self, venue: str, symbol: str, seconds: int, days: int) -> list[Row]:
        today, rows = int(time.time()) // DAY_S, []
        for day in range(today - days, today + 1):
            times = f"from_us={day * DAY_S * 10**6}&to_us={(day + 1) * DAY_S * 10**6}"
            rows += call(self.control, f"/candles?venue={venue}&symbol={symbol}&seconds={seconds}&{times}")
        return rows

    def minutes(self, venue: str, symbol: str) -> Any:
        frame = pandas.DataFrame(self.candles(venue, symbol, 60, IMPORTED_DAYS))
        frame.index = pandas.to_datetime(frame.start_us, unit="us", utc=True)
        return frame[[*PRICES, "quote_volume"]].astype(float)


def query(venue: str, symbol: str) -> dict[str, str]:
    return {"venues": venue, "symbols": symbol}


def import_older_candles(world: Demo, truth: Venue, sources: list[tuple[str, str]]) -> None:
    """Imports minutes that end within the fetched days."""
    for venue, symbol in sources:
        end_us = (time.time() - (FETCHED_DAYS - 1) * DAY_S) * 10**6
        rows = [it for it in truth.candles(venue, symbol, 60, IMPORTED_DAYS) if it["start_us"] < end_us]
        lines = [",".join([str(it["start_us"] // 1000), *(it[name] for name in PRICES)]) for it in rows]
        (world.folder / "older.csv").write_text("\n".join(["timestamp,open,high,low,close,volume", *lines, ""]))
        source = f"{venue.replace('binance', 'binance.us')}:{symbol}"
        world.run("cold", "import", "older.csv", "--source", source, "--interval", "1m")


def compare_candles(worker: Worker, truth: Venue, sources: list[tuple[str, str]]) -> None:
    wrong: list[object] = []
    origins = set()
    for venue, symbol in sources:
        for interval, seconds in SECONDS.items():
            served = worker.rows("candles", **query(venue, symbol), interval=interval, since="14d", until="10m")
            listed = {it["start_us"]: it for it in truth.candles(venue, symbol, seconds, IMPORTED_DAYS)}
            starts = [pandas.Timestamp(it["time"]).value // 1000 for it in served]
            for start, row in zip(starts, served, strict=True):
                origins.add(row["origin"])
                is_equal = all(Decimal(row[it]) == Decimal(listed.get(start, {}).get(it, 0)) for it in PRICES)
                if row["closed"] and row["quality"] != "unknown" and not is_equal:
                    wrong.append((row, listed.get(start)))
            if seconds >= 3_600:
                wrong += [(it, None) for it in served if it["closed"] and it["quality"] == "unknown"]
                wrong += [(None, listed[it]) for it in listed.keys() - starts if starts[0] < it < starts[-1]]
    check(f"candles of {len(sources)} sources equal the venues' in {worker.region}", not wrong, wrong[:2])
    check("they were fetched and imported", origins >= {"venue", "file"}, origins)


def compare_sql_view(worker: Worker) -> None:
    database, origins, wrong = duckdb.connect(), set(), []
    for table in ("candles", "candles_by_interval", "external_candles"):
        database.execute(f"CREATE VIEW {table} AS FROM read_parquet({worker.files(table)}, union_by_name = true)")
    database.execute((REPOSITORY / "examples/candles.sql").read_text())
    for interval, seconds in SECONDS.items():
        viewed = {it[:3]: it[3:] for it in database.execute(VIEWED, [interval]).fetchall()}
        for row in worker.rows("candles", interval=interval, since="14d", until="3m", closed="true"):
            start = pandas.Timestamp(row["time"]).value // 10**6
            served = (*(Decimal(row[it]) for it in PRICES), row["origin"])
            if start / 1000 + seconds < time.time() - 180 and row["quality"] != "unknown":
                origins.add(row["origin"])
                wrong += [(row, it) for it in [viewed.get((row["venue"], row["symbol"], start))] if it != served]
    check(
        f"the SQL view has the API's candles, of the origins {sorted(origins)}",
        len(origins) == 3 and not wrong,
        (len(wrong), wrong[:2]),
    )


def compare_factors(name: str, rows: list[Row], minutes: dict[tuple[str, str], Any]) -> None:
    wrong, exact = [], 0
    for row in rows:
        reasons = dict(it.split(": ") for it in row["reason"].split("; ") if it)
        estimated = reasons.get("estimated", "").split(", ")
        expected = expected_factors(minutes[row["venue"], row["symbol"]], pandas.Timestamp(row["as_of"]))
        for factor in expected:
            tolerance = ESTIMATE_ERROR_MAX if factor in estimated else TOLERANCE
            margin = tolerance if factor.startswith("return") else 0
            exact += factor not in estimated
            if row[factor] is None or not math.isclose(
                row[factor], expected[factor], rel_tol=tolerance, abs_tol=margin
            ):
                wrong.append((factor, expected[factor], row))
    check(
        f"{name} equal TA-Lib's: {len(rows)} rows, {exact} values that are no estimates", rows and not wrong, wrong[:2]
    )


def record(worker: Worker, seconds: int, served: dict[tuple[str, ...], list[Row]]) -> None:
    for _ in range(seconds):
        for row in worker.rows("factors"):
            served[row["venue"], row["symbol"], row["as_of"]].append(row)
        time.sleep(1)


def compare_past_with_live(world: Demo, worker: Worker) -> None:
    served: dict[tuple[str, ...], list[Row]] = defaultdict(list)
    record(worker, 70, served)
    # Trades go missing just before a minute ends, and the venue repeats them only after it has closed.
    record(worker, int((52 - time.time()) % 60), served)
    world.run("lab", "venue", "--rate-limit", "kraken", "--seconds", "20")
    world.run("lab", "venue", "--drop-trades", "40")
    record(worker, 150, served)
    past = worker.rows("factors", since=min(it[2] for it in served), every="1m")
    compared = [(it, served[it["venue"], it["symbol"], it["as_of"]]) for it in past if not it["revised"]]
    # These depend on the time of the request.
    moving = ("time", "staleness", "quality", "reason", "complete", "last_trade", "known_at")
    values = [key for key in past[0] if not key.endswith(moving)]
    wrong = [(row, it) for row, live in compared for it in live if any(row[key] != it[key] for key in values)]
    count = sum(bool(live) for _, live in compared)
    print(f"      {sum(it['revised'] for it in past)} of {len(past)} past rows are marked as revised")
    check(f"the other {count} equal those that were served live", count > len(past) / 3 and not wrong, wrong[:1])
    check("they have spread and depth", any(row["bid_depth_2"] and live for row, live in compared))


def run(program: Path) -> None:
    with demo(program, "--fast", "--no-history", "--whole-market", "--pairs=12") as world:
        truth, worker = Venue(world), Worker(world, REGIONS[1])
        settings = {"lookback": FETCHED_DAYS * DAY_S * 1000, "liquidity": True}
        world.configure(lambda config: config["market"]["scopes"]["cold/global"].update(settings))
        wait_for("look-back", lambda: "lookback" in world.attempt("cold", "fetches", "-o", "json").stdout)
        world.run("cold", "fetch", "--lookback")
        rows = json.loads(world.run("data", "coverage", "-o", "json", codes=(0, 1)))
        live = {(it["venue"], it["symbol"]) for it in rows if it["scope"] == "warm/global"}
        sources = sorted(it for it in live if it[1].startswith(("BTC/", "SOL/")))
        import_older_candles(world, truth, sources)
        compare_past_with_live(world, worker)
        compare_candles(worker, truth, sources)
        compare_sql_view(worker)

        minutes = {it: truth.minutes(*it) for it in sources}
        for name, times in [("the latest factors", {}), ("past factors", {"since": "5d", "every": "4h"})]:
            rows = [row for it in sources for row in worker.rows("factors", **query(*it), **times)]
            compare_factors(name, rows, minutes)
        exceeded = call(truth.control, "/status")["limits_exceeded"]
        check("no limit of a venue was exceeded", not exceeded, exceeded)
