"""Receives pages as PagerDuty does, and judges them: verdict (d).

Under any faults, there are no more pages than faults, no page is hidden by an open alert's key, and every incident is
resolved. Under an outage, whose effects are known, a page must also come in time, have an effect, and stay open while
that effect lasts.
"""

import json
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, ClassVar

from world import REGIONS, Demo

from .reader import Client, Unavailable
from .rules import Read
from .stage import Stage
from .truth import SYMBOLS

SCOPE = "warm/global"
# The ages of candles in the manual: the target, the warning level without and with a margin, and the latest page.
TARGET_S, STALE_S, WARNING_S, PAGED_BY_S = 60, 90, 100, 145
# Long enough for a further, wrong page to arrive.
AFTERMATH_S = 30
# An outage of trades or sessions that is shorter than this justifies no page.
OUTAGE_MIN_S = 20
INCIDENT_EVENTS = ("incident", "isolated")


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


class Pages:
    def __init__(self, stage: Stage, fault_count: int, is_outage: bool) -> None:
        self.stage, self.pages_left, self.is_outage = stage, fault_count, is_outage
        self.clients = [Client(stage.world, it, 3) for it in REGIONS]
        self.open: dict[str, dict[str, Any]] = {}
        self.summaries: list[str] = []
        self.justified_at, self.connected_at, self.troubled_at = 0.0, time.time(), time.time()
        # By region, for the busy pairs and for all pairs. A venue's quiet pairs can page, but need not.
        self.busy_proven_to, self.all_proven_to = (dict.fromkeys(REGIONS, time.time()) for _ in range(2))
        Pager.events.clear()

    def run(self) -> None:
        while not self.stage.stop.wait(2):
            events, was_paged = [Pager.events.pop(0) for _ in range(len(Pager.events))], self.incidents()
            age = self.measure_effects() if self.is_outage else 0
            for event in events:
                self.receive(event["dedup_key"], event["event_action"], event["payload"])
            if was_paged and not self.incidents() and age > WARNING_S:
                self.fail("resolved too early", f"candles are {age:.0f} s old: {was_paged}")
            if age > PAGED_BY_S and not any(SCOPE in it or "no scope gets" in it for it in self.incidents()):
                self.fail("no page", f"candles are {age:.0f} s old, and none names {SCOPE}: {self.open}")
            for subject, since in list(self.stage.harmed.items()):
                if time.time() - since > PAGED_BY_S and not any(subject in it for it in self.summaries):
                    self.fail("no page", f"none has named {subject}: {self.summaries}")
            # A promotion that did not complete is closed by hand.
            if age > TARGET_S or any(it["class"] != "ended" for it in self.open.values()):
                self.troubled_at = time.time()

    def unhealed(self) -> Iterator[str]:
        yield from (f"pages are open: {it}" for it in self.incidents())
        if self.is_outage and time.time() - self.troubled_at < AFTERMATH_S:
            yield f"pages and candles have not been in order for {AFTERMATH_S} s: {list(self.open)}"

    def incidents(self) -> list[str]:
        return [it["summary"] for it in list(self.open.values()) if it["class"] in INCIDENT_EVENTS]

    def measure_effects(self) -> float:
        """Notes whether a page is justified now. Returns the age of the busy pairs' candles in the worst region."""
        with ThreadPoolExecutor() as pool:
            if all(list(pool.map(self.read, self.clients))):
                self.connected_at = time.time()
        now = time.time()
        age, quiet_age = (now - min(it.values()) for it in (self.busy_proven_to, self.all_proven_to))
        has_no_trades = any(since + OUTAGE_MIN_S < now < until for _, since, until in self.stage.truth.unreachable)
        is_old = age > TARGET_S or quiet_age > STALE_S
        if is_old or now - self.connected_at > OUTAGE_MIN_S or has_no_trades or self.stage.harmed:
            self.justified_at = now
        return age

    def read(self, client: Client) -> bool:
        """Reads a region's candles. Returns whether its worker responds and reaches the cluster."""
        try:
            for proven_to, symbols in ((self.busy_proven_to, SYMBOLS[:2]), (self.all_proven_to, SYMBOLS)):
                if at := client.get("/v1/data/candles", symbols=",".join(symbols), limit=1)[1]["proven_to"]:
                    proven_to[client.region] = at / 1000
            return client.get("/partition")[1]["partition_mode"] is False
        except Unavailable:
            return False

    def receive(self, key: str, action: str, page: dict[str, Any]) -> None:
        self.stage.verdicts.say(f"pager: {action} {key}: {page['summary']}")
        is_incident = page["class"] in INCIDENT_EVENTS
        if action == "resolve":
            self.open.pop(key, None)
        elif key not in self.open:
            self.open[key] = page
            self.summaries.append(page["summary"])
            self.pages_left -= is_incident
            if is_incident and self.pages_left < 0:
                self.fail("more pages than faults", page["summary"])
            if is_incident and self.is_outage and time.time() - self.justified_at > OUTAGE_MIN_S:
                self.fail("page without an effect", page["summary"])
        elif not is_incident and page["class"] != self.open[key]["class"]:
            self.fail("page under an open key", f"{key}: {page['summary']}")

    def fail(self, kind: str, text: str) -> None:
        self.stage.verdicts.fail("d", Read("all regions", "pages", time.time()), kind, text)
