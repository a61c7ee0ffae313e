"""One worker follows a whole market through a crash, and then through a time without enough CPU.

The venues' own candles are the truth: a lost or repeated trade changes a volume.
"""

import json
import os
import re
import signal
import statistics
import time
import urllib.request
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from decimal import Decimal
from http.client import HTTPException
from pathlib import Path
from threading import Event, Thread
from typing import Any

from oracle.host import DATA_PORT_OFFSET, Host, one_host
from oracle.rules import seconds
from oracle.truth import MINUTE, call, floor
from oracle.venue_lists import OHLCV, VenueLists
from world import Failure, check, figure, wait_for

STREAM_PATHS = {"kraken": "v2", "binance": "stream", "coinbase": "coinbase", "okx": "okx"}
HEALTH_PORT_OFFSET, VENUE_PORT_OFFSETS = DATA_PORT_OFFSET + 2, (20, 21, 22)
SURGE_FACTOR, SURGE_SECONDS, RECOVERY_SECONDS = 20, 60, 30
CALM_SECONDS, STARVED_SECONDS, START_SECONDS_MAX = 20, 40, 900
# A starved worker runs for a part of each period. The pauses are far shorter than any timer.
STARVED_PERIOD_SECONDS = 0.1
# Unsubscribing at the venues' pace, and reading the frames that were sent meanwhile, takes a while.
STARVED_AGE_SECONDS_MAX = 30
MEMORY_AIM_MB = 600


