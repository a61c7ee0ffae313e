"""Sets up backups, replaces a host and restores all hosts, by the manual and within its number of commands.

    python3 chaos/e2e/install/recover.py target/packages/cryptorun_*.deb

It needs root, as run.py does.
"""

import re
import sys
import time
from pathlib import Path

import market
from machines import shell
from manual import commands, section
from run import HOSTS, WEST, Scenario, check, counts_match, eventually, in_namespaces

REPLACE, RESTORE = "runbooks/replace-node.md", "runbooks/lost-hosts.md"


class Recovery(Scenario):
    def follow(self, page: str, headings: list[str], limit: int) -> None:
        count = sum(len(commands(page, heading)) for heading in headings)
        check(f"{page} takes {count} commands, and may take {limit}", count <= limit)
        for heading in headings:
            self.operator.follow(page, heading)

    def approve(self, request: str) -> None:
        code, output = self.machines.run("desk", request)
        check("the request waits for a second user", code == 6, output)
        rule = re.findall(r"R-\d+", output)[0]
        self.machines.check("ben.desk", f"cryptorun replication approve {rule} --yes")

    def set_up_backups(self) -> None:
        status = self.desk("cryptorun status")
        check("status asks for a backup and a pager", "no backup" in status and "no pager" in status, status)
        volume = self.machines.folder / "volume"
        shell(f"chmod a+x '{self.machines.folder}'; mkdir -m 777 '{volume}'")
        written = re.findall(r"```yaml\nworker: { (.*?) }\n```", section("backups.md", "Set up"))[0]
        self.operator.edit("\nworker: { ", f"\nworker: {{ {written.replace('/mnt/backups', str(volume))}, ")
        self.follow("backups.md", ["Set up"], 4)
        taken = [it.parent.parent.name for it in volume.glob("*/backups/*.json")]
        check("only the holder took a backup", taken == ["prod.us-east-1.w-us-east-1"], taken)

    def replace_host(self) -> None:
        self.machines.replace(WEST)
        self.follow(REPLACE, ["Install the new host", "Let it rejoin", "Verification"], 6)
        eventually("the new host serves", 180, lambda: self.machines.run("desk", "cryptorun status --check")[0])

    def restore_all_hosts(self) -> None:
        start = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() + 200))
        drill = f"--tier warm --to us-west-2 --at {start} --every 1d --reason rehearsal --execute"
        self.approve(f"cryptorun replication switchover {drill}")
        self.machines.check(HOSTS["us-east-1"], "runuser -u cryptorun -- cryptorun backup create")
        for host in HOSTS.values():
            self.machines.power_off(host)
        for host in HOSTS.values():
            self.machines.replace(host)
        self.follow(RESTORE, ["Procedure", "Verification"], 10)
        passed = re.compile(r"drill of warm/global.* passed")
        eventually("the restored drill passes", 420, lambda: not passed.search(self.desk("cryptorun status")))

    def recover(self) -> None:
        self.install()
        started = time.time()
        self.set_up_backups()
        self.replace_host()
        self.restore_all_hosts()
        counts_match(list(HOSTS.values()), self.bundle, "BTC/USD", market.whole_minutes(started, time.time() - 30))


def main(folder: Path, package: Path) -> None:
    Recovery(folder, package).recover()


if __name__ == "__main__":
    sys.exit(in_namespaces(main))
