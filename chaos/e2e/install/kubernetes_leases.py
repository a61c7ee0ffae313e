"""Moves the examples of docs/kubernetes.md between regions, and checks that two copies never run at once.

python3 chaos/e2e/install/kubernetes_leases.py target/packages/cryptorun_*.deb
"""

import os
import random
import re
import signal
import sys
import time

import market
from copies import Copies, Copy, container_of
from machines import Failure
from regions import PAGE, REGIONS, Regions, processes, yaml_of
from run import SYMBOLS, check, eventually, in_namespaces

MOVES, KILL_EVERY = 100, 5
MOVE_SECONDS = 120
# The shipped limits allow three automatic moves a day, a minute after each loss.
FREQUENT_MOVES = "limits: { cooldown: 1s, daily_budget: 1000 }\n"


class Leases(Regions):
    def switch(self, scope: str, region: str) -> None:
        request = f"cryptorun replication switchover --tier {scope} --to {region} --execute --no-wait --reason test"
        code, output = self.machines.run("desk", request)
        if code != 6:
            raise Failure(f"{request}: exit {code}: {output}")
        number = re.findall(r"P-\d+", output)[0]
        self.machines.check("ben.desk", f"cryptorun replication approve {number} --yes --wait")

    def serving_regions(self) -> list[str]:
        """Returns the regions whose Service answers, each with the agent's word on the lease."""
        found = []
        for region in REGIONS:
            address = self.cluster.get(region, "service signals")["spec"]["clusterIP"]
            try:
                found.append(f"{region} {market.get(f'http://{address}/', timeout_s=2)['held']}")
            except OSError:
                continue
        return found

    def sidecar(self) -> None:
        for region in REGIONS:
            self.operator.follow(PAGE, "Your own server with a sidecar", REGION=region)
        for region in ("us-east-1", "eu-west-1"):
            if region != "us-east-1":
                self.switch("app/signals", region)
            self.only_serves(region)

    def only_serves(self, region: str) -> None:
        def problems() -> object:
            return (found := self.serving_regions()) != [f"{region} True"] and [found]

        eventually(f"only the Service of {region} answers", 90, problems)

    def run(self) -> None:
        self.install(FREQUENT_MOVES)
        scopes = yaml_of("Your own container").replace("mode: auto", "mode: auto, detection: 5s")
        self.operator.edit("\nkubernetes:\n", f"\n{scopes}kubernetes:\n")
        self.operator.follow(SYMBOLS, "Procedure")
        self.sidecar()
        copies = Copies()
        for region in REGIONS:
            self.operator.follow(PAGE, "Your own container", REGION=region)
        eventually("the program runs", 60, lambda: not copies.running)
        self.process_one(copies)
        before = self.containers("app=scanner")
        self.desk("cryptorun pki renew")
        for region in REGIONS:
            self.desk(f"kubectl --context {region} apply -f deploy/services/scanner@{region}/secret.yaml")
        reloaded = "logs deployment/scanner"
        eventually(
            "each wrapper loads its renewed certificate",
            180,
            lambda: [it for it in REGIONS if "tls material reloaded" not in self.cluster.kubectl(it, reloaded)],
        )
        check("the renewal restarted no container", self.containers("app=scanner") == before)
        self.move(copies)

    def process_one(self, copies: Copies) -> None:
        (holder,) = copies.running
        inside = ["kubectl", "--context", holder.region, "exec", "deployment/scanner", "--", "sh", "-c"]
        self.cluster.run(*inside, "sleep 1 >/dev/null 2>&1 &")
        time.sleep(3)
        zombies = [it for it in processes().values() if it["State"].startswith("Z") and it["Name"] == "sleep"]
        check("process 1 collects an orphan", not zombies, zombies)
        self.cluster.run(
            *inside, "CRYPTORUN_LEASE_REGION=none CRYPTORUN_FENCING_TOKEN=0 timeout 1 /usr/bin/scan >/dev/null 2>&1"
        )
        check("the watcher sees a copy that was started without the lease", copies.overlaps)
        eventually("that copy has ended", 30, lambda: len(copies.running) != 1)
        copies.overlaps.clear()
        copies.history = [holder]

    def move(self, copies: Copies) -> None:
        choice, started = random.Random(1), time.monotonic()
        for number in range(1, MOVES + 1):
            (holder,) = copies.running
            if number % KILL_EVERY:
                self.switch("app/scanner", choice.choice([it for it in REGIONS if it != holder.region]))
                self.wait_for_move(copies, holder)
            else:
                self.kill(copies, holder, is_crash=number % (2 * KILL_EVERY) == 0)
            if copies.overlaps:
                raise Failure(f"move {number}: copies ran at once: {copies.overlaps}")
            if number % 10 == 0:
                print(f"note  {number} moves in {time.monotonic() - started:.0f} s", flush=True)
        tokens = [it.token for it in copies.history]
        check(f"{MOVES} moves, and never two copies at once", not copies.overlaps and len(tokens) > MOVES, tokens)
        check("each copy had a higher token", tokens == sorted(set(tokens)), tokens)

    def kill(self, copies: Copies, holder: Copy, is_crash: bool) -> None:
        """Removes the holder's pod until the program has moved. A crash gives it no time to release the lease."""
        inside = [it for it in processes() if is_in(it, holder.container)]
        if is_crash:
            # A stopped process 1 forwards no SIGTERM. Killing it before the pod's removal would restart the container.
            os.kill(min(inside), signal.SIGSTOP)
        self.cluster.kubectl(holder.region, "scale deployment scanner --replicas 0")
        if is_crash:
            os.kill(min(inside), signal.SIGKILL)
        self.wait_for_move(copies, holder)
        self.cluster.kubectl(holder.region, "scale deployment scanner --replicas 1")
        self.cluster.kubectl(holder.region, "rollout status deployment scanner --timeout 2m")
        ready = f"cryptorun replication switchover --tier app/scanner --to {holder.region}"
        self.desk(f"until {ready}; do sleep 0.5; done")

    @staticmethod
    def wait_for_move(copies: Copies, holder: Copy) -> None:
        deadline = time.monotonic() + MOVE_SECONDS
        while not any(it.region != holder.region for it in copies.running):
            if time.monotonic() > deadline:
                raise Failure(f"the program did not leave {holder.region}")
            time.sleep(0.05)


def is_in(pid: int, container: str) -> bool:
    try:
        return container_of(pid) == container
    except OSError:
        return False


if __name__ == "__main__":
    sys.exit(in_namespaces(lambda folder, package: Leases(folder, package).run()))
