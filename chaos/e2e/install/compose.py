"""Follows "One machine" in docs/kubernetes.md with a real Docker daemon and simulated venues.

    python3 chaos/e2e/install/compose.py target/packages/cryptorun_*.deb

It needs the same as regions.py, and has the same isolation.
"""

import json
import os
import subprocess
import sys
import time
from pathlib import Path

from kubelet import TOOLS, protect_host, write_runtime
from machines import Machines, shell
from manual import DOCS, Operator
from run import check, eventually, in_namespaces

COMPOSE = "docker compose --file packaging/compose.yaml"
HOUR_MS = 3_600_000


def start_docker(folder: Path) -> None:
    """Starts a daemon without networks of its own, whose socket is docker.sock in the folder."""
    protect_host()
    (folder / "bin/runc").symlink_to(write_runtime(folder))
    (folder / "bin/docker").symlink_to(TOOLS / "debian/usr/bin/docker")
    settings = {
        "hosts": [f"unix://{folder}/docker.sock"],
        "data-root": f"{folder}/docker",
        "deprecated-key-path": f"{folder}/key.json",
        "bridge": "none",
        "iptables": False,
    }
    (folder / "daemon.json").write_text(json.dumps(settings))
    path = f"{folder}/bin:{TOOLS}/debian/usr/sbin:{TOOLS}/debian/usr/bin:/usr/sbin:/usr/bin"
    with (folder / "dockerd.log").open("w") as log:
        subprocess.Popen(["dockerd", "--config-file", folder / "daemon.json"], env={"PATH": path}, stderr=log)


def run(folder: Path, package: Path) -> None:
    machines = Machines(folder, ["desk"])
    start_docker(folder)
    variables = {"DOCKER_HOST": f"unix://{folder}/docker.sock", "CRYPTORUN_OPTIONS": "--simulated --top 5"}

    def desk(command: str) -> str:
        return machines.check("desk", command, variables)

    desk(f"mkdir -p target .docker/cli-plugins; ln -s '{package.parent}' target/packages")
    desk(f"ln -s '{DOCS.parent}/packaging' .; ln -s '{TOOLS}/conda/bin/docker-compose' .docker/cli-plugins")
    desk("until docker version; do sleep 1; done")
    Operator(machines).follow("kubernetes.md", "One machine", False, **variables)

    shell(f"dpkg-deb --extract '{package}' '{folder}/package'")
    desk(f"{COMPOSE} cp cryptorun:/var/lib/cryptorun/simulated/deploy/users/admin {folder}/admin")
    export = [f"{folder}/package/usr/bin/cryptorun", "cold", "export", "--context", f"{folder}/admin"]

    def candles(*options: str) -> list[str]:
        """Returns the stored hourly candles of one pair, read from outside the container."""
        command = [*export, "--interval", "1h", "--symbol", "BTC/USD", *options]
        result = subprocess.run(command, capture_output=True, text=True, check=False, env={"PATH": os.defpath})
        return [it for it in result.stdout.splitlines() if "BTC/USD" in it]

    eventually("a copy of the bundle reads from outside the container", 120, lambda: not candles())
    # A new cluster would fetch the same candles again, but its tables would not have had them at this time.
    now_ms = int(time.time() * 1000)
    then = ("--at", str(now_ms), "--until", str(now_ms - 2 * HOUR_MS))
    time.sleep(2)
    stored = candles(*then)
    check("the tables have candles", stored)
    desk(f"{COMPOSE} stop")
    states = desk("docker ps --all --format '{{.Status}}'")
    check("it stops in order", "Exited (0)" in states and "stopped; the data" in desk(f"{COMPOSE} logs"), states)
    desk(f"{COMPOSE} down; {COMPOSE} up --detach")
    eventually(f"a new container has the same {len(stored)} candles", 60, lambda: candles(*then) != stored)
    desk(f"{COMPOSE} down")


if __name__ == "__main__":
    sys.exit(in_namespaces(run))
