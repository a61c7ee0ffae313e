"""Reads, imports and exports beside DuckDB, on a demo with the shipped timers."""

import json
import os
import re
import statistics
import subprocess
import time
import warnings
import zipfile
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path
from threading import Event

import duckdb

from data_api import Worker
from world import REGIONS, Demo, Failure, check, demo, wait_for

# DuckDB recommends `sql` for Arrow results, but `execute` has given its best time for this query.
warnings.filterwarnings("ignore", "Arrow output")
ROUNDS = 3
# Binance's layout, with 10 ms between trades.
BINANCE = """COPY (SELECT n, (30000 + hash(n) % 100000 / 100)::DECIMAL(18, 8), (hash(n + 1) % 100000 / 1e5)::DECIMAL(18, 8),
    (hash(n) % 1000000 / 1e3)::DECIMAL(18, 8), 1690000000000 + n * 10, hash(n) % 2 = 0, true FROM range($1) AS rows(n))
    TO 'FILE' (HEADER false)"""
# Nine days with a trade every 20 minutes, for each of a list of sources.
HISTORY = """COPY (SELECT source[1] AS venue, source[2] AS symbol, epoch_ms(now()) - n * 1200000 AS time,
    (100 + hash(n, source) % 1000 / 100)::DECIMAL(18, 2) AS price, 1 + n % 7 AS quantity
    FROM unnest($1) AS sources(source), range(1, 648) AS steps(n) ORDER BY time) TO 'FILE'"""
# A year of one thin pair: 8,760 trades at random times, or as many hourly candles in the layout of Kraken's OHLCVT.
YEAR_S = 365 * 86_400
SPARSE = """COPY (SELECT COLUMNS_OF_KIND FROM (SELECT n, 1704067200 + hash(n, $1) % $2 AS time, 1704067200 + n * 3600 AS hour,
    10 + hash(n + 1, $1) % 700 / 100 AS price FROM range(8760) AS rows(n)) ORDER BY ALL) TO 'FILE' (HEADER NAMED)"""
SPARSE_KINDS = {
    "trades without ids": ("trades", "time, price, 1", False),
    "trades with ids": ("trades", "row_number() OVER (ORDER BY time, n) AS id, time, price, 1 AS quantity", True),
    "hourly candles": ("external_candles", "hour, price, 20, 5, price, 3, 2", False),
}
SPARSE_STORED = "SELECT count(*), count(DISTINCT filename) FROM read_parquet($1, filename = true) WHERE venue = 'bench'"
SPARSE_IMPORT_MAX_S = 120
# The time in which the regions copy and compact the files of an import.
SETTLE_S = 45
HOURS = """SELECT * FROM read_parquet($1) WHERE interval = '1h' AND venue = 'bench' AND time >= now() - INTERVAL 200 HOUR
    QUALIFY revision = max(revision) OVER (PARTITION BY venue, symbol, time) ORDER BY venue, symbol, time"""


def seconds(work: Callable[[], object]) -> float:
    begun = time.perf_counter()
    work()
    return time.perf_counter() - begun


def beside(label: str, ours: Callable[[], object], peer: Callable[[], object], rounds: int) -> None:
    times = [(seconds(ours), seconds(peer)) for _ in range(rounds)]
    left, right = (statistics.median(it) for it in zip(*times, strict=True))
    print(f"{label}: {left:.3f} s, DuckDB {right:.3f} s, ratio {left / right:.2f}", flush=True)


def command(world: Demo, *arguments: str) -> None:
    """Runs a command, and prints its peak memory. `time` starts it, because a child inherits this process's peak."""
    timed = ["time", "-f", "      %e s, client CPU %U + %S s, peak %M kB", "cryptorun", *arguments]
    subprocess.run(timed, env=world.identity("ana"), cwd=world.folder, stdout=subprocess.DEVNULL, check=True)


def worker_peaks(world: Demo) -> list[str]:
    statuses = [Path(f"/proc/{it['pid']}/status").read_text() for it in world.processes() if it["role"] == "worker"]
    return [re.findall(r"VmHWM:\s*(.*)", it)[0] for it in statuses]


def import_history(world: Demo, sources: list[list[str]]) -> None:
    duckdb.execute(HISTORY.replace("FILE", str(world.folder / "history.csv")), [sources])
    command(world, "cold", "import", "history.csv")


def first_request_after_a_start(world: Demo, region: str) -> float:
    """Restarts a worker, and times a scan that is sent as soon as the worker accepts connections."""
    world.run("lab", "kill", f"worker-{region}", "--keep-down", "--term")
    time.sleep(5)
    world.run("lab", "start", f"worker-{region}")
    for _ in range(3_000):
        worker = Worker(world, region)
        with suppress(OSError):
            worker.connection.connect()
            return seconds(lambda: worker.rows("factors"))  # noqa: B023
        time.sleep(0.02)
    raise Failure(f"the worker of {region} did not start")


