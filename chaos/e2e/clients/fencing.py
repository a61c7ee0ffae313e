"""The manual's writer runs in three regions and writes to PostgreSQL while its holder suffers faults."""

import random
import signal
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any

from world import FOR_LEASES, REGIONS, SCOPE, Demo, Started, check, demo, example, postgres, signal_all, wait_for

FAULTS = ["switchover", "partition", "freeze", "kill"]
STALE = """SELECT count(*) FROM (SELECT token, max(token) OVER (ORDER BY id) AS highest FROM scans) AS writes
           WHERE token < highest"""


def automatic(config: dict[str, Any]) -> None:
    config["scopes"][SCOPE]["mode"] = "auto"
    config["limits"].update(cooldown=1000, daily_budget=100, regrant_max=100)


class Faults:
    def __init__(self, world: Demo, sql: Callable[[str], str], seed: int) -> None:
        self.world, self.sql, self.random = world, sql, random.Random(seed)
        self.wrappers = {region: self.wrapper(region) for region in REGIONS}
        self.token = 0
        self.await_successor()

    def wrapper(self, region: str) -> Started:
        return self.world.start(["sh", "fenced.sh"], f"scanner-{region}")

    def await_successor(self) -> None:
        newer = f"SELECT max(token) FROM scans WHERE token > {self.token}"
        self.token = int(wait_for("write under a new token", lambda: self.sql(newer), 90))

    def programs(self, region: str) -> list[int]:
        """Returns the writer and its psql, without the wrapper and its guard."""
        return [pid for pid in self.wrappers[region].family() if name_of(pid) not in ("cryptorun", "exe", "")]

    def switchover(self, holder: str) -> None:
        self.world.switchover(self.random.choice([it for it in REGIONS if it != holder]))
        self.await_successor()

    def partition(self, holder: str) -> None:
        self.world.run("lab", "cut", holder)
        self.await_successor()
        left = self.programs(holder)
        self.world.run("lab", "heal")
        if left:
            check("a partitioned holder's program has ended before the next one writes", False, left)

    def freeze(self, holder: str) -> None:
        """Freezes the holder's host. Its program resumes before its wrapper, which is the worst order."""
        family = self.wrappers[holder].family
        for _ in range(2):  # The second round stops a process that was being started.
            signal_all(family(), signal.SIGSTOP)
        self.await_successor()
        signal_all(self.programs(holder), signal.SIGCONT)
        time.sleep(1)
        signal_all(family(), signal.SIGCONT)

    def kill(self, holder: str) -> None:
        killed = self.wrappers[holder]
        killed.stop(signal.SIGKILL)
        wait_for("end of a killed wrapper's processes", lambda: not killed.family(), 2)
        self.wrappers[holder] = self.wrapper(holder)
        self.await_successor()

    def stop(self) -> list[int]:
        """Stops the wrappers, and returns the processes that are left of any wrapper."""
        for wrapper in self.wrappers.values():
            wrapper.stop()
        return [pid for wrapper in self.world.started for pid in wrapper.family()]


def name_of(pid: int) -> str:
    try:
        return Path(f"/proc/{pid}/comm").read_text().strip()
    except OSError:
        return ""


def stale_writes(program: Path, rounds: int, seed: int, checks_token: bool) -> int:
    """Runs the faults, and returns the number of accepted writes that follow one with a higher token."""
    with demo(program, "--fast", *FOR_LEASES) as world, postgres(world) as sql:
        sql(example("fence.sql"))
        sql("ALTER ROLE writer SET idle_in_transaction_session_timeout = '2s'")
        writer = example("writer.py")
        (world.folder / "writer.py").write_text(writer if checks_token else writer.replace("fence + write", "write"))
        (world.folder / "fenced.sh").write_text(example("fenced.sh"))
        world.configure(automatic)
        faults = Faults(world, sql, seed)
        plan = (FAULTS * rounds)[:rounds]
        faults.random.shuffle(plan)
        for number, fault in enumerate(plan, 1):
            holder, begun = wait_for("holder", world.holder), time.monotonic()
            getattr(faults, fault)(holder)
            print(f"{number:4}  {fault:10}  {holder}  {time.monotonic() - begun:4.1f} s", flush=True)
        left = faults.stop()
        check("no orphan process remains", not left, left)
        world.run("audit", "verify")
        refused = sum(it.output().count("is stale") for it in world.started)
        written = sql("SELECT count(*) || ' writes under ' || count(DISTINCT token) || ' tokens' FROM scans")
        print(f"      {dict(Counter(plan))}: {written}, {refused} refused as stale")
        return int(sql(STALE))


def run(program: Path, rounds: int, seed: int = 1) -> None:
    stale = stale_writes(program, rounds, seed, checks_token=True)
    check(f"no write with a stale token is accepted in {rounds} faults", stale == 0, stale)
    stale = stale_writes(program, min(rounds, 8), seed, checks_token=False)
    check(f"without the token check, the same faults let {stale} stale writes in", stale > 0)
