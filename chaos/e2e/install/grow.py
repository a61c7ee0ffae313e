"""Runs `cryptorun start --simulated`, then grows it to three hosts by docs/runbooks/grow-to-three-regions.md.

    python3 chaos/e2e/install/grow.py target/packages/cryptorun_*.deb

It needs the same as run.py. The only addition to the documented deployment file is the simulated venue's address,
which is on each host's loopback.
"""

import json
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import market
from machines import Machines, shell
from manual import Operator, section
from run import EAST, EUROPE, WEST, check, eventually, in_namespaces

PAGE = "runbooks/grow-to-three-regions.md"
DESCRIBE = "2. Describe the hosts"
DATA = "/home/login/.local/share/cryptorun/simulated"
PAIRS = 5
WEBSOCKET, REST, CONTROL = 9001, 9002, 9003
VENUE_SETTINGS = f"""worker:
  venues:
    kraken: {{ ws: "ws://127.0.0.1:{WEBSOCKET}/v2", rest: "http://127.0.0.1:{REST}" }}
    binance: {{ enabled: false }}
    coinbase: {{ enabled: false }}
    okx: {{ enabled: false }}
    okx-swap: {{ enabled: false }}
    hyperliquid: {{ enabled: false }}
    # Nothing listens here, which must fail no check.
    kraken-futures: {{ rest: "http://127.0.0.1:9" }}
"""
CANDLES = "warm get --symbol BTC/USD --interval 1m --since 1h"
HISTORY = "warm get --symbol ETH/USD --interval 1h --since 6d"


class Growth:
    def __init__(self, folder: Path, package: Path) -> None:
        self.folder = folder
        self.machines = Machines(folder)
        self.operator = Operator(self.machines)
        for desk in ("desk", "ben.desk"):
            shutil.copy(package, self.machines.path(desk, package.name))
            self.machines.check(desk, "dpkg --install cryptorun_*.deb")
        shell(f"dpkg-deb --extract '{package}' '{folder}/package'")

    def read(self, command: str) -> Any:
        """Returns a command's JSON, or None if it fails."""
        code, output = self.machines.run("desk", f"cryptorun {command} -o json 2>/dev/null")
        return json.loads(output) if code == 0 else None

    def complete_candles(self, command: str) -> list[dict[str, Any]]:
        return [row for row in (self.read(command) or {"rows": []})["rows"] if row["closed"] and row["complete"]]

    def start(self, options: str) -> None:
        log = self.machines.path("desk", "start.log")
        log.write_text("")
        self.machines.check("desk", f"USER=ana cryptorun start --simulated {options} >start.log 2>&1 &")
        eventually("start has fetched its history", 300, lambda: "fetched for" not in (it := log.read_text()) and [it])

    def stop(self) -> None:
        self.machines.check("desk", f"kill $(cat {DATA}/start.lock) && flock {DATA}/start.lock true")

    def start_venue(self) -> None:
        """Continues the simulated market, and relays it to each host's loopback. All end with the process namespace."""
        ports = {"--websocket": WEBSOCKET, "--rest": REST, "--control": CONTROL}
        addresses = [f"{option}=127.0.0.1:{port}" for option, port in ports.items()]
        program = self.folder / "package/usr/bin/cryptorun"
        subprocess.Popen([program, "lab", "venue", "--whole-market", *addresses], stdout=subprocess.DEVNULL)
        for port in (WEBSOCKET, REST):
            socket = self.folder / f"{port}.sock"
            shell(f"socat UNIX-LISTEN:{socket},fork,backlog=64 TCP:127.0.0.1:{port} >/dev/null 2>&1 &")
            for host in (EAST, WEST, EUROPE):
                listen = f"TCP-LISTEN:{port},bind=127.0.0.1,fork,backlog=64"
                self.machines.check(host, f"socat {listen} UNIX-CONNECT:{socket} >/dev/null 2>&1 &")

    def replace_key(self, key: str, text: str) -> None:
        file = self.machines.path("desk", "deploy.yaml")
        file.write_text(re.sub(rf"^{key}:.*\n( .*\n)*", "", file.read_text(), flags=re.MULTILINE) + text)

    def describe_hosts(self) -> None:
        self.operator.follow(PAGE, "1. Take the deployment", DATA=DATA)
        self.replace_key("limits", "")
        self.replace_key("hosts", re.findall(r"```yaml\n(.*?)```", section(PAGE, DESCRIBE), re.DOTALL)[0])
        self.replace_key("worker", VENUE_SETTINGS)
        self.operator.follow(PAGE, DESCRIBE)
        code, output = self.machines.run("desk", "cryptorun start --simulated")
        check("start refuses the folder that has moved", code == 2 and "no deploy.yaml" in output, output)

    def roll_back(self) -> None:
        self.replace_key("hosts", "hosts: { home: { address: 127.0.0.1 } }\n")
        self.operator.follow(PAGE, "Rollback")
        self.start("")

    def run(self) -> None:
        self.start(f"--top {PAIRS}")
        self.stop()
        self.describe_hosts()
        self.roll_back()

        def recorded() -> list[dict[str, Any]]:
            return [row for row in self.complete_candles(CANDLES) if row["origin"] == "trades"]

        eventually("a candle is recorded from live trades", 240, lambda: not recorded())
        before = {CANDLES: recorded(), HISTORY: self.complete_candles(HISTORY)[2:-1]}
        check("six days of hourly candles are fetched", len(before[HISTORY]) > 130, len(before[HISTORY]))
        imports = set(re.findall(r"I-\w+", self.machines.check("desk", "cryptorun cold imports")))
        self.stop()

        self.start_venue()
        self.describe_hosts()
        self.operator.follow(PAGE, "3. Move the data to the first host")
        self.operator.follow(PAGE, "4. Add the other regions")
        self.operator.edit("  ana: admin\n", "  ana: admin\n  ben: approver\nsigned_approvals: true\n")
        self.operator.follow(PAGE, "5. Add a second approver")
        self.operator.edit("approvals: 1\n", "")
        self.operator.follow(PAGE, "6. Require both approvers")
        self.operator.follow(PAGE, "Verification")

        for region in ("home", "us-west-2", "eu-west-1"):
            for command, rows in before.items():
                found = self.complete_candles(f"{command} --region {region}")
                lost = [row for row in rows if row not in found]
                check(f"{region} has the {len(rows)} candles of: {command}", not lost, lost[:3])
        kept = set(re.findall(r"I-\w+", self.machines.check("desk", "cryptorun cold imports")))
        check("the history is the one that start fetched", imports and imports <= kept, (imports, kept))
        bundle = self.machines.path("desk", "deploy/users/ana")
        streams = market.get(f"https://{EUROPE}:7410/v1/hot/streams", bundle)
        check("a new region follows the rule's pairs", len(streams) == PAIRS, streams)


if __name__ == "__main__":
    sys.exit(in_namespaces(lambda folder, package: Growth(folder, package).run()))
