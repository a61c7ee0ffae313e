"""Bulk reads, imports and exports beside polars and DuckDB, on a demo with the shipped timers."""

import json
import os
import statistics
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from threading import Event

import cryptorun
import duckdb
import polars

from data_api import Worker
from read_bench import command, import_history, worker_peaks
from world import REGIONS, Demo, check, demo, figure

ROWS = 3_000_000
# Binance's layout, with 10 ms between trades.
BINANCE = """COPY (SELECT n, (30000 + hash(n) % 100000 / 100)::DECIMAL(18, 8), (hash(n + 1) % 100000 / 1e5)::DECIMAL(18, 8),
    (hash(n) % 1000000 / 1e3)::DECIMAL(18, 8), 1690000000000 + n * 10, hash(n) % 2 = 0, true FROM range($1) AS rows(n))
    TO 'FILE' (HEADER false, FORCE_QUOTE QUOTED)"""
HOURS = """SELECT * FROM read_parquet($1) WHERE interval = '1h' AND venue = 'bench' AND time >= now() - INTERVAL 200 HOUR
    QUALIFY revision = max(revision) OVER (PARTITION BY venue, symbol, time) ORDER BY venue, symbol, time"""
IDLE_SAMPLE_SECONDS = 3
Work = Callable[[], object]


class Meter:
    """Measures wall time, and the CPU time of this process, its children and the workers beyond their idle load."""

    def __init__(self, world: Demo) -> None:
        self.pids = [it["pid"] for it in world.processes() if it["role"] == "worker"]
        before = self.worker_seconds()
        time.sleep(IDLE_SAMPLE_SECONDS)
        self.idle_share = (self.worker_seconds() - before) / IDLE_SAMPLE_SECONDS

    def worker_seconds(self) -> float:
        fields = [Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split() for pid in self.pids]
        return sum(int(it[11]) + int(it[12]) for it in fields) / os.sysconf("SC_CLK_TCK")

    def measure(self, work: Work) -> tuple[float, float, float]:
        """Returns the wall time, and the CPU time of the client and of the workers."""

        def clocks() -> tuple[float, float, float]:
            return time.perf_counter(), time.process_time() + sum(os.times()[2:4]), self.worker_seconds()

        before = clocks()
        work()
        wall, client, workers = (end - start for start, end in zip(before, clocks(), strict=True))
        return wall, client, max(workers - self.idle_share * wall, 0)

    def compare(self, label: str, rounds: int, ours: Work, **peers: Work) -> None:
        """Runs each contender in turn, and prints the medians."""
        samples = [[self.measure(work) for work in (ours, *peers.values())] for _ in range(rounds)]
        own, *others = ([statistics.median(it) for it in zip(*each)] for each in zip(*samples))
        wall, client, workers = own
        # A machine's speed can change by half within a minute, and the peer's time changes with it.
        figure(f"{label}, as a multiple of {next(iter(peers))}'s time", wall / others[0][0])
        print(f"      {wall:.3f} s, CPU {client + workers:.3f} s, of which {workers:.3f} s in the workers")
        for name, (peer_wall, peer_cpu, _) in zip(peers, others, strict=True):
            ratios = f"{wall / peer_wall:.2f} and {(client + workers) / peer_cpu:.2f} times that"
            print(f"      {name}: {peer_wall:.3f} s, CPU {peer_cpu:.3f} s; ours are {ratios}", flush=True)


def write_trades(file: Path, rows: int, is_quoted: bool = False) -> None:
    query = BINANCE.replace("FILE", str(file))
    duckdb.execute(query.replace("QUOTED", "*") if is_quoted else query.replace(", FORCE_QUOTE QUOTED", ""), [rows])
    os.sync()


def compare_import(world: Demo, meter: Meter, label: str, pairs: list[str]) -> None:
    file, remaining = world.folder / "trades.csv", iter(pairs)
    meter.compare(
        label,
        len(pairs),
        lambda: command(world, "cold", "import", str(file), "--source", f"binance.com:{next(remaining)}"),
        DuckDB=partial(duckdb.execute, f"COPY (FROM '{file}') TO '{file}.parquet' (COMPRESSION zstd)"),
        polars=lambda: polars.scan_csv(file, has_header=False).sink_parquet(f"{file}.parquet"),
    )


