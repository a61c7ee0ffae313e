"""Outages that never make the candles old for long: faults in spells, reads that fail, and a disk that fills."""

import os
import shutil
import signal
import time
from collections.abc import Callable
from itertools import cycle
from random import Random

from world import REGIONS, SCOPE, Failure, wait_for

from .faults import WITH_HISTORY, Fault, import_trades
from .reader import Client, Unavailable, only, rfc3339
from .stage import NO_PERMISSION, Stage
from .truth import HOUR

LASTS = 160
# A twenty-fifth of this still has room for the run.
DISK_BYTES = 3 << 30


def in_spells(stage: Stage, subject: str, spell: tuple[int, int], freeze: Callable[[bool], None]) -> None:
    with stage.harming(subject):
        end = time.time() + LASTS
        for is_frozen, seconds in cycle(zip((True, False), spell, strict=True)):
            freeze(is_frozen)
            stage.sleep(min(seconds, end - time.time()))
            if time.time() >= end or stage.stop.is_set():
                break
        freeze(False)


def draw_spell(draw: Random) -> tuple[int, int]:
    """Returns the seconds of a freeze, which stays below the detection time, and of the recovery after it."""
    return draw.randint(30, 55), draw.randint(3, 8)


def flapping_worker(draw: Random, region: str) -> Fault:
    spell = draw_spell(draw)

    def act(stage: Stage) -> None:
        in_spells(stage, region, spell, lambda is_frozen: stage.freeze(f"worker-{region}", is_frozen))

    return Fault(f"{region}, frozen for {spell[0]} s of {sum(spell)}", 0, LASTS, act)


def flapping_application(draw: Random) -> Fault:
    spell = draw_spell(draw)

    def act(stage: Stage) -> None:
        runs = {it: stage.world.lease(it, "run", SCOPE, "--", "sleep", "1d") for it in REGIONS}
        holder = runs[wait_for(f"holder of {SCOPE}", stage.world.holder)]
        in_spells(stage, SCOPE, spell, lambda it: holder.send_signal(signal.SIGSTOP if it else signal.SIGCONT))

    return Fault(f"frozen for {spell[0]} s of {sum(spell)}", 0, LASTS, act)


def unreadable_history(region: str) -> Fault:
    name, source = f"worker-{region}", WITH_HISTORY[0]

    def prepare(stage: Stage) -> None:
        import_trades(stage, source, [(stage.truth.began - 50 * HOUR, stage.truth.began - 48 * HOUR)])
        stage.preload_failing_reads(name)

    def act(stage: Stage) -> None:
        client, end = Client(stage.world, region, 3), time.time() + LASTS
        since, until = (rfc3339(stage.truth.began - it * HOUR) for it in (50, 48))
        stage.fail_reads(name, NO_PERMISSION, ".parquet")
        with stage.harming(region):
            while time.time() < end and not stage.stop.wait(0.1):
                try:
                    client.get("/v1/data/trades", since=since, until=until, **only(source))
                except Unavailable:
                    continue
                raise Failure(f"{region} has served trades from files that it cannot read")
        stage.fail_reads(name)

    return Fault(region, 0, LASTS, act, prepare)


def filling_disk(region: str) -> Fault:
    def act(stage: Stage) -> None:
        filler, disk = stage.folder(region) / "filler", shutil.disk_usage(stage.folder(region))
        with stage.harming(region), filler.open("wb") as file:
            os.posix_fallocate(file.fileno(), 0, disk.free - disk.total // 25)
            stage.sleep(LASTS)
        filler.unlink()

    return Fault(region, 0, LASTS, act, lambda stage: stage.mount_small_disk(region, DISK_BYTES))
