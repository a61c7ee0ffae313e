"""Compares every region's candles with DuckDB and its factors with TA-Lib, after late trades and a failover."""

import json
import math
import subprocess
import time
from itertools import islice
from pathlib import Path
from typing import Any

import duckdb
import pandas
import talib

from data_api import Worker
from world import REGIONS, Demo, check, demo, wait_for

EAST = REGIONS[0]
MINUTES = {"1m": 1, "5m": 5, "15m": 15, "30m": 30, "1h": 60, "4h": 240, "12h": 720, "1d": 1440}
MINUTES |= {"3m": 3, "45m": 45, "2h": 120, "2d": 2880}
RETURNS = {"1h": 1, "4h": 4, "12h": 12, "24h": 24, "7d": 168}
SHORT_RETURNS, ROLLING_VOLUMES = {"5m": 5, "15m": 15}, {"15m": 15, "1h": 60}
TOLERANCE = 1e-9
COLUMNS = "venue, symbol, epoch_us(time), open, high, low, close, volume, quote_volume, trades"
CANDLES = """SELECT venue, symbol, epoch_us(time) // $2 * $2 AS start, arg_min(price, id) AS open, max(price) AS high,
    min(price) AS low, arg_max(price, id) AS close, sum(quantity) AS volume,
    sum(price::DECIMAL(19, 9) * quantity::DECIMAL(19, 9)) AS quote_volume, count(*) FROM read_parquet($1) GROUP BY ALL"""
TRADES = "SELECT venue, symbol, CASE WHEN id >= 0 THEN id END, epoch_us(time), price, quantity, taker FROM read_parquet"


def differences(one: str, other: str, parameters: list[Any]) -> list[Any]:
    both = f"(({one}) EXCEPT ALL ({other})) UNION ALL (({other}) EXCEPT ALL ({one})) ORDER BY 1, 2, 3 LIMIT 4"
    return list(duckdb.execute(both, parameters).fetchall())


def rolling_volume(volume: Any, as_of: Any, minutes: int) -> float:
    start = as_of - pandas.Timedelta(minutes=minutes)
    day = volume[(volume.index >= start.floor("h") - pandas.Timedelta(days=1)) & (volume.index < start.floor("h"))]
    return float(volume[volume.index >= start].sum() / (day.sum() * minutes / 1440))


def expected_factors(minutes: Any, as_of: Any) -> dict[str, float]:
    minutes = minutes[minutes.index < as_of]
    end = as_of.floor("h")
    window = minutes[(minutes.index >= end - pandas.Timedelta(hours=200)) & (minutes.index < end)]
    hours = window.resample("h").agg(
        {"high": "max", "low": "min", "close": "last", "volume": "sum", "quote_volume": "sum"}
    )
    hours = hours.reindex(pandas.date_range(hours.index[0], end, freq="h", inclusive="left"))
    close, volume = hours.close.ffill(), hours.volume.fillna(0)
    spans = SHORT_RETURNS | {name: hours * 60 for name, hours in RETURNS.items()}
    earlier = {name: minutes.close[minutes.index < as_of - pandas.Timedelta(minutes=n)] for name, n in spans.items()}
    return {
        "price": minutes.close.iloc[-1],
        **{f"return_{name}": minutes.close.iloc[-1] / closes.iloc[-1] - 1 for name, closes in earlier.items()},
        "rsi": talib.RSI(close, 14).iloc[-1],
        "atr": talib.ATR(hours.high.fillna(close), hours.low.fillna(close), close, 14).iloc[-1],
        "vwap": hours.quote_volume.iloc[-24:].sum() / volume.iloc[-24:].sum(),
        "turnover_24h": hours.quote_volume.iloc[-24:].sum(),
        "relative_volume": volume.iloc[-1] / volume.iloc[-25:-1].mean(),
        **{f"relative_volume_{name}": rolling_volume(minutes.volume, as_of, n) for name, n in ROLLING_VOLUMES.items()},
    }


def replicated(row: dict[str, Any]) -> dict[str, Any]:
    """Leaves out the columns that depend on the time of the request, and the values of the region's order books."""
    own = ("staleness", "time", "last_trade")
    return {key: row[key] for key in row if key not in own and "spread" not in key and "depth" not in key}


