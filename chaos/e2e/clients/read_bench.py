"""Times scans of the factors and imports of sparse history, on a demo with the shipped timers."""

import json
import re
import statistics
import subprocess
import time
import zipfile
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

import duckdb

from data_api import Worker
from world import REGIONS, Demo, Failure, check, demo, figure, wait_for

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


def seconds(work: Callable[[], object]) -> float:
    begun = time.perf_counter()
    work()
    return time.perf_counter() - begun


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


def wait_for_factors(worker: Worker, sources: int, timeout_s: int) -> None:
    """Waits for a scan in which most sources have an RSI, which needs the imported history."""
    wait_for("factors", lambda: sum(it["rsi"] is not None for it in worker.rows("factors")) > sources / 2, timeout_s)


def first_scan_after_a_start(world: Demo, region: str, sources: int) -> float:
    """Restarts a worker, and returns the time from its first connection to its first scan that includes the history."""
    world.run("lab", "kill", f"worker-{region}", "--keep-down", "--term")
    time.sleep(5)
    world.run("lab", "start", f"worker-{region}")
    for _ in range(3_000):
        worker = Worker(world, region)
        with suppress(OSError):
            worker.connection.connect()
            return seconds(partial(wait_for_factors, worker, sources, 120))
        time.sleep(0.02)
    raise Failure(f"the worker of {region} did not start")


def recorded_sources(world: Demo) -> set[tuple[str, str]]:
    time.sleep(1)
    rows = json.loads(world.run("data", "coverage", "-o", "json", codes=(0, 1)))
    return {(it["venue"].replace("binance", "binance.us"), it["symbol"]) for it in rows if it["scope"] == "warm/global"}


def factors(program: Path, sources: int) -> None:
    with demo(program, "--no-history", f"--pairs={sources // 4 + 2}") as world:
        worker = Worker(world, REGIONS[0])
        wait_for("trade of every pair", lambda: len(recorded_sources(world)) >= sources, 600)
        live = recorded_sources(world)
        import_history(world, [list(it) for it in sorted(live)])
        wait_for_factors(worker, len(live), 300)
        time.sleep(SETTLE_S)
        count = len(worker.rows("factors"))
        times = []
        # The requests span more than a minute, and so include the closing of every pair's candle.
        for _ in range(3_000):
            times.append(seconds(lambda: worker.open("factors", sort="return_24h").read()) * 1000)
            time.sleep(0.02)
        p50, p99 = statistics.median(times), statistics.quantiles(times, n=100)[98]
        first = first_scan_after_a_start(world, REGIONS[1], len(live))
        print(f"factors of {count} sources: p50 {p50:.1f} ms, p99 {p99:.1f} ms; the first scan {first:.2f} s")
        check(f"the scan has {sources:,} sources", count >= sources, count)
        figure("a scan's p50 in ms", p50)
        figure("a scan's p99 in ms", p99, aim=10 * sources // 1_000)
        figure("the first scan with factors after a start, in s", first, aim=0.5 * sources / 1_000)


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
