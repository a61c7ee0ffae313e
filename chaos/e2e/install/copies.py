"""Watches the kernel's process table for copies of the example program that run at the same time."""

import os
import threading
import time
from dataclasses import dataclass
from pathlib import Path

PROGRAM = b"/bin/sh\0/usr/bin/scan\0"
POLL_SECONDS = 0.01
# A new process may still replace its program. An older one is not read again.
YOUNG_SECONDS = 5


@dataclass(frozen=True)
class Copy:
    region: str
    token: int
    container: str


def container_of(pid: int) -> str:
    return os.readlink(f"/proc/{pid}/ns/pid")


def copy_of(pid: int) -> Copy | None:
    """Returns the copy that a process belongs to. A process that has exited has no command line."""
    try:
        if Path(f"/proc/{pid}/cmdline").read_bytes() != PROGRAM:
            return None
        entries = Path(f"/proc/{pid}/environ").read_text().split("\0")
        variables = dict(it.partition("=")[::2] for it in entries)
        token = int(variables["CRYPTORUN_FENCING_TOKEN"])
        return Copy(variables["CRYPTORUN_LEASE_REGION"], token, container_of(pid))
    except (OSError, KeyError):
        return None


class Copies:
    def __init__(self) -> None:
        self.running: set[Copy] = set()
        self.history: list[Copy] = []
        self.overlaps: set[frozenset[Copy]] = set()
        threading.Thread(target=self._watch, daemon=True).start()

    def _watch(self) -> None:
        first_seen: dict[int, float] = {}
        found: dict[int, Copy] = {}
        while True:
            now = time.monotonic()
            first_seen = {pid: first_seen.get(pid, now) for pid in map(int, filter(str.isdigit, os.listdir("/proc")))}
            candidates = [pid for pid, at in first_seen.items() if pid in found or now - at < YOUNG_SECONDS]
            found = {pid: copy for pid in candidates if (copy := copy_of(pid))}
            running = set(found.values())
            self.history += [it for it in running if it not in self.history]
            if len(running) > 1:
                self.overlaps.add(frozenset(running))
            self.running = running
            time.sleep(POLL_SECONDS)
