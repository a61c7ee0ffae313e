"""The demo's processes, links, venues and disks, as faults act on them."""

import json
import os
import shutil
import signal
import struct
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from world import Demo, Failure, Started, wait_for

from .rules import Verdicts
from .truth import Truth, call

DISK_BYTES_FREE = 200 << 20
# The kinds of `failing_reads.c`.
BAD_SECTOR, NO_PERMISSION = 1, 2


class NotPossible(Exception):
    """A fault cannot be injected on this machine, or in the cluster's present state."""


class Stage:
    def __init__(self, world: Demo, launched: float) -> None:
        described = json.loads((world.data / "demo.json").read_text())
        self.world, self.control = world, described["control"]
        self.market = next(it for it in described["processes"] if it["role"] == "venue")["addresses"]["control"]
        self.truth, self.verdicts = Truth(self.market, launched), Verdicts(time.time())
        self.stop = threading.Event()
        # Processes with a preloaded library, such as libfaketime, run outside the demo's supervisor.
        self.faked: dict[str, Started | None] = {}
        self.preloads: dict[str, dict[Path, list[str]]] = {}
        self.mounts: list[str] = []
        # Regions with a damaged table, which an outside reader may misread until the scrub has repaired it.
        self.damaged: set[str] = set()
        self.damaged_versions: set[tuple[str, int]] = set()
        # The regions and scopes that a page must name, however fresh the candles are, each with the start of its harm.
        self.harmed: dict[str, float] = {}

    @contextmanager
    def harming(self, subject: str) -> Iterator[None]:
        self.harmed[subject] = time.time()
        yield
        del self.harmed[subject]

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
        libraries = self.preloads[name]
        variables = [f"LD_PRELOAD={':'.join(map(str, libraries))}", *(it for own in libraries.values() for it in own)]
        command = ["cryptorun", name.partition("-")[0], "--config", str(self.world.data / f"{name}.yaml")]
        self.faked[name] = self.world.start(["env", *variables, *command])

    def restart_exited(self) -> None:
        """Does for the processes with a preloaded library what the supervisor does for the others."""
        for name, process in self.faked.items():
            if process and process.poll() is not None and self.faked[name] is process:
                self.start(name)

    def freeze(self, name: str, is_frozen: bool) -> None:
        if process := self.faked.get(name):
            process.send_signal(signal.SIGSTOP if is_frozen else signal.SIGCONT)
        else:
            self.lab("freeze" if is_frozen else "thaw", target=name)

    def pid(self, name: str) -> int:
        if process := self.faked.get(name):
            return process.pid
        return int(wait_for(name, lambda: next(it for it in self.world.processes() if it["name"] == name).get("pid")))

    def preload(self, name: str, library: Path, variables: list[str]) -> None:
        if library not in self.preloads.setdefault(name, {}):
            self.kill(name, cleanly=True)
            self.faked[name], self.preloads[name][library] = None, variables
            self.start(name)

    def fake_clock(self, name: str) -> None:
        self.set_clock(name, 0)
        variables = ["FAKETIME_CACHE_DURATION=1", "FAKETIME_DONT_FAKE_MONOTONIC=1", "FAKETIME_FORCE_MONOTONIC_FIX=0"]
        self.preload(name, libfaketime(), [f"FAKETIME_TIMESTAMP_FILE={self.world.folder / name}.clock", *variables])

    def preload_failing_reads(self, name: str) -> None:
        library, source = self.world.folder / "failing_reads.so", Path(__file__).with_name("failing_reads.c")
        if not library.exists():
            subprocess.run(["cc", "-shared", "-fPIC", "-O", "-o", library, source, "-ldl"], check=True)
        (self.world.folder / f"{name}.reads").touch()
        self.fail_reads(name)
        self.preload(name, library, [f"FAILING_READS={self.world.folder / name}.reads"])

    def fail_reads(self, name: str, kind: int = 0, path_part: str = "", offset: int = 0) -> None:
        with (self.world.folder / f"{name}.reads").open("r+b") as order:
            order.write(struct.pack("ll240s", kind, offset, path_part.encode()))

    def set_clock(self, name: str, offset: int) -> None:
        written = self.world.folder / f"{name}.new"
        written.write_text(f"{offset:+}\n")
        written.replace(self.world.folder / f"{name}.clock")

    def mount_small_disk(self, region: str, free_bytes: int = DISK_BYTES_FREE) -> None:
        folder, disk = self.folder(region), self.world.folder / f"disk-{region}"
        disk.mkdir()
        size = sum(it.stat().st_size for it in folder.rglob("*") if it.exists()) + free_bytes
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
                with suppress(Failure, OSError):
                    self.kill(f"worker-{region}")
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
