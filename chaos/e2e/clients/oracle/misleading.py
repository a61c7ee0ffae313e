"""Faults under which right rows can mislead: reads that fail, price breaks, and pairs that leave."""

import re
import resource
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from subprocess import TimeoutExpired
from typing import Any

from world import REGIONS, Failure

from .faults import Draw, Fault, lasting
from .stage import BAD_SECTOR, NO_PERMISSION, Stage
from .truth import BUSY, SYMBOLS, VENUES, Source

# No stream follows it, and it trades every few seconds.
LEAVING = BUSY[-1]


def failing_reads(draw: Draw, kind: int) -> Fault:
    files = draw.choice(["/queue/", ".parquet", "_delta_log/", *["candles.sqlite"] * (kind == BAD_SECTOR)])
    offset = draw.choice([8, 600]) if files in (".parquet", "_delta_log/") else 4096 * draw.randint(1, 6)
    region, span = draw.region(), draw.span(30, 70)
    name = f"worker-{region}"

    def act(stage: Stage) -> None:
        stage.fail_reads(name, kind, files, offset)
        stage.sleep(span[1])
        stage.fail_reads(name)

    text = f"{files} in {region}" + f", at byte {offset}" * (kind == BAD_SECTOR)
    return Fault(text, *span, act, prepare=lambda stage: stage.preload_failing_reads(name), holds=region)


def no_descriptors(draw: Draw) -> Fault:
    region, span = draw.region(), draw.span(20, 50)

    def act(stage: Stage) -> None:
        pid = stage.pid(f"worker-{region}")
        limits = resource.prlimit(pid, resource.RLIMIT_NOFILE)
        lowest_free = min(set(range(4096)) - open_descriptors(pid))
        resource.prlimit(pid, resource.RLIMIT_NOFILE, (lowest_free, limits[1]))
        stage.sleep(span[1])
        with suppress(ProcessLookupError):
            resource.prlimit(pid, resource.RLIMIT_NOFILE, limits)

    return Fault(region, *span, act, holds=region)


def open_descriptors(pid: int) -> set[int]:
    return {int(it.name) for it in Path(f"/proc/{pid}/fd").iterdir()}


def price_break(draw: Draw) -> Fault:
    # A worker reads a venue's list of pairs once a minute, so it cannot miss a longer halt.
    source, span = Source(draw.choice(VENUES), draw.choice(SYMBOLS[:2])), draw.span(70, 80)
    halt = lasting(str(source), span, "pair", kind="redenominate", **source._asdict())

    def act(stage: Stage) -> None:
        stage.truth.repriced.add(source)
        halt.act(stage)

    return replace(halt, act=act, sources=[source], holds=f"trading of {source.venue}", needs_venue=True)


def pair_leaves(draw: Draw) -> Fault:
    def act(stage: Stage) -> None:
        def edit(config: dict[str, Any]) -> None:
            listing = {"symbols": kept, "venues": VENUES, "quotes": False}
            config["market"] = {"maps": {}, "scopes": dict.fromkeys(("warm/global", "cold/global"), listing)}

        listed = re.findall(r"\w+/USD", (stage.world.data / f"worker-{REGIONS[0]}.yaml").read_text())
        kept, stage.truth.left = sorted(set(listed) - {LEAVING}), LEAVING
        for _ in range(20):
            with suppress(Failure, TimeoutExpired, IndexError):
                return stage.world.configure(edit)
            stage.sleep(10)
        raise Failure(f"{LEAVING} cannot be removed")

    # Early, so that its data becomes old during the run.
    return Fault(LEAVING, draw.randint(0, 30), 5, act, sources=[Source(draw.choice(VENUES), LEAVING)])


OF_READS: dict[str, Callable[[Draw], Fault]] = {
    "bad-sector": partial(failing_reads, kind=BAD_SECTOR),
    "no-permission": partial(failing_reads, kind=NO_PERMISSION),
    "no-descriptors": no_descriptors,
}
OF_PAIRS = {"price-break": price_break, "pair-leaves": pair_leaves}
MISLEADING_FAULTS: dict[str, Callable[[Draw], Fault]] = {**OF_READS, **OF_PAIRS}


def of_seed(seed: int) -> list[str]:
    """Returns the names of a seed's two faults. Six seeds in a row have all combinations."""
    return [list(it)[seed % len(it)] for it in (OF_READS, OF_PAIRS)]
