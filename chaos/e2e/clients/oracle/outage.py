"""An outage: one or two faults that last long enough to page, and an operator who runs the advised commands."""

import json
import re
import shlex
import time
from dataclasses import replace
from functools import partial
from random import Random

from world import REGIONS, Demo, Failure, free_ports

from . import neglect
from .faults import Fault, cut, down, lasting, unreachable
from .pages import WARNING_S, Pages
from .stage import Stage

SPAN = (0, neglect.LASTS)
REFUSED, USAGE = 3, 2


def draw_outage(seed: int) -> list[Fault]:
    """Draws a fault of the cluster, and in most seeds one of a venue or a link. 14 seeds in a row use every fault."""
    draw = Random(seed)
    region = draw.choice([REGIONS[0]] * 2 + REGIONS)
    others = [it for it in REGIONS if it != region]
    other, worker, node = draw.choice(others), f"worker-{region}", f"node-{region}"
    killed = partial(down, span=SPAN, stop=Stage.kill, resume=Stage.start)
    first = [
        ("kill", killed([worker, node])),
        ("kill", killed([worker])),
        ("wrong-data-port", wrong_port(region, "^  data: ")),
        ("kill", killed([node])),
        ("freeze", down([worker], SPAN, partial(Stage.freeze, is_frozen=True), partial(Stage.freeze, is_frozen=False))),
        ("kill", killed([f"node-{it}" for it in others])),
        ("link-cut", cut(region, other, "both", SPAN)),
        ("wrong-api-port", wrong_port(region, '^  - "')),
        ("link-cut", cut(region, None, "both", SPAN)),
        ("blocked-region", lasting(f"kraken in {region}", SPAN, "block", venue="kraken", status=503, region=region)),
        ("flapping-worker", neglect.flapping_worker(draw, region)),
        ("flapping-program", neglect.flapping_application(draw)),
        ("unreadable", neglect.unreadable_history(region)),
        ("filling-disk", neglect.filling_disk(region)),
    ]
    second = [
        ("outage", unreachable(["okx"], SPAN)),
        ("rest-down", lasting("coinbase", SPAN, "block", venue="coinbase", status=503, region=None, rest_only=True)),
        ("link-cut", cut(region, other, "a_to_b", SPAN)),
    ]
    return [replace(fault, name=name) for name, fault in [first[seed % len(first)], *second[seed % 5 :][:1]]]


def wrong_port(region: str, before: str) -> Fault:
    """Gives a worker an unused port wherever an address follows the pattern `before`."""

    def act(stage: Stage) -> None:
        file = stage.world.data / f"worker-{region}.yaml"
        saved = file.read_text()
        wrong = re.sub(rf"(?m)({before}127\.0\.0\.1:)\d+", rf"\g<1>{free_ports()}", saved)
        for text, lasts in ((wrong, SPAN[1]), (saved, 0)):
            file.write_text(text)
            stage.lab("kill", target=f"worker-{region}", signal="term", keep_down=False)
            stage.sleep(lasts)

    return Fault(region, *SPAN, act)


def operate(stage: Stage, pages: Pages) -> None:
    """Runs the commands that `status` advises, once a page is open and the candles are too old."""
    world, zero = stage.world, stage.verdicts.zero
    stage.sleep(zero + WARNING_S - time.time())
    while not pages.open:
        if stage.stop.wait(2) or time.time() > zero + SPAN[1]:
            return
    for line in advised(world):
        words, users = shlex.split(line)[1:], ["ana"]
        if words[:2] == ["region", "failover"]:
            words, users = [*words, "--execute", "--reason", "advised"], ["ana", "ben"]
        elif words[:2] == ["replication", "approve"]:
            words, users = [*words, "--yes", "--reason", "advised"], ["ana", "ben"]
        for user in users:
            done = world.attempt(*words, by=user)
            stage.verdicts.say(f"{user} runs {line}: exit {done.returncode}")
            if done.returncode in (REFUSED, USAGE) and line in advised(world):
                raise Failure(f"the advice is refused: {line}: {done.stdout}{done.stderr}")


def advised(world: Demo) -> list[str]:
    incidents = json.loads(world.attempt("status", "-o", "json").stdout or "{}").get("incidents", [])
    if wrong := [it for it in incidents if "lost-copy" in it["action"]]:
        raise Failure(f"no copy is damaged: {wrong}")
    return [line for it in incidents if it["confirmed"] and it["command"] for line in it["command"].split("; ")]