def factors(program: Path) -> None:
    with demo(program, "--no-history", "--pairs=252") as world:
        worker = Worker(world, REGIONS[0])
        rows = json.loads(world.run("data", "coverage", "-o", "json", codes=(0, 1)))
        live = {
            (it["venue"].replace("binance", "binance.us"), it["symbol"]) for it in rows if it["scope"] == "warm/global"
        }
        import_history(world, [list(it) for it in sorted(live)])
        wait_for("factors", lambda: sum(it["rsi"] is not None for it in worker.rows("factors")) > len(live) / 2, 300)
        count = len(worker.rows("factors"))
        time.sleep(SETTLE_S)
        times = []
        # The requests span more than a minute, and so include the closing of every pair's candle.
        for _ in range(3_000):
            times.append(seconds(lambda: worker.open("factors", sort="return_24h").read()) * 1000)
            time.sleep(0.02)
        p50, p99 = statistics.median(times), statistics.quantiles(times, n=100)[98]
        first = first_request_after_a_start(world, REGIONS[1])
        print(f"factors of {count} sources: p50 {p50:.1f} ms, p99 {p99:.1f} ms; the first request {first:.2f} s")
        check("a scan of 1,000 sources has a p99 of at most 10 ms", count >= 1_000 and p99 <= 10)
        check("the first request after a start takes at most 0.5 s", first <= 0.5)


def watch(world: Demo, stop: Event) -> list[str]:
    """Returns the failed health checks and the lease changes until it is stopped."""
    problems, epochs = [], set()
    while not stop.wait(2):
        for name in ("status", "slo"):
            done = world.attempt(name, "--check")
            problems += [done.stdout] * (done.returncode != 0)
        epochs.add(str([(it["scope"], it["token"]) for it in json.loads(world.run("status", "-o", "json"))["scopes"]]))
    return problems + sorted(epochs)[1:]


def sparse_archive(folder: Path, pairs: int, columns: str, has_header: bool) -> Path:
    """Writes a zip archive with a member for each pair."""
    member, path = folder / "member.csv", folder / "year.zip"
    query = SPARSE.replace("COLUMNS_OF_KIND", columns).replace("FILE", str(member)).replace("NAMED", str(has_header))
    with zipfile.ZipFile(path, "w", zipfile.ZIP_DEFLATED) as archive:
        for pair in range(pairs):
            duckdb.execute(query, [pair, YEAR_S])
            archive.write(member, f"PAIR{pair}-USD.csv")
    return path


def sparse(program: Path, pairs: int) -> None:
    """Imports a year of many thin pairs from one archive, and counts the files that the table gets."""
    for label, (table, columns, has_header) in SPARSE_KINDS.items():
        with demo(program, "--no-history", "--rtt=1/1/1") as world:
            path = sparse_archive(world.folder, pairs, columns, has_header)
            took = seconds(partial(command, world, "cold", "import", str(path), "--source", "bench"))
            files = Worker(world, REGIONS[0]).files(table)
            rows, count = duckdb.execute(SPARSE_STORED, [files]).fetchall()[0]
            print(f"a year of {label} for {pairs} pairs: {took:.1f} s, {count} files")
            print(f"      workers' peaks: {worker_peaks(world)}")
            check("every row is stored", rows == pairs * 8_760, rows)
            check("the files follow the days", count <= 2 * 365, count)
            check(f"the import takes at most {SPARSE_IMPORT_MAX_S} s", took <= SPARSE_IMPORT_MAX_S, took)


def bulk(program: Path, large_rows: int) -> None:
    with demo(program, "--no-history", "--rtt=1/1/1") as world:
        worker, file = Worker(world, REGIONS[0]), world.folder / "trades.csv"
        duckdb.execute(BINANCE.replace("FILE", str(file)), [3_000_000])
        sources = iter(f"binance.com:B{n}/USDT" for n in range(ROUNDS))
        convert = partial(duckdb.execute, f"COPY (FROM '{file}') TO '{file}.parquet' (COMPRESSION zstd)")
        beside(
            "import of 3 million rows",
            lambda: command(world, "cold", "import", str(file), "--source", next(sources)),
            convert,
            ROUNDS,
        )
        print(f"      workers' peaks: {worker_peaks(world)}")
        export = partial(command, world, "cold", "export", "--symbol", "B0/USDT", "--out", "ours.csv")
        copy = f"COPY (FROM read_parquet($1, hive_partitioning = false) WHERE symbol = 'B0/USDT') TO '{file}.out' (FORMAT csv)"
        beside("export of 3 million trades", export, partial(duckdb.execute, copy, [worker.files("trades")]), ROUNDS)

        import_history(world, [["bench", f"S{n}/USD"] for n in range(300)])
        files, worker = worker.files("candles_by_interval"), Worker(world, REGIONS[0])
        for form in ("parquet", "csv", "json"):
            ours = lambda: worker.open("candles", venues="bench", interval="1h", format=form).read()  # noqa: B023
            beside(
                f"200 hours of 300 symbols as {form}",
                ours,
                lambda: duckdb.execute(HOURS, [files]).to_arrow_table(),
                15,
            )

        duckdb.execute(BINANCE.replace("FILE", str(file)), [large_rows])
        os.sync()
        stalled, stop = Worker(world, REGIONS[0]).open("trades", since="1970-01-01"), Event()
        with ThreadPoolExecutor() as pool:
            problems = pool.submit(watch, world, stop)
            try:
                print(f"import and export of {large_rows} rows, beside a stalled reader", flush=True)
                command(world, "cold", "import", str(file), "--source", "binance.com:LARGE/USDT")
                command(world, "cold", "export", "--symbol", "LARGE/USDT")
            finally:
                stop.set()
        stalled.close()
        print(f"      workers' peaks: {worker_peaks(world)}")
        check("no failed health check and no lease change", not problems.result(), problems.result()[:2])
