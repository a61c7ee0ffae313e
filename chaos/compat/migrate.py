"""Checks the upgrade from the last release: of killed nodes, a backup and a running leased program, and the way back.

    PYTHONPATH=chaos/e2e/clients python3 chaos/compat/migrate.py RELEASED_PROGRAM NEW_PROGRAM [SEED]

The released cluster is frozen and copied at random moments of promotions and rule changes, and then runs on. So its own
audit log says what each copy must contain.
"""

import json
import random
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import cycle, pairwise
from pathlib import Path
from typing import Any

from world import REGIONS, SCOPE, Demo, Failure, check, demo, signal_all, wait_for

COPIES = 20
PAUSE_SECONDS_MAX = 30
SMALL = ["--no-history", "--pairs=2"]

Entry = dict[str, Any]


def main(released: str, new: str, seed: str = "1") -> None:
    with tempfile.TemporaryDirectory() as folder:
        # The demo's commands find the program by its usual name.
        installed = Path(shutil.copy(released, Path(folder, "cryptorun")))
        killed_folders(installed, Path(new).resolve(), random.Random(seed))
        for order in (REGIONS, REGIONS[::-1]):
            leased_program(installed, Path(released), Path(new), order)


def killed_folders(released: Path, new: Path, chance: random.Random) -> None:
    with demo(released, "--fast", *SMALL) as world, ThreadPoolExecutor() as pool:
        nodes = [it["pid"] for it in world.processes() if it["name"].startswith("node-")]
        stop, acknowledged = threading.Event(), []
        users = [pool.submit(act, world, stop) for act in (move_scopes, change_rules)]
        for number in range(COPIES):
            time.sleep(chance.uniform(0.5, 3))
            acknowledged.append(len(audit(world)))
            signal_all(nodes, signal.SIGSTOP)
            (world.folder / f"copy-{number}").mkdir()
            subprocess.check_call(["cp", "-r", *map(str, data_folders(world)), f"copy-{number}"], cwd=world.folder)
            signal_all(nodes, signal.SIGCONT)
        stop.set()
        check("scopes moved and rules changed", all(it.result() >= 3 for it in users))
        truth = audit(world)
        world.run("cluster", "snapshot", "--to", "backup")
        simulated = simulate(world, truth)
        for process in world.processes():
            if process["name"].startswith(("node-", "worker-")):
                world.run("lab", "kill", process["name"], "--keep-down")
        for number, count in enumerate(acknowledged):
            for folder in data_folders(world):
                shutil.rmtree(folder)
                (world.folder / f"copy-{number}" / folder.name).rename(folder)
            check_copy(f"copy {number}", convert(world, new, chance), count, truth)
        start_nodes(world, new)
        check("the released history is replayed", simulate(world, truth) == simulated > 0)
        restore(world, new, truth)


def simulate(world: Demo, entries: list[Entry]) -> int:
    """Returns the number of decisions in a replay of the nodes' history, for a time that every copy has."""
    start = entries[0]["at"]["wall"] // 1000
    window = "/".join(time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(start + it)) for it in (2, 15))
    command = ["replication", "simulate", "--tier", "warm", "--window", window, "-o", "json"]
    command += ["--from", REGIONS[0], "--to", REGIONS[2]]
    wait_for("history", lambda: world.attempt(*command).returncode == 0)
    return len(json.loads(world.run(*command))["moments"])


def restore(world: Demo, new: Path, truth: list[Entry]) -> None:
    world.stop_started()
    for folder in data_folders(world):
        shutil.rmtree(folder)
    start_nodes(world, new)
    wait_for("empty nodes", lambda: world.attempt("whoami").returncode == 0)
    world.run("cluster", "restore", "--from", "backup", "--expect", "3", codes=(6,))
    check("the released backup is restored", audit(world)[: len(truth)] == truth)


def start_nodes(world: Demo, program: Path) -> None:
    world.stop_started()
    for region in REGIONS:
        world.start([str(program), "node", "--config", str(world.data / f"node-{region}.yaml")])


def move_scopes(world: Demo, stop: threading.Event) -> int:
    count, targets = 0, cycle(REGIONS[1:])
    while not stop.is_set():
        with suppress(Failure):  # A frozen cluster may void a request.
            world.switchover(next(targets), "warm/global")
            count += 1
    return count


def change_rules(world: Demo, stop: threading.Event) -> int:
    count = 0
    while not stop.wait(1):
        with suppress(Failure):
            world.configure(lambda config: config["limits"].update(regrant_max=config["limits"]["regrant_max"] + 1))
            count += 1
    return count


def data_folders(world: Demo) -> list[Path]:
    settings = [(world.data / f"node-{region}.yaml").read_text() for region in REGIONS]
    return [Path(re.findall(r'(?m)^data: "?([^"\n]*)', it)[0]) for it in settings]


