"""An oracle for signals, with real processes and shipped timers.

Each seed draws one or two faults. The oracle reads candles as a scanner does, receives pages as PagerDuty does, and runs
the commands that `status` advises. It shares no logic with the product.
"""

import http.client
import json
import random
import re
import shlex
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, suppress
from datetime import datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, ClassVar

from world import REGIONS, Demo, Failure, check, demo, free_ports, wait_for

SCOPE = "warm/global"
# The ages of candles in the manual: the target, the warning level with a margin, and the latest page.
TARGET_S, WARNING_S, PAGED_BY_S = 60, 100, 145
FAULT_S, RECOVERY_S, AFTERMATH_S = 160, 480, 30
# An outage of trades or sessions that is shorter than this justifies no page.
OUTAGE_MIN_S = 20
REFUSED, USAGE = 3, 2
INCIDENT_EVENTS = ("incident", "isolated")

Fault = AbstractContextManager[None]


class Pager(BaseHTTPRequestHandler):
    events: ClassVar[list[dict[str, Any]]] = []

    def do_POST(self) -> None:
        self.events.append(json.loads(self.rfile.read(int(self.headers["content-length"]))))
        self.send_response(202)
        self.send_header("content-length", "0")
        self.end_headers()

    def log_message(self, *_: Any) -> None:
        pass


def start_pager(world: Demo) -> dict[str, str]:
    """Starts the receiver of PagerDuty's events, and returns its driver."""
    server = ThreadingHTTPServer(("127.0.0.1", 0), Pager)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    key = world.folder / "pager.key"
    key.write_text("0" * 32)
    return {"pagerduty": f"http://127.0.0.1:{server.server_port}/v2/enqueue", "key_file": str(key)}


@contextmanager
def lab(world: Demo, begin: list[str], end: list[str]) -> Iterator[None]:
    for line in begin:
        world.run("lab", *line.split())
    yield
    for line in end:
        world.run("lab", *line.split())


def restart_with(world: Demo, region: str, edit: Callable[[str], str]) -> None:
    file = world.data / f"worker-{region}.yaml"
    file.write_text(edit(file.read_text()))
    world.run("lab", "kill", f"worker-{region}", "--term")


@contextmanager
def wrong_port(world: Demo, region: str, before: str) -> Iterator[None]:
    """Gives a worker an unused port wherever an address follows the pattern `before`."""
    saved, port = (world.data / f"worker-{region}.yaml").read_text(), free_ports()
    restart_with(world, region, lambda text: re.sub(rf"(?m)({before}127\.0\.0\.1:)\d+", rf"\g<1>{port}", text))
    yield
    restart_with(world, region, lambda _: saved)


def draw(world: Demo, seed: int) -> dict[str, Fault]:
    """Draws a fault of the cluster, and in most seeds one of a venue or a link. Ten seeds in a row use every fault."""
    dice = random.Random(seed)
    region = dice.choice([world.scope(SCOPE)["assigned"]] * 2 + REGIONS)
    others = [it for it in REGIONS if it != region]
    other, span, nodes = dice.choice(others), f"--seconds {FAULT_S}", [f"node-{it}" for it in others]
    first = {
        "region dies": lab(world, [f"kill {region} --keep-down"], [f"start {region}"]),
        "worker dies": lab(world, [f"kill worker-{region} --keep-down"], [f"start worker-{region}"]),
        "data port": wrong_port(world, region, "^  data: "),
        "node dies": lab(world, [f"kill node-{region} --keep-down"], [f"start node-{region}"]),
        "worker hangs": lab(world, [f"freeze worker-{region}"], [f"thaw worker-{region}"]),
        "other nodes die": lab(world, [f"kill {it} --keep-down" for it in nodes], [f"start {it}" for it in nodes]),
        "link cut": lab(world, [f"cut {region} {other}"], ["heal"]),
        "API port": wrong_port(world, region, '^  - "'),
        "region cut": lab(world, [f"cut {region}"], ["heal"]),
        "venue unreachable": lab(world, [f"venue --block kraken --from {region} {span}"], []),
    }
    second = {
        "venue down": lab(world, [f"venue --block okx {span}"], []),
        "venue's REST down": lab(world, [f"venue --block coinbase --rest-only {span}"], []),
        f"one direction to {other}": lab(world, [f"cut {region} {other} --direction a-to-b"], ["heal"]),
    }
    name, fault = list(first.items())[seed % len(first)]
    return dict([(f"{name} at {region}", fault), *list(second.items())[seed % 5 :][:1]])


