"""One cause gives one incident, one page and one resolve, with shipped timers.

Pages go to a local receiver of PagerDuty's Events API and to a real Alertmanager. The full disk needs root.
"""

import json
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from pathlib import Path
from typing import Any

from oracle.pages import Pager, start_pager
from oracle.stage import Stage
from world import REGIONS, Demo, check, demo, free_ports, wait_for

EAST, WEST, EUROPE = REGIONS
ALERTMANAGER = f"127.0.0.1:{free_ports()}"
WORDS_MAX = 60
# Long enough for a second, wrong page or resolve to arrive.
SETTLE_S = 20

Fault = Callable[[Stage], AbstractContextManager[None]]


@contextmanager
def lost_region(stage: Stage) -> Iterator[None]:
    stage.world.run("lab", "kill", EAST, "--keep-down")
    try:
        yield
    finally:
        stage.world.run("lab", "start", EAST)


@contextmanager
def full_disk(stage: Stage) -> Iterator[None]:
    filler = stage.folder(EAST) / "filler"
    with suppress(OSError), filler.open("wb", buffering=0) as file:
        while file.write(bytes(1 << 16)):
            pass
    yield
    filler.unlink()


@contextmanager
def venue_outage(stage: Stage) -> Iterator[None]:
    stage.world.run("lab", "venue", "--block", "kraken", "--status", "503", "--seconds", "75")
    yield


@contextmanager
def lost_quorum(stage: Stage) -> Iterator[None]:
    for region in (WEST, EUROPE):
        stage.world.run("lab", "kill", f"node-{region}", "--keep-down")
    yield
    for region in (WEST, EUROPE):
        stage.world.run("lab", "start", f"node-{region}")


# Each fault with the subject of its incident, and the causes that are true of it.
CASES: list[tuple[Fault, str, set[str]]] = [
    (lost_region, EAST, {"node_down", "region_silent", "region_lost", "holder_lost", "worker_down"}),
    (full_disk, EAST, {"slow_disk", "holder_degraded"}),
    (venue_outage, "kraken", {"provider_outage"}),
    (lost_quorum, EAST, {"isolated_self", "node_down"}),
]


def firing() -> list[dict[str, str]] | None:
    web = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with suppress(OSError), web.open(f"http://{ALERTMANAGER}/api/v2/alerts", timeout=5) as response:
        return [it["labels"] for it in json.load(response) if it["labels"]["severity"] == "page"]
    return None


def actions(action: str) -> list[str]:
    return [it["dedup_key"] for it in Pager.events if it["event_action"] == action]


def incidents(world: Demo) -> list[dict[str, Any]]:
    shown = world.attempt("status", "-o", "json")
    if not shown.stdout:
        shown = world.attempt("status", "--local", "-o", "json")
    return list(json.loads(shown.stdout or "{}").get("incidents", []))


def trial(stage: Stage, fault: Fault, subject: str, causes: set[str]) -> None:
    world, name = stage.world, fault.__name__
    wait_for("healthy status", lambda: world.attempt("status", "--check").returncode == 0, 180)
    Pager.events.clear()
    seen: dict[tuple[str, str], str] = {}
    began = time.monotonic()

    def watch(is_done: Callable[[], object]) -> bool:
        for it in incidents(world):
            seen.setdefault((it["subject"], it["cause"]), f"+{time.monotonic() - began:.0f} s: {it['headline']}")
        return bool(is_done())

    with fault(stage):
        wait_for(f"page for {name}", lambda: watch(lambda: actions("trigger")), 150)
        settled = time.monotonic() + SETTLE_S
        wait_for("further pages", lambda: watch(lambda: time.monotonic() > settled), 60)
        found, alerts = incidents(world), firing()
        text = " ".join(it[key] or "" for it in found for key in ("headline", "effect", "action", "command"))
        check(f"{name}: one incident: {text}", len(found) == 1 and len(text.split()) <= WORDS_MAX, found)
        is_true = all(cause == "no_leader" or (it == subject and cause in causes) for it, cause in seen)
        check(f"{name}: no false diagnosis", is_true, seen)
        check(f"{name}: Alertmanager has one page", len(alerts or []) == 1, alerts)
    wait_for(f"resolve of {name}", lambda: actions("resolve"), 240)
    time.sleep(SETTLE_S)
    pages = actions("trigger")
    check(f"{name}: one page and one resolve", len(pages) == 1 and actions("resolve") == pages, Pager.events)
    wait_for("resolve at Alertmanager", lambda: firing() == [], 90)


def run(program: Path) -> None:
    with demo(program, "--pairs=2", "--no-history") as world:
        (world.folder / "alertmanager.yaml").write_text("route: {receiver: none}\nreceivers: [{name: none}]\n")
        options = ["--config.file=alertmanager.yaml", "--storage.path=alertmanager", "--cluster.listen-address="]
        world.start(["prometheus-alertmanager", f"--web.listen-address={ALERTMANAGER}", *options])
        wait_for("Alertmanager", lambda: firing() == [])
        world.set_notify_drivers({"pager": start_pager(world), "alerts": {"alertmanager": f"http://{ALERTMANAGER}"}})
        stage = Stage(world, time.time())
        stage.mount_small_disk(EAST)
        try:
            for case in CASES:
                trial(stage, *case)
        finally:
            stage.unmount()