def audit(world: Demo) -> list[Entry]:
    with tempfile.TemporaryDirectory() as folder:
        export = Path(folder, "export")
        wait_for("audit log", lambda: world.attempt("audit", "export", "--out", str(export)).returncode == 0)
        return [it["entry"] for it in map(json.loads, export.read_text().splitlines()) if "entry" in it]


def convert(world: Demo, new: Path, chance: random.Random) -> tuple[list[Entry], int]:
    """Kills the new nodes twice while they convert. Returns the audit log and the highest epoch of `warm/global`."""
    for seconds in (chance.uniform(0, 0.3), chance.uniform(0.3, 1.5), None):
        start_nodes(world, new)
        time.sleep(seconds or 0)
    wait_for("quorum", lambda: world.attempt("cluster", "status", "--check").returncode == 0)
    wait_for("agreement", lambda: world.attempt("cluster", "nodes", "--check").returncode == 0)
    world.run("audit", "verify")
    result = audit(world), epoch(str(world.scope("warm/global")["token"]))
    world.stop_started()
    return result


def check_copy(name: str, converted: tuple[list[Entry], int], acknowledged: int, truth: list[Entry]) -> None:
    entries, highest = converted
    upgrades = [at for at, it in enumerate(entries) if (it["action"], it["subject"]) == ("cluster_version", "7")]
    kept = entries[: upgrades[0]]
    differing = [pair for pair in zip(kept, truth, strict=False) if pair[0] != pair[1]]
    # An entry that no quorum had may be in the copy, although the released cluster has replaced it.
    is_whole = len(kept) >= acknowledged and all(it["seq"] > acknowledged for it, _ in differing)
    is_exact = all(own["at"] != other["at"] for own, other in differing[:1])
    check(f"{name} has the released audit log, {len(kept)} entries", is_whole and is_exact, differing[:1])
    grants = [it["detail"] for it in kept if (it["action"], it["subject"]) == ("grant", "warm/global")]
    used = [epoch(token) for it in grants for token in re.findall(r"token=([\d.]+)", it)]
    check(f"{name} is converted once and reuses no token", len(upgrades) == 1 and highest >= max(used), highest)


def epoch(token: str) -> int:
    return int(token.split(".")[-1])


def leased_program(installed: Path, released: Path, new: Path, order: list[str]) -> None:
    """Upgrades the hosts under programs that keep the released client."""
    install(released, installed)
    with demo(installed, "--app", "--rtt=5/9/10", *SMALL) as world:
        log = world.folder / "ticks"
        script = f'while echo "$(date +%s.%N) $CRYPTORUN_FENCING_TOKEN" >> {log}; do sleep 0.1; done'
        for region in REGIONS:
            world.lease(region, "run", SCOPE, "--", "sh", "-c", script)
        wait_for("leased program", log.exists)
        take_back(world, installed, released, new, order[1])
        install(new, installed)
        for region in order:
            for role in ("node", "worker"):
                world.run("lab", "kill", f"{role}-{region}", "--term")
            time.sleep(3)
        time.sleep(PAUSE_SECONDS_MAX)
        ticks = [(float(at), int(token)) for at, token in map(str.split, log.read_text().splitlines())]
        pause = max(later - at for at, later in pairwise([*(it[0] for it in ticks), time.time()]))
        check(f"from {order[0]}, a leased program pauses for {pause:.1f} s", pause <= PAUSE_SECONDS_MAX)
        tokens = [token for _, token in ticks]
        check("no two holders overlap", tokens == sorted(tokens) and tokens[0] < tokens[-1], set(tokens))


def take_back(world: Demo, installed: Path, released: Path, new: Path, region: str) -> None:
    """Upgrades one node, and follows the runbook's rollback."""
    node, folder = f"node-{region}", data_folders(world)[REGIONS.index(region)]
    install(new, installed)
    world.run("lab", "kill", node, "--term")
    wait_for("conversion", (folder / "upgrading/machine").exists)
    time.sleep(3)
    check("an upgraded node stays out of the released cluster", world.attempt("cluster", "nodes", "--check").returncode != 0)
    world.run("lab", "kill", node, "--keep-down")
    subprocess.check_call("rm -r raft machine && mv upgrading/* . && rmdir upgrading", shell=True, cwd=folder)
    install(released, installed)
    world.run("lab", "start", node)
    wait_for("agreement", lambda: world.attempt("cluster", "nodes", "--check").returncode == 0, 60)


def install(program: Path, to: Path) -> None:
    Path(shutil.copy(program, to.with_suffix(".next"))).rename(to)


if __name__ == "__main__":
    main(*sys.argv[1:])