def compare(world: Demo, when: str) -> None:
    """Pauses the market, so that open candles can be compared too."""
    world.run("lab", "freeze", "venue-kraken")
    time.sleep(10)
    served = []
    for worker in [Worker(world, region) for region in REGIONS]:
        name, trades = f"{when}, {worker.region}", worker.files("trades")
        wrong = differences(f"{TRADES}($1)", f"{TRADES}($2)", [trades, worker.save("trades", since="1970-01-01")])
        check(f"{name}: the served trades equal the table", not wrong, wrong)
        for interval, length in MINUTES.items():
            file = worker.save("candles", interval=interval, since="1970-01-01")
            wrong += differences(
                CANDLES, f"SELECT {COLUMNS} FROM read_parquet($3)", [trades, length * 60_000_000, file]
            )
        check(f"{name}: candles of twelve intervals equal DuckDB's", not wrong, wrong)
        minutes = duckdb.execute(CANDLES, [trades, 60_000_000]).df().sort_values("start")
        minutes.index = pandas.to_datetime(minutes.start, unit="us", utc=True)
        served.append([replicated(it) for it in worker.rows("factors")])
        with_history = [it for it in served[-1] if it["return_7d"] is not None]
        for row in with_history:
            own = minutes[(minutes.venue == row["venue"]) & (minutes.symbol == row["symbol"])]
            for factor, value in expected_factors(own, pandas.Timestamp(row["as_of"])).items():
                if not math.isclose(row[factor], value, rel_tol=TOLERANCE, abs_tol=1e-12):
                    wrong.append((row["venue"], row["symbol"], factor, row[factor], value))
        check(f"{name}: the factors of {len(with_history)} sources equal TA-Lib's", with_history and not wrong, wrong)
    check(f"{when}: all regions serve the same factors", served[0] == served[1] == served[2])
    world.run("lab", "thaw", "venue-kraken")


def commands(world: Demo) -> None:
    # The mean spread needs 30 s of samples before a full minute, and venues can close that minute in different batches.
    wait_for("spreads", lambda: all(it["spread_mean_bps"] for it in Worker(world, EAST).rows("factors")), 150)
    scan = world.run("warm", "scan", "--limit", "3")
    check("warm scan shows every column", scan.count("/USD") == 3 and "–" not in scan, scan)
    hours = world.run(
        *["warm", "get", "--symbol", "btc-usd,ETH/USD", "--venue", "binance.us"],
        *["--interval", "1h", "--since", "2d", "-o", "csv"],
    )
    check("warm get --interval -o csv", hours.startswith("venue,symbol,interval") and hours.count("\n") > 90, hours)

    rows = "".join(f"{n},{1_690_000_000 + 40 * n},12.5,{n + 1}\n" for n in range(5_000))
    command = ["cryptorun", "cold", "import", "-", "--source", "other:A/USD", "-o", "json"]
    report = json.loads(
        subprocess.check_output(command, input=f"id,time,price,qty\n{rows}", env=world.identity("ana"), text=True)
    )
    export = ["cold", "export", "--venue", "other"]
    imported_at = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() + 1))
    time.sleep(2)
    check("a pipe is imported and exported", world.run(*export).count("\n") == 5_001)
    world.run("cold", "revert", report["id"], "--yes")
    for region in REGIONS:
        gone = [[*export, "--region", region], [*export, "--region", region, "--interval", "1d"]]
        wait_for(f"revert in {region}", lambda: all(world.run(*it).count("\n") == 1 for it in gone))  # noqa: B023
    check("--at still exports the reverted rows", world.run(*export, "--at", imported_at).count("\n") == 5_001)
    check("the import is listed as reverted", "reverted by ana" in world.run("cold", "imports"))
    audit = world.run("audit", "list", "--subject", "cold/global", "-o", "csv")
    check("the import and its revert have an audit entry each", audit.count(report["id"]) == 2, audit)


def stream(world: Demo) -> None:
    lines = (
        it.decode().strip()
        for it in Worker(world, REGIONS[1]).open("stream", symbols="BTC/USD,ETH/USD", venues="kraken")
    )
    seen = set()
    for line in islice(lines, 20_000):
        if line.startswith("event:"):
            row = json.loads(next(lines).removeprefix("data:"))
            seen.add((line, row["symbol"], row.get("closed", True)))
        if len(seen) == 4:
            break
    check(
        "one stream has the trades and closed candles of two symbols",
        len(seen) == 4 and all(it[2] for it in seen),
        seen,
    )


def late_trades(world: Demo) -> None:
    """Drops trades just before a minute ends, while the venue refuses to repeat them until it has closed."""
    time.sleep((55 - time.time()) % 60)
    world.run("lab", "venue", "--rate-limit", "kraken", "--seconds", "15")
    world.run("lab", "venue", "--drop-trades", "5")
    time.sleep(25)
    wait_for("complete coverage", lambda: world.attempt("data", "coverage").returncode == 0, 120)
    revised = [it for it in Worker(world, EAST).rows("candles", since="5m") if it["revision"] > 0]
    print(f"      late trades revised {len(revised)} candles")


def run(program: Path) -> None:
    with demo(program, "--fast", "--pairs=4") as world:
        world.configure(lambda config: config["scopes"]["warm/global"].update(mode="auto"))
        stream(world)
        commands(world)
        late_trades(world)
        compare(world, "after late trades")
        world.run("lab", "freeze", EAST)
        time.sleep(15)
        world.run("lab", "thaw", EAST)
        wait_for("healthy status", lambda: world.attempt("data", "coverage").returncode == 0, 120)
        check(
            "both scopes have failed over",
            EAST not in [world.scope(f"{it}/global")["holder"] for it in ("warm", "cold")],
        )
        stream(world)
        compare(world, "after a failover")