class Market:
    """The simulated venues, and the host that follows all their pairs."""

    def __init__(self, host: Host, pairs: int) -> None:
        self.host = host
        ws, rest, control = (f"127.0.0.1:{host.port + it}" for it in VENUE_PORT_OFFSETS)
        self.control = control
        addresses = [f"--websocket={ws}", f"--rest={rest}", f"--control={control}"]
        host.spawn(host.program, "lab", "venue", *addresses, "--real-books", f"--pairs={pairs}")
        symbols = wait_for("simulated venues", self.symbols)
        self.sources = [(name, symbol) for name in STREAM_PATHS for symbol in symbols]
        urls = {name: {"ws": f"ws://{ws}/{path}", "rest": f"http://{rest}"} for name, path in STREAM_PATHS.items()}
        deployment = {
            "cluster": "main",
            "hosts": {"home": {"address": "127.0.0.1", "worker": {"venues": urls}}},
            "users": {"ana": "admin"},
            "approvals": 1,
            "venues": list(STREAM_PATHS),
            "symbols": symbols,
            "liquidity": True,
        }
        (host.folder / "data").mkdir()
        (host.folder / "data/start.lock").touch()
        (host.folder / "data/deploy.yaml").write_text(json.dumps(deployment))
        host.cluster = host.spawn(host.program, "start", f"--port={host.port}", "--data=data")
        wait_for("start", host.is_ready, START_SECONDS_MAX)
        arguments = {pid: Path(f"/proc/{pid}/cmdline").read_text().split("\0") for pid in host.cluster.family()}
        self.worker = next(pid for pid, words in arguments.items() if "worker" in words)

    def symbols(self) -> list[str]:
        with suppress(ConnectionError):
            return list(call(self.control, "/status")["pairs"])
        return []

    def read(self, path: str) -> bytes:
        with closing(self.host.connection()) as connection:
            connection.request("GET", path)
            response = connection.getresponse()
            if response.status != 200:
                raise Failure(f"{path}: {response.status} {response.read()!r}")
            return response.read()

    def rows(self, path: str) -> list[dict[str, Any]]:
        found = json.loads(self.read(path))
        return list(found if isinstance(found, list) else found["rows"])

    def metric(self, name: str, label: str = "") -> float:
        with urllib.request.urlopen(f"http://127.0.0.1:{self.host.port + HEALTH_PORT_OFFSET}/metrics") as page:
            return sum(map(float, re.findall(rf"(?m)^cryptorun_{name}\b.*{label}.* (\S+)$", page.read().decode())))

    def tokens(self) -> dict[str, str]:
        scopes = json.loads(self.host.run(self.host.program, "status", "-o", "json"))["scopes"]
        return {it["scope"]: it["token"] for it in scopes}

    def books(self) -> int:
        time.sleep(1)
        return sum(it["spread_bps"] is not None for it in self.rows("/v1/hot/liquidity"))

    def counters(self) -> list[float]:
        """Returns the time, the venues' trades and book frames, and the worker's CPU time."""
        status, ticks = call(self.control, "/status"), Path(f"/proc/{self.worker}/stat").read_text().split()[13:15]
        trades = len(STREAM_PATHS) * sum(it["last_trade_id"] for it in status["pairs"].values())
        return [time.monotonic(), trades, status["sent"]["book"], sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")]

    def peak_mb(self) -> float:
        return int(re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{self.worker}/status").read_text())[0]) * 1024 / 1e6


def read_until(market: Market, done: Event) -> list[tuple[float, float]]:
    """Returns the time of each scan, and the age of the newest trade that a reader then gets, in milliseconds."""
    samples = []
    while not done.wait(0.5):
        begun = time.monotonic()
        market.read("/v1/data/factors?sort=return_1h&limit=50")
        took = time.monotonic() - begun
        newest = market.rows("/v1/hot/trades?symbol=BTC/USD&venue=kraken&limit=1")[-1]
        samples.append((took * 1000, time.time() * 1000 - newest["at"]))
    return samples


def measure(market: Market, label: str, work: Callable[[], object]) -> tuple[float, float]:
    """Prints the load and what a reader sees during `work`. Returns the share of a core, and the highest age in ms."""
    before, done = market.counters(), Event()
    with ThreadPoolExecutor() as pool:
        reader = pool.submit(read_until, market, done)
        try:
            work()
        finally:
            done.set()
    took, trades, frames, cpu = (now - then for now, then in zip(market.counters(), before, strict=True))
    scans, ages = zip(*reader.result(), strict=True)
    print(
        f"{label}: {trades / took:.0f} trades and {frames / took:.0f} book frames a second; "
        f"{cpu / took:.0%} of a core; peak {market.peak_mb():.0f} MB; "
        f"{market.metric('pairs_set_aside', 'book'):.0f} books set aside\n"
        f"      scan: median {statistics.median(scans):.0f} ms, at most {max(scans):.0f}; "
        f"age of a pair's newest trade: median {statistics.median(ages):.0f} ms, at most {max(ages):.0f}",
        flush=True,
    )
    return cpu / took, max(ages)


def print_scan_delays(market: Market) -> None:
    """Prints how long after each minute's end its scan arrives, until the worker stops."""
    with suppress(OSError, HTTPException), closing(market.host.connection()) as connection:
        connection.request("GET", "/v1/data/stream?events=scans&format=arrow")
        for line in connection.getresponse():
            if line.startswith(b"data:"):
                print(
                    f"      a scan of {len(line) / 1e6:.1f} MB came {time.time() % MINUTE:.2f} s after its minute",
                    flush=True,
                )


def starve(worker: int, share: float) -> None:
    for _ in range(int(STARVED_SECONDS / STARVED_PERIOD_SECONDS)):
        os.kill(worker, signal.SIGSTOP)
        time.sleep(STARVED_PERIOD_SECONDS * (1 - share))
        os.kill(worker, signal.SIGCONT)
        time.sleep(STARVED_PERIOD_SECONDS * share)


def check_candles(market: Market, since: int, until: int) -> None:
    expected = {
        (venue, symbol, start): [candle[name] for name in OHLCV]
        for venue, symbol in market.sources
        for start, candle in VenueLists(market.control, venue, symbol).candles(MINUTE, since, until).items()
    }

    def complete_candles() -> list[dict[str, Any]] | None:
        time.sleep(5)
        rows = market.rows(f"/v1/data/candles?interval=1m&since={since * 1000}&until={until * 1000}")
        return rows if sum(it["complete"] and it["origin"] == "trades" for it in rows) >= len(expected) else None

    stored = {
        (it["venue"].removesuffix(".us"), it["symbol"], int(seconds(it["time"]))): [Decimal(it[name]) for name in OHLCV]
        for it in wait_for("complete candle for every minute", complete_candles, 120)
    }
    wrong = [key for key in expected.keys() | stored.keys() if stored.get(key) != expected.get(key)]
    check(f"all {len(expected)} candles equal the venues' own", expected and not wrong, wrong[:5])


def run(program: Path, sources: int) -> None:
    with one_host(program) as host:
        market = Market(host, sources // len(STREAM_PATHS))
        wait_for("book of every pair", lambda: market.books() == len(market.sources), START_SECONDS_MAX)
        since, tokens = floor(time.time()) + MINUTE, market.tokens()
        Thread(target=print_scan_delays, args=[market], daemon=True).start()
        usual, _ = measure(market, "calm", lambda: time.sleep(max(CALM_SECONDS, since - time.time())))

        call(market.control, "/fault", {"fault": "surge", "factor": SURGE_FACTOR, "ms": SURGE_SECONDS * 1000})
        measure(market, "crash", lambda: time.sleep(SURGE_SECONDS))
        measure(market, "recovery", lambda: time.sleep(RECOVERY_SECONDS))
        levels = host.spawn(host.program, "slo", "--check")
        check(f"the service levels hold {RECOVERY_SECONDS} s after the crash", levels.wait(60) == 0, levels.output())

        # A quarter of the time on two cores is half of what the worker needs.
        _, age_ms = measure(market, "starved", lambda: starve(market.worker, usual / 4))
        check("trades still arrive", age_ms < STARVED_AGE_SECONDS_MAX * 1000, age_ms)
        reasons = {it["why"] for it in market.rows("/v1/hot/liquidity") if it["spread_bps"] is None}
        check("books give way, and the reader is told", any("give way" in it for it in reasons), reasons)
        until = floor(time.time()) + MINUTE
        wait_for("return of every book", lambda: market.books() == len(market.sources), START_SECONDS_MAX)

        time.sleep(max(0, until + 1 - time.time()))
        figure("the worker's peak memory in MB", market.peak_mb(), aim=MEMORY_AIM_MB)
        check_candles(market, since, until)
        lost = market.metric("renewals_total", "lost")
        check("no lease was lost", lost == 0 and market.tokens() == tokens, (lost, tokens, market.tokens()))
