"""One job, started in three regions for 50 periods while its scope moves and links and regions fail."""

import random
import threading
import time
from itertools import pairwise
from pathlib import Path
from typing import Any

from world import FOR_LEASES, REGIONS, SCOPE, Demo, check, demo

PERIODS = 50
WAIT_S = 4
PERIOD_S = 2 * WAIT_S + 1
SEED = 52
REFUSED = 3


def disturb(world: Demo, dice: random.Random) -> None:
    """Injects one fault, which may overlap the start of the next period."""
    region, other = dice.sample(REGIONS, 2)
    fault = dice.choice(["none", "switchover", "switchover", "cut", "isolation"])
    time.sleep(dice.uniform(0, 1.5))
    if fault == "switchover":
        move = ["replication", "switchover", "--tier", SCOPE, "--to", region, "--execute", "--reason", "trial"]
        # It is refused while the job runs, so it lands just before or after a run.
        deadline = time.monotonic() + WAIT_S
        while world.attempt(*move).returncode == REFUSED and time.monotonic() < deadline:
            time.sleep(0.1)
    elif fault == "cut":
        world.run("lab", "cut", region, other)
        time.sleep(dice.uniform(1, 5))
        world.run("lab", "heal")
    elif fault == "isolation":
        world.run("lab", "cut", world.scope()["assigned"])
        time.sleep(dice.uniform(1, 6))
        world.run("lab", "heal")


def run(program: Path) -> None:
    def automate(config: dict[str, Any]) -> None:
        config["scopes"][SCOPE] |= {"mode": "auto", "people": 1}
        config["limits"] |= {"cooldown": 0, "daily_budget": 1000}

    with demo(program, "--fast", *FOR_LEASES) as world:
        world.configure(automate)
        dice, start, runs = random.Random(SEED), time.monotonic(), []
        for period in range(PERIODS):
            time.sleep(max(0, start - time.monotonic()))
            start = time.monotonic() + PERIOD_S
            fault = threading.Thread(target=disturb, args=(world, random.Random(dice.random())))
            fault.start()
            log = world.folder / f"period-{period}"
            log.write_text("")
            script = f"echo $CRYPTORUN_LEASE_REGION >>{log.name}; sleep {dice.choice([0, 2])}"
            command = ["run", SCOPE, "--once", "--wait", f"{WAIT_S}s", "--grace", "1s", "--", "sh", "-c", script]
            wrappers = []
            for region in dice.sample(REGIONS, 3):
                wrappers.append(world.lease(region, *command))
                time.sleep(dice.uniform(0, 0.8))
            for wrapper in wrappers:
                wrapper.wait(60)
            fault.join()
            runs.append(log.read_text().split())
        check("the job ran at most once in each period", all(len(it) <= 1 for it in runs), runs)
        served = [it[0] for it in runs if it]
        moves = sum(one != other for one, other in pairwise(served))
        summary = f"it ran in {len(served)} of {PERIODS} periods, and moved {moves} times"
        check(summary, len(served) > PERIODS / 2 and moves >= 5, runs)