def get(world: Demo, region: str, path: str) -> Any:
    addresses = dict(it.split("=") for it in world.identity("ana")["CRYPTORUN_WORKERS"].split(","))
    with closing(world.connection(addresses[region])) as connection, suppress(OSError, http.client.HTTPException):
        connection.timeout = 3
        connection.request("GET", path)
        response = connection.getresponse()
        return json.load(response) if response.status == 200 else None
    return None


class Judge:
    def __init__(self, world: Demo, faults: list[str]) -> None:
        self.world, self.faults, self.began = world, faults, time.time()
        self.proven_to = dict.fromkeys(REGIONS, self.began)
        self.open: dict[str, dict[str, Any]] = {}
        self.pages: list[str] = []
        self.worst_age, self.justified_at, self.connected_at = 0.0, 0.0, self.began

    def read(self, region: str) -> bool:
        """Reads a region's candles. Returns whether its worker responds and reaches the cluster."""
        candles = get(self.world, region, "/v1/data/candles?limit=1")
        if candles and candles["proven_to"]:
            self.proven_to[region] = candles["proven_to"] / 1000
        return bool(candles) and (get(self.world, region, "/partition") or {}).get("partition_mode") is False

    def age(self) -> float:
        return time.time() - min(self.proven_to.values())

    def incidents(self) -> list[str]:
        return [it["summary"] for it in self.open.values() if it["class"] in INCIDENT_EVENTS]

    def is_calm(self) -> bool:
        return self.age() <= TARGET_S and all(it["class"] == "ended" for it in self.open.values())

    def observe(self) -> None:
        time.sleep(2)
        events = [Pager.events.pop(0) for _ in range(len(Pager.events))]
        with ThreadPoolExecutor() as pool:
            if all(list(pool.map(self.read, REGIONS))):
                self.connected_at = time.time()
        now, age, was_paged = time.time(), self.age(), self.incidents()
        self.worst_age = max(self.worst_age, age)
        has_no_trades = "venue down" in self.faults and OUTAGE_MIN_S < now - self.began < FAULT_S
        if age > TARGET_S or now - self.connected_at > OUTAGE_MIN_S or has_no_trades:
            self.justified_at = now
        for event in events:
            self.receive(event["dedup_key"], event["event_action"], event["payload"])
        if was_paged and not self.incidents() and age > WARNING_S:
            raise Failure(f"resolved while candles are {age:.0f} s old: {was_paged}")
        if age > PAGED_BY_S and not any(SCOPE in it or "no scope gets" in it for it in self.incidents()):
            raise Failure(f"candles are {age:.0f} s old, and no open page names {SCOPE}: {self.open} {self.proven_to}")

    def receive(self, key: str, action: str, page: dict[str, Any]) -> None:
        print(f"      +{time.time() - self.began:.0f} s {action} {key}: {page['summary']}", flush=True)
        is_incident = page["class"] in INCIDENT_EVENTS
        if action == "resolve":
            self.open.pop(key, None)
        elif key not in self.open:
            self.open[key] = page
            self.pages += [page["summary"]] * is_incident
            if is_incident and time.time() - self.justified_at > OUTAGE_MIN_S:
                raise Failure(f"a page without an effect: {page}")
        elif not is_incident and page["class"] != self.open[key]["class"]:
            raise Failure(f"a page under an open key: {page}")


