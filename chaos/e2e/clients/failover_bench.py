"""An automatic failover beside Patroni's, with the same detection time and three regions on loopback.

Both lose the writer's region at the same moment, with its member of the consensus. The clock stops when the health
check for load balancers passes in another region.
"""

import json
import os
import random
import statistics
import subprocess
import sys
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

from lease_bench import Etcd
from world import REGIONS, Demo, Failure, Started, demo, figure, free_ports, wait_for

# Patroni's shortest `ttl` and `loop_wait`. It then renews as often as a worker.
DETECTION_SECONDS, RENEWAL_SECONDS = 20, 1
SCOPE = "warm/global"
# The health port of the first worker, and the distance to the next one.
WORKER_HEALTH_OFFSET, PORTS_PER_REGION = 9, 6


def passes(url: str) -> bool:
    with suppress(OSError), urllib.request.urlopen(url, timeout=1):
        return True
    return False


class Patroni:
    def __init__(self, world: Demo) -> None:
        self.world, self.etcd, self.port = world, Etcd(world), free_ports()
        self.members = [self.start(0, "primary"), self.start(1, "replica"), self.start(2, "replica")]

    def url(self, member: int, role: str) -> str:
        return f"http://127.0.0.1:{self.port + member}/{role}"

    def start(self, member: int, role: str) -> Started:
        api, sql = (f"127.0.0.1:{self.port + offset + member}" for offset in (0, 3))
        settings = {
            "scope": "bench",
            "name": f"p{member}",
            "restapi": {"listen": api, "connect_address": api},
            "etcd3": {"url": self.etcd.url(member)},
            "watchdog": {"mode": "off"},
            "bootstrap": {"dcs": {"ttl": DETECTION_SECONDS, "loop_wait": RENEWAL_SECONDS, "retry_timeout": 9}},
            "postgresql": {
                "listen": sql,
                "connect_address": sql,
                "data_dir": str(self.world.folder / f"postgres{member}"),
                "bin_dir": str(max(Path("/usr/lib/postgresql").glob("*/bin"))),
                "pgpass": str(self.world.folder / f"pgpass{member}"),
                "basebackup": {"checkpoint": "fast"},
                "parameters": {"unix_socket_directories": ""},
                "pg_hba": [f"host {database} all 127.0.0.1/32 trust" for database in ("all", "replication")],
                "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "postgres"}},
            },
        }
        file = self.world.folder / f"patroni{member}.yaml"
        file.write_text(json.dumps(settings))
        # PostgreSQL does not run as root.
        as_user = ["unshare", "--map-user=postgres"] if os.geteuid() == 0 else []
        started = self.world.start([*as_user, sys.executable, "-m", "patroni", str(file)])
        wait_for(f"Patroni's {role}", lambda: passes(self.url(member, role)), 120)
        return started

    def move_etcd_leader(self, member: int) -> None:
        etcdctl = ["etcdctl", f"--endpoints={','.join(self.etcd.url(it) for it in range(3))}"]
        listed = json.loads(subprocess.check_output([*etcdctl, "member", "list", "-w", "json"]))["members"]
        target = next(it["ID"] for it in listed if it["name"] == f"m{member}")
        subprocess.check_output([*etcdctl, "move-leader", f"{target:x}"])

    def kill(self, member: int) -> None:
        self.etcd.members[member].kill()
        self.members[member].destroy()


def seconds_until_one_passes(urls: list[str], since: float) -> float:
    while not any(map(passes, urls)):
        if time.monotonic() - since > 4 * DETECTION_SECONDS:
            raise Failure(f"none of {urls} passes")
        time.sleep(0.01)
    return time.monotonic() - since


def fail_over_automatically(config: dict[str, Any]) -> None:
    config["scopes"][SCOPE]["mode"] = "auto"
    config["limits"]["detection"] = DETECTION_SECONDS * 1000


def lose_first_region(program: Path, leader: int, delay: float) -> tuple[float, float]:
    with demo(program, "--no-history", "--rtt=0/0/0") as world, ThreadPoolExecutor() as pool:
        world.configure(fail_over_automatically)
        peer = Patroni(world)
        peer.move_etcd_leader(leader)
        world.run("cluster", "transfer-leader", "--to", REGIONS[leader])
        wait_for("ready standbys", lambda: all(it["ready"] for it in world.scope(SCOPE)["next"]), 120)
        time.sleep(delay)
        ports = [world.base_port + WORKER_HEALTH_OFFSET + PORTS_PER_REGION * it for it in (1, 2)]
        holders = [f"http://127.0.0.1:{port}/holder?scope={SCOPE}" for port in ports]
        ours = pool.submit(seconds_until_one_passes, holders, time.monotonic())
        world.run("lab", "kill", REGIONS[0], "--keep-down")
        peer.kill(0)
        theirs = seconds_until_one_passes([peer.url(it, "primary") for it in (1, 2)], time.monotonic())
        print(f"      cryptorun {ours.result():.2f} s, Patroni {theirs:.2f} s", flush=True)
        return ours.result(), theirs


def run(program: Path, rounds: int) -> None:
    # Spreads the losses over the time between two renewals.
    delays = random.Random(1)
    for leader, label in enumerate(["with the consensus leader", "with a follower"]):
        times = [lose_first_region(program, leader, delays.uniform(4, 5)) for _ in range(rounds)]
        ours, theirs = map(statistics.median, zip(*times, strict=True))
        print(f"a region {label}, median of {rounds}: cryptorun {ours:.2f} s, Patroni {theirs:.2f} s")
        figure(f"failover of a region {label}, as a multiple of Patroni's", ours / theirs, aim=1)
