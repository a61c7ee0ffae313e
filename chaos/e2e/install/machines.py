"""Machines on one bridge, each with its own network namespace and its own writable copy of the system."""

import os
import re
import select
import subprocess
import time
from collections.abc import Iterable
from pathlib import Path

BRIDGE_ADDRESS = "10.0.0.1"
ADDRESSES = {
    "desk": "10.0.0.2",
    "ben.desk": "10.0.0.3",
    "eve.desk": "10.0.0.4",
    "east.internal": "10.0.1.5",
    "west.internal": "10.0.2.5",
    "europe.internal": "10.0.3.5",
    "asia.internal": "10.0.4.5",
}
COMMAND_TIMEOUT_S = 420
SHIMS = Path(__file__).resolve().parent / "bin"
BOOT = """
set -e
mkdir "$1/layers" "$1/logs" && mount -t tmpfs -o size=32G tmpfs "$1/layers"
for folder in etc usr var; do
  mkdir "$1/layers/$folder" "$1/layers/$folder.work"
  mount -t overlay overlay -o "lowerdir=/$folder,upperdir=$1/layers/$folder,workdir=$1/layers/$folder.work" "/$folder"
done
mount -t tmpfs tmpfs /run && mkdir /run/logs && mount --bind "$1/logs" /run/logs
mount -t tmpfs tmpfs /home && mkdir /home/login
cp "$1/../hosts" /etc/hosts
echo ready
exec sleep infinity
"""


class Failure(Exception):
    """A step did not do what the manual says."""


def shell(script: str) -> None:
    subprocess.run(["sh", "-ec", script], check=True)


class Terminal:
    """A command that runs on a pseudo-terminal."""

    def __init__(self, command: list[str], environment: dict[str, str]) -> None:
        self.output = ""
        self._screen, device = os.openpty()
        self._process = subprocess.Popen(command, env=environment, stdin=device, stdout=device, stderr=device)
        os.close(device)

    def _read(self) -> bool:
        """Waits up to a second for output. Returns False when the command has closed the terminal."""
        try:
            if select.select([self._screen], [], [], 1)[0]:
                self.output += os.read(self._screen, 65536).decode(errors="replace").replace("\r", "")
        except OSError:
            return False
        return True

    def expect(self, pattern: str) -> str:
        """Waits for output that matches the pattern, and returns its first group."""
        deadline = time.monotonic() + 60
        while not (found := re.search(pattern, self.output)):
            if not self._read() or time.monotonic() > deadline:
                raise Failure(f"the terminal does not show {pattern}:\n{self.output[-3000:]}")
        return found[1]

    def type(self, line: str) -> None:
        os.write(self._screen, f"{line}\n".encode())

    def finish(self) -> tuple[int, str]:
        while self._read():
            pass
        os.close(self._screen)
        return self._process.wait(), self.output


class Machines:
    """Must be created in a private network, mount and process namespace."""

    def __init__(self, folder: Path, booted: Iterable[str] = ADDRESSES) -> None:
        self.folder = folder
        self.pids: dict[str, int] = {}
        shell(f"cp -r '{SHIMS}' '{folder}/bin'")
        names = "".join(f"{address} {name}\n" for name, address in ADDRESSES.items())
        (folder / "hosts").write_text(f"127.0.0.1 localhost\n{names}")
        shell(f"mount --bind '{folder}/hosts' /etc/hosts; ip link set lo up")
        shell(f"ip link add lan type bridge; ip address add {BRIDGE_ADDRESS}/16 dev lan; ip link set lan up")
        for name in booted:
            self._boot(name)

    def _boot(self, name: str) -> None:
        home, link = self.folder / name, self._link(name)
        home.mkdir()
        command = ["unshare", "--mount", "--net", "sh", "-c", BOOT, "boot", str(home)]
        process = subprocess.Popen(command, stdout=subprocess.PIPE)
        if process.stdout is None or process.stdout.readline() != b"ready\n":
            raise Failure(f"cannot create the namespaces of {name}")
        self.pids[name] = process.pid
        (home / "pid").write_text(str(process.pid))
        shell(f"ip link add {link} type veth peer name eth0 netns {process.pid}; ip link set {link} master lan up")
        self.check(name, f"ip address add {ADDRESSES[name]}/16 dev eth0; ip link set eth0 up; ip link set lo up")

    @staticmethod
    def _link(name: str) -> str:
        return f"to-{name.split('.')[0]}"

    def path(self, name: str, path: str) -> Path:
        """Returns a path in the machine's login folder, as seen from outside."""
        return Path(f"/proc/{self.pids[name]}/root/home/login") / path

    def run(self, name: str, command: str, variables: dict[str, str] | None = None) -> tuple[int, str]:
        """Runs a shell command in the machine's login folder, and returns its exit code and output."""
        arguments, environment = self._login(name, command, variables or {})
        result = subprocess.run(
            arguments,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
        self.record(name, command, result.returncode, result.stdout)
        return result.returncode, result.stdout

    def open_terminal(self, name: str, command: str, variables: dict[str, str]) -> Terminal:
        return Terminal(*self._login(name, command, variables))

    def record(self, name: str, command: str, code: int, output: str) -> None:
        with (self.folder / "transcript.log").open("a") as transcript:
            transcript.write(f"{name}$ {command}\n{output}[exit {code}]\n")

    def _login(self, name: str, command: str, variables: dict[str, str]) -> tuple[list[str], dict[str, str]]:
        environment = {"PATH": f"{self.folder}/bin:/usr/sbin:/usr/bin", "MACHINES": str(self.folder), "NO_COLOR": "1"}
        return ["timeout", str(COMMAND_TIMEOUT_S), f"{self.folder}/bin/ssh", name, command], environment | variables

    def check(self, name: str, command: str, variables: dict[str, str] | None = None) -> str:
        """Runs a command that must succeed, and returns its output."""
        code, output = self.run(name, command, variables)
        if code != 0:
            raise Failure(f"{name}$ {command}\nexit {code}: {output[-3000:]}")
        return output

    def replace(self, name: str) -> None:
        """Gives a machine's name and address to a new one with empty disks."""
        self.power_off(name)
        shell(f"ip link delete {self._link(name)}")
        (self.folder / name).rename(self.folder / f"{name}.{self.pids[name]}")
        self._boot(name)
        for other in self.pids:
            self.check(other, "ip neighbour flush all")

    def power_off(self, name: str) -> None:
        shell(f"ip link set {self._link(name)} down")
        self.check(name, "systemctl kill cryptorun-worker; systemctl kill cryptorun-node")
