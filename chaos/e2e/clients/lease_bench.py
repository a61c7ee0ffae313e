"""`lease run` beside `etcdctl lock`, with three members each and leases of two seconds.

Both connect directly over loopback.
"""

import signal
import statistics
import subprocess
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from world import FOR_LEASES, REGIONS, SCOPE, Demo, Started, demo, figure, free_ports, signal_all, wait_for

TTL_SECONDS = 2
WATCHED_SECONDS = 10
ETCD_PORT = free_ports()
# Appends its name and the time to a file every 2 ms.
HEARTBEAT = ["bash", "-c", 'exec 3<> <(:); while :; do echo "$0 $EPOCHREALTIME" >>beats; read -t 0.002 -u 3; done']


class Beats:
    def __init__(self, folder: Path) -> None:
        self.file = folder / "beats"

    def clear(self) -> None:
        self.file.write_text("")

    def of(self, name: str) -> list[float]:
        lines = [line.split() for line in self.file.read_text().split("\n")[:-1]]
        return [float(at) for who, at in lines if who == name]

    def gap(self, old: str, new: str, move: Callable[[], object]) -> float:
        """Returns the milliseconds from the old program's last sign of life to the new one's first."""
        self.clear()
        wait_for(f"beat of {old}", lambda: self.of(old))
        move()
        # Polling would compete with the hand-over for the cores.
        time.sleep(0.5)
        return (wait_for(f"beat of {new}", lambda: self.of(new))[0] - self.of(old)[-1]) * 1000

    def overrun(self, holder: str, cut: Callable[[], object]) -> float:
        """Returns a lower bound of the milliseconds that a program runs after its lease, which began before the cut."""
        self.clear()
        wait_for(f"beat of {holder}", lambda: self.of(holder))
        cut()
        lease_end = time.time() + TTL_SECONDS
        time.sleep(TTL_SECONDS + WATCHED_SECONDS)
        return max(0.0, self.of(holder)[-1] - lease_end) * 1000


class Etcd:
    def __init__(self, world: Demo) -> None:
        self.world = world
        peers = [f"http://127.0.0.1:{ETCD_PORT + 3 + n}" for n in range(3)]
        cluster = ",".join(f"m{n}={peer}" for n, peer in enumerate(peers))
        self.members = [
            world.start(
                ["etcd", f"--name=m{n}", f"--initial-cluster={cluster}"]
                + [f"--{key}-client-urls={self.url(n)}" for key in ("listen", "advertise")]
                + [f"--{key}-peer-urls={peer}" for key in ("listen", "initial-advertise")]
            )
            for n, peer in enumerate(peers)
        ]
        health = ["etcdctl", f"--endpoints={self.url(0)}", "endpoint", "health"]
        wait_for("etcd", lambda: subprocess.run(health, check=False, capture_output=True).returncode == 0)

    def url(self, member: int) -> str:
        return f"http://127.0.0.1:{ETCD_PORT + member}"

    def lock(self, member: int, name: str) -> Started:
        command = ["etcdctl", f"--endpoints={self.url(member)}", "lock", f"--ttl={TTL_SECONDS}", "scanner", "--"]
        return self.world.start([*command, *HEARTBEAT, name])


def stop_program(lock: Started) -> None:
    signal_all([pid for pid in lock.family() if pid != lock.pid], signal.SIGTERM)


def run(program: Path, rounds: int) -> None:
    with demo(program, "--fast", "--rtt=0/0/0", *FOR_LEASES) as world:
        beats, etcd, east_west = Beats(world.folder), Etcd(world), REGIONS[:2]
        for region in east_west:
            world.lease(region, "run", SCOPE, "--", *HEARTBEAT, region)
        lock = etcd.lock(0, "etcd-0")
        ours: list[float] = []
        theirs: list[float] = []
        for n in range(rounds):
            old, new = east_west[n % 2], east_west[1 - n % 2]
            time.sleep(1)
            successor = etcd.lock(0, f"etcd-{n + 1}")
            ours.append(beats.gap(old, new, partial(world.begin_switchover, new)))
            time.sleep(1)
            theirs.append(beats.gap(f"etcd-{n}", f"etcd-{n + 1}", partial(stop_program, lock)))
            lock = successor
        holder = east_west[rounds % 2]
        nodes = [it["pid"] for it in world.processes() if it["role"] == "node"]
        our_overrun = beats.overrun(holder, lambda: signal_all(nodes, signal.SIGSTOP))
        signal_all(nodes, signal.SIGCONT)
        their_overrun = beats.overrun(f"etcd-{rounds}", lambda: etcd.members[0].send_signal(signal.SIGSTOP))
    version = subprocess.check_output(["etcdctl", "version"], text=True).splitlines()[0]
    print(f"{'milliseconds':50}{'lease run':>12}{'etcdctl lock':>14}    ({version})")
    for label, left, right in [
        (f"hand-over gap, median of {rounds}", statistics.median(ours), statistics.median(theirs)),
        ("hand-over gap, longest", max(ours), max(theirs)),
        (f"running after the lease ended, watched for {WATCHED_SECONDS} s", our_overrun, their_overrun),
    ]:
        print(f"{label:50}{left:12.0f}{right:14.0f}")
    figure("the gap as a multiple of etcdctl's", statistics.median(ours) / statistics.median(theirs), aim=2)