def compare_trade_reads(world: Demo, meter: Meter, market: cryptorun.Market) -> None:
    files = Worker(world, REGIONS[0]).files("trades")
    local = polars.scan_parquet(files, hive_partitioning=False).filter(polars.col("symbol") == "B0/USDT")
    for label, exact in [("decimals", True), ("floats", False)]:

        def read(exact: bool = exact) -> polars.DataFrame:
            return market.trades("B0/USDT", since="2020-01-01", exact=exact).to_polars()

        check(
            f"the read of {label} has the table's ids",
            read()["id"].sum() == local.collect()["id"].sum() and len(read()) == ROWS,
        )
        meter.compare(f"3 million trades into polars, as {label}", 7, read, polars=local.collect)
    target = world.folder / "peer.csv"
    copy = f"COPY (FROM read_parquet($1, hive_partitioning = false) WHERE symbol = 'B0/USDT') TO '{target}'"
    export = partial(command, world, "cold", "export", "--symbol", "B0/USDT", "--out", "ours.csv")
    meter.compare("export of 3 million trades as CSV", 3, export, DuckDB=partial(duckdb.execute, copy, [files]))


def compare_candle_reads(world: Demo, meter: Meter, market: cryptorun.Market) -> None:
    import_history(world, [["bench", f"S{n}/USD"] for n in range(300)])
    files = Worker(world, REGIONS[0]).files("candles_by_interval")
    meter.compare(
        "200 hours of 300 symbols into pandas",
        31,
        lambda: market.candles(interval="1h", venues="bench").to_pandas(),
        DuckDB=lambda: duckdb.execute(HOURS, [files]).df(),
    )


def watch(world: Demo, stop: Event) -> list[str]:
    """Returns the failed health checks and the lease changes until it is stopped."""
    problems, epochs = [], set()
    while not stop.wait(2):
        for name in ("status", "slo"):
            done = world.attempt(name, "--check")
            problems += [done.stdout] * (done.returncode != 0)
        epochs.add(str([(it["scope"], it["token"]) for it in json.loads(world.run("status", "-o", "json"))["scopes"]]))
    return problems + sorted(epochs)[1:]


def large_import(world: Demo, file: Path, rows: int) -> None:
    stalled, stop = Worker(world, REGIONS[0]).open("trades", since="1970-01-01", format="arrow"), Event()
    with ThreadPoolExecutor() as pool:
        problems = pool.submit(watch, world, stop)
        try:
            print(f"import and export of {rows} rows, beside a stalled reader", flush=True)
            command(world, "cold", "import", str(file), "--source", "binance.com:LARGE/USDT")
            command(world, "cold", "export", "--symbol", "LARGE/USDT")
        finally:
            stop.set()
    stalled.close()
    print(f"      workers' peaks: {worker_peaks(world)}")
    check("no failed health check and no lease change", not problems.result(), problems.result()[:2])


def run(program: Path, large_rows: int) -> None:
    with tempfile.TemporaryDirectory() as folder:
        # Writing this file stalls the disk for seconds, which a running cluster would rightly report.
        write_trades(Path(folder, "large.csv"), large_rows)
        measure(program, Path(folder, "large.csv"), large_rows)


def measure(program: Path, large_file: Path, large_rows: int) -> None:
    with demo(program, "--no-history", "--rtt=1/1/1") as world:
        os.environ.update(world.identity("ana"))
        market, meter = cryptorun.connect(region=REGIONS[0]), Meter(world)
        print(f"      workers' peaks at the start: {worker_peaks(world)}")
        write_trades(world.folder / "trades.csv", ROWS)
        command(world, "cold", "import", "trades.csv", "--source", "binance.com:B0/USDT")
        print(f"      workers' peaks after 3 million rows: {worker_peaks(world)}")
        compare_trade_reads(world, meter, market)
        compare_import(world, meter, "import of 3 million rows", ["B1/USDT", "B2/USDT", "B3/USDT"])
        write_trades(world.folder / "trades.csv", ROWS, is_quoted=True)
        compare_import(world, meter, "the same with every cell quoted", ["Q/USDT"])
        large_import(world, large_file, large_rows)
        compare_candle_reads(world, meter, market)