def advised(world: Demo) -> list[str]:
    incidents = json.loads(world.attempt("status", "-o", "json").stdout or "{}").get("incidents", [])
    if wrong := [it for it in incidents if "lost-copy" in it["action"]]:
        raise Failure(f"no copy is damaged: {wrong}")
    return [line for it in incidents if it["confirmed"] and it["command"] for line in it["command"].split("; ")]


def follow_advice(world: Demo) -> None:
    for line in advised(world):
        words, users = shlex.split(line)[1:], ["ana"]
        if words[:2] == ["region", "failover"]:
            words, users = [*words, "--execute", "--reason", "advised"], ["ana", "ben"]
        elif words[:2] == ["replication", "approve"]:
            words, users = [*words, "--yes", "--reason", "advised"], ["ana", "ben"]
        for user in users:
            done = world.attempt(*words, by=user)
            print(f"      {user} runs {line}: exit {done.returncode}", flush=True)
            if done.returncode in (REFUSED, USAGE) and line in advised(world):
                raise Failure(f"the advice is refused: {line}: {done.stdout}{done.stderr}")


def lost_trades(world: Demo, since: float) -> list[str]:
    """Compares each region's finished candles of one pair with the venue's own count of trades."""
    described = json.loads((world.data / "demo.json").read_text())
    venue = next(it for it in described["processes"] if it["role"] == "venue")["addresses"]["rest"]
    with closing(http.client.HTTPConnection(venue, timeout=30)) as connection:
        connection.request("GET", f"/0/public/OHLC?pair=BTC/USD&interval=1&since={since:.0f}&client=oracle")
        listed = next(it for it in json.load(connection.getresponse())["result"].values() if isinstance(it, list))
    counts = {it[0]: it[7] for it in listed if since <= it[0] < time.time() - 60 - TARGET_S and it[7]}
    wrong = [] if counts else ["the venue lists no candle"]
    for region in REGIONS:
        rows = get(world, region, "/v1/data/candles?venues=kraken&symbols=BTC/USD&limit=30")["rows"]
        held = {datetime.fromisoformat(it["time"]).timestamp(): it["trades"] for it in rows}
        wrong += [
            f"{region} at {at}: {held.get(at)} of {count}" for at, count in counts.items() if held.get(at) != count
        ]
    return wrong


def run_seed(world: Demo, seed: int) -> None:
    faults = draw(world, seed)
    print(f"seed {seed}: {', '.join(faults)}", flush=True)
    judge = Judge(world, list(faults))
    with ExitStack() as injected, ThreadPoolExecutor() as pool:
        for fault in faults.values():
            injected.enter_context(fault)
        operator = None
        while (elapsed := time.time() - judge.began) < FAULT_S:
            judge.observe()
            if judge.open and elapsed > WARNING_S and not operator:
                operator = pool.submit(follow_advice, world)
        if operator:
            operator.result()
    healed = troubled = time.time()
    while time.time() - troubled < AFTERMATH_S:
        judge.observe()
        troubled = troubled if judge.is_calm() else time.time()
        if troubled - healed > RECOVERY_S:
            raise Failure(f"not recovered: {judge.open} {judge.proven_to}")
    summary = f"{len(judge.pages)} pages for {len(faults)} faults, candles up to {judge.worst_age:.0f} s old"
    check(f"seed {seed}: {summary}", len(judge.pages) <= len(faults), judge.pages)
    lost = lost_trades(world, judge.began)
    check(f"seed {seed}: no trade is lost", not lost, lost)


def run(program: Path, seeds: range) -> None:
    for seed in seeds:
        with demo(program, "--pairs=2", "--no-history") as world:
            world.set_notify_drivers({"pager": start_pager(world)})
            for region in REGIONS:
                restart_with(world, region, lambda text: re.sub(r"(?m)^(cold|scrub_every|seal_every):.*\n", "", text))
            time.sleep(5)
            wait_for("healthy status", lambda: world.attempt("status", "--check").returncode == 0, 180)
            Pager.events.clear()
            run_seed(world, seed)
