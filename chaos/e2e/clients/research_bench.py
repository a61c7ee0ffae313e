"""Times the reads of research through Python, HTTPS and the command line, beside pandas and DuckDB."""

import os
import time
import warnings
from functools import partial
from pathlib import Path
from typing import Any

import cryptorun
import duckdb
import pandas

from bulk_bench import Meter
from data_api import Worker
from read_bench import SETTLE_S, command
from world import REGIONS, Demo, check, demo

DAYS, FACTOR_DAYS = 90, 80
# Candles whose prices are random.
CANDLES = """COPY (SELECT 'bench' AS venue, 'S' || pair || '/USD' AS symbol, (epoch(now())::BIGINT // $3 - n) * $3 AS time,
    (100 + hash(n + 1, pair) % 1000 / 100)::DECIMAL(9, 2) AS open, 111 AS high, 99 AS low,
    (100 + hash(n, pair) % 1000 / 100)::DECIMAL(9, 2) AS close, 1 + hash(pair, n) % 700 AS volume
    FROM range($1) AS pairs(pair), range(1, $2) AS steps(n) ORDER BY symbol, time) TO 'FILE'"""
CLOSES = """SELECT time, symbol, close::DOUBLE AS close FROM read_parquet($1) WHERE venue = 'bench' AND interval = $2
    AND time >= now() - to_days($3) AND list_contains($4, symbol)"""


def import_candles(world: Demo, pairs: int, days: int, interval: str, seconds: int) -> None:
    duckdb.execute(CANDLES.replace("FILE", str(world.folder / "in.csv")), [pairs, days * 86_400 // seconds, seconds])
    command(world, "cold", "import", "in.csv", "--interval", interval)


def factors_in_pandas(market: cryptorun.Market, symbols: list[str], days: int) -> Any:
    """Computes the hourly factors as a user would, without their quality."""
    wide = market.candles(symbols, "1h", venues="bench", since=f"{days + 9}d").wide(["high", "low", "close", "volume"])
    close, volume = wide.close.ffill(), wide.volume.fillna(0)
    change, turnover = close.diff(), (volume * close).rolling(24).sum()
    true_range = wide.high.clip(lower=close.shift()) - wide.low.clip(upper=close.shift())
    gain, loss, atr = (it.ewm(alpha=1 / 14).mean() for it in (change.clip(lower=0), -change.clip(upper=0), true_range))
    factors = {f"return_{it}h": close.pct_change(it) for it in (1, 4, 12, 24, 168)}
    factors |= {"price": close, "rsi": 100 * gain / (gain + loss), "atr": atr, "turnover_24h": turnover}
    factors |= {
        "vwap": turnover / volume.rolling(24).sum(),
        "relative_volume": volume / volume.shift().rolling(24).mean(),
    }
    return pandas.concat(factors, axis="columns").tail(days * 24).stack("symbol").reset_index()


def compare_factors(meter: Meter, market: cryptorun.Market, symbols: list[str], days: int) -> None:
    def read() -> Any:
        return market.factors(symbols, venues="bench", since=f"{days}d", every="1h").to_pandas()

    rows = len(read())
    check("the past factors are whole", rows >= len(symbols) * (days * 24 - 2), rows)
    meter.compare(f"{rows:,} past factor rows", 7, read, pandas=partial(factors_in_pandas, market, symbols, days))


def compare_closes(world: Demo, meter: Meter, symbols: list[str], interval: str, days: int) -> None:
    market, worker = cryptorun.connect(region=REGIONS[0]), Worker(world, REGIONS[0])
    label, names = f"{days} days of {len(symbols)} pairs, {interval}", ",".join(symbols)
    parameters = [worker.files("external_candles"), interval, days, symbols]
    meter.compare(
        f"{label}, as a wide frame",
        15,
        lambda: market.candles(symbols, interval, venues="bench", since=f"{days}d").wide("close"),
        DuckDB=lambda: duckdb.execute(CLOSES, parameters).df().pivot(index="time", columns="symbol", values="close"),
    )
    rows = CLOSES.replace("time, symbol, close::DOUBLE AS close", "*")
    for name in ("json", "csv"):
        meter.compare(
            f"{label}, as {name.upper()} over HTTPS",
            5,
            lambda it=name: worker.open(  # type: ignore[misc]
                "candles", symbols=names, venues="bench", interval=interval, since=f"{days}d", format=it
            ).read(),
            DuckDB=partial(duckdb.execute, f"COPY ({rows}) TO '{world.folder}/peer.{name}'", parameters),
        )
    export = ["cold", "export", "--venue", "bench", "--symbol", names, "--interval", interval, "--since", f"{days}d"]
    meter.compare(
        f"{label}, exported by the command line",
        5,
        partial(world.run, *export, "--out", str(world.folder / "ours.parquet")),
        DuckDB=partial(duckdb.execute, f"COPY ({rows}) TO '{world.folder}/peer.parquet'", parameters),
    )


def run(program: Path, pairs: int) -> None:
    warnings.simplefilter("ignore", cryptorun.DataWarning)
    with demo(program, "--no-history", "--rtt=1/1/1", "--pairs=2") as world:
        os.environ.update(world.identity("ana"))
        import_candles(world, pairs, DAYS + 1, "1h", 3_600)
        time.sleep(SETTLE_S)
        symbols, meter = [f"S{it}/USD" for it in range(pairs)], Meter(world)
        with cryptorun.connect(region=REGIONS[0]) as market:
            compare_factors(meter, market, symbols, FACTOR_DAYS)
            compare_factors(meter, market, symbols[5:8], 11)
        compare_closes(world, meter, symbols, "1h", DAYS)
        compare_closes(world, meter, symbols[5:8], "1h", 11)
