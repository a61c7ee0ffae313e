"""Measures the console's views and memory with many symbols and audit entries."""

import json
import re
import statistics
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import islice
from pathlib import Path

from browser import VIEWS, Console, chromium
from world import Demo, check, demo

AUDIT_ENTRIES = 100_000
CLIENTS = 8
ROUNDS = 5
MINUTES = 3
WATCH_S = 20
# Each page's path, and the element that makes it usable.
PAGES = {
    "overview": (VIEWS["overview"], "#holders"),
    "approvals": (VIEWS["approvals"], "#plan-form"),
    "promotion": (VIEWS["promotion"], ".timeline"),
    "data": (VIEWS["data"], "#heat"),
    "market": (VIEWS["market"], "#scan-table"),
    "market, filtered": ("market?sort=turnover_24h&min_turnover=1&traded_within=1d", "#scan-table"),
    "audit": (VIEWS["audit"], "#audit"),
    "audit, searching every entry": ("audit?search=switchover", "#audit"),
}
# Notes the first frame in which the scripts have run and an element is there. Playwright's own waits add up to 0.3 s.
STOPWATCH = """window.shownAt = {};
addEventListener("DOMContentLoaded", function watch() {
  for (const it of SELECTORS) if (document.querySelector(it)) shownAt[it] ??= performance.now();
  requestAnimationFrame(watch);
});"""


def pause_often(world: Demo, count: int) -> None:
    connection = world.connection(world.identity("ana")["CRYPTORUN_ENDPOINTS"].split(",")[0])
    body = json.dumps({"tier": "warm", "reason": "benchmark", "for_ms": 1000})
    while count:
        connection.request("POST", "/v1/pauses", body, {"content-type": "application/json"})
        response = connection.getresponse()
        text = response.read()
        if response.status == 429:
            time.sleep(0.05)
        elif response.status < 300:
            count -= 1
        else:
            check("a pause is accepted", False, text)


def load(console: Console, path: str, selector: str) -> tuple[float, float]:
    """Returns the seconds until the page is usable, and until nothing is loading any more."""
    begun = time.perf_counter()
    console.page.goto(console.address + path)
    usable = console.page.wait_for_function("it => shownAt[it]", arg=selector).json_value() / 1000
    while console.page.locator("[aria-busy]").count():
        time.sleep(0.02)
    return usable, time.perf_counter() - begun


def minute_delays(world: Demo, console: Console) -> Iterator[float]:
    console.open("market")
    addresses = dict(it.split("=") for it in world.identity("ana")["CRYPTORUN_WORKERS"].split(","))
    connection = world.connection(addresses[world.scope("warm/global")["holder"]])
    connection.request("GET", "/v1/data/stream?events=scans")
    for line in islice((it for it in connection.getresponse() if b"finished_to" in it), MINUTES):
        begun, finished = time.perf_counter(), int(re.findall(rb'"finished_to":(\d+)', line)[0])
        minute = time.strftime("%H:%M:%S", time.gmtime(finished / 1000))
        console.page.wait_for_function("it => document.getElementById('minute').textContent === it", arg=minute)
        yield time.perf_counter() - begun


def run(program: Path, sources: int) -> None:
    # Each of the four venues trades four fifths of the pairs.
    with demo(program, "--rtt=1/1/1", f"--pairs={sources * 8 // 25}") as world, chromium() as browser:
        world.switchover("us-west-2", "warm/global")
        with ThreadPoolExecutor(CLIENTS) as pool:
            list(pool.map(partial(pause_often, world), [AUDIT_ENTRIES // CLIENTS] * CLIENTS))
        console = Console(world, browser, "ana")
        console.page.add_init_script(STOPWATCH.replace("SELECTORS", json.dumps([it for _, it in PAGES.values()])))
        print("| view | first time | all parts | again, median |\n| --- | --- | --- | --- |")
        for name, (path, selector) in PAGES.items():
            (first, whole), *again = [load(console, path, selector) for _ in range(1 + ROUNDS)]
            print(
                f"| {name} | {first:.2f} s | {whole:.2f} s | {statistics.median(it[0] for it in again):.2f} s |",
                flush=True,
            )
            console.page.wait_for_timeout(WATCH_S * 1000)
        for path, selector in (("market", "#count"), ("audit", "#verdict")):
            console.open(path)
            print(console.page.inner_text(selector).splitlines()[0])
        print(f"a new minute appears {statistics.median(minute_delays(world, console)):.2f} s after its event (median)")
        peak = re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{console.process.pid}/status").read_text())[0]
        print(f"peak memory of the console: {int(peak) // 1024} MB")
