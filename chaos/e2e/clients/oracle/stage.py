"""The demo's processes, links, venues and disks, as faults act on them."""

import json
import os
import shutil
import signal
import subprocess
import threading
import time
from pathlib import Path
from typing import Any

from world import Demo, Started, wait_for

from .rules import Verdicts
from .truth import Truth, call

DISK_BYTES_FREE = 200 << 20


class NotPossible(Exception):
    """A fault cannot be injected on this machine, or in the cluster's present state."""


class Stage:
    def __init__(self, world: Demo, launched: float) -> None:
        described = json.loads((world.data / "demo.json").read_text())
        self.world, self.control = world, described["control"]
        self.market = next(it for it in described["processes"] if it["role"] == "venue")["addresses"]["control"]
        self.truth, self.verdicts = Truth(self.market, launched), Verdicts(time.time())
        self.stop = threading.Event()
        # Processes with a clock of their own run under libfaketime, outside the demo's supervisor.
        self.faked: dict[str, Started | None] = {}
        self.mounts: list[str] = []
        # Regions with a damaged table, which an outside reader may misread until the scrub has repaired it.
        self.damaged: set[str] = set()
        self.damaged_versions: set[tuple[str, int]] = set()

    def sleep(self, seconds: float) -> None:
        self.stop.wait(seconds)

    def lab(self, verb: str, **request: object) -> Any:
        return call(self.control, "/v1/lab", {"verb": verb, **request})

    def venue(self, fault: str, **order: object) -> None:
        call(self.market, "/fault", {"fault": fault, **order})

    def folder(self, region: str) -> Path:
        return self.world.data / f"worker-{region}"

    def kill(self, name: str, cleanly: bool = False) -> None:
        if name in self.faked:
            process, self.faked[name] = self.faked[name], None
            if process:
                process.stop(signal.SIGTERM if cleanly else signal.SIGKILL)
            return
        self.lab("kill", target=name, signal="term" if cleanly else "kill", keep_down=True)
        wait_for(f"end of {name}", lambda: self.state(name) == "down", 60)

    def state(self, name: str) -> str:
        return str(next(it["state"] for it in self.lab("status")["processes"] if it["name"] == name))

    def start(self, name: str) -> None:
        if name not in self.faked:
            self.lab("start", target=name)
            return
        variables = [
            f"LD_PRELOAD={libfaketime()}",
            f"FAKETIME_TIMESTAMP_FILE={self.world.folder / name}.clock",
            *("FAKETIME_CACHE_DURATION=1", "FAKETIME_DONT_FAKE_MONOTONIC=1", "FAKETIME_FORCE_MONOTONIC_FIX=0"),
        ]
        command = ["cryptorun", name.partition("-")[0], "--config", str(self.world.data / f"{name}.yaml")]
        self.faked[name] = self.world.start(["env", *variables, *command])

    def restart_exited(self) -> None:
        """Does for the processes under libfaketime what the supervisor does for the others."""
        for name, process in self.faked.items():
            if process and process.poll() is not None and self.faked[name] is process:
                self.start(name)

    def freeze(self, name: str, is_frozen: bool) -> None:
        if process := self.faked.get(name):
            process.send_signal(signal.SIGSTOP if is_frozen else signal.SIGCONT)
        else:
            self.lab("freeze" if is_frozen else "thaw", target=name)

    def fake_clock(self, name: str) -> None:
        libfaketime()
        if name not in self.faked:
            self.set_clock(name, 0)
            self.kill(name, cleanly=True)
            self.faked[name] = None
            self.start(name)

    def set_clock(self, name: str, offset: int) -> None:
        written = self.world.folder / f"{name}.new"
        written.write_text(f"{offset:+}\n")
        written.replace(self.world.folder / f"{name}.clock")

    def mount_small_disk(self, region: str) -> None:
        folder, disk = self.folder(region), self.world.folder / f"disk-{region}"
        disk.mkdir()
        size = sum(it.stat().st_size for it in folder.rglob("*") if it.exists()) + DISK_BYTES_FREE
        mount = ["mount", "-t", "tmpfs", "-o", f"size={size},mode=700", "tmpfs", str(disk)]
        if subprocess.run(mount, check=False, capture_output=True).returncode != 0:
            raise NotPossible("mounting a tmpfs needs root")
        self.kill(f"worker-{region}", cleanly=True)
        shutil.copytree(folder, disk, dirs_exist_ok=True)
        subprocess.run(["mount", "--bind", disk, folder], check=True)
        self.mounts.append(region)
        self.start(f"worker-{region}")

    def unmount(self) -> None:
        """Keeps the workers' data, for the diagnosis of a failure."""
        for region in self.mounts:
            folder, disk = self.folder(region), self.world.folder / f"disk-{region}"
            try:
                # An error here would hide the failure that left the worker down.
                self.world.attempt("lab", "kill", f"worker-{region}", "--keep-down")
            finally:
                subprocess.run(["umount", "--lazy", folder], check=True)
                shutil.rmtree(folder)
                shutil.copytree(disk, folder)
                subprocess.run(["umount", "--lazy", disk], check=True)


def libfaketime() -> Path:
    found = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)
    if not found:
        raise NotPossible("libfaketime is not installed")
    return found


def flip(file: Path, offset: int, bit: int) -> None:
    with file.open("r+b") as opened:
        os.pwrite(opened.fileno(), bytes([os.pread(opened.fileno(), 1, offset)[0] ^ 1 << bit]), offset)
