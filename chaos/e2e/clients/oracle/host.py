"""One host that runs `cryptorun start --simulated`, with a clock that can skip ahead while the host is stopped."""

import csv
import http.client
import os
import shutil
import signal
import ssl
import tempfile
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

from world import Failure, Started, free_ports, wait_for

from .stage import libfaketime

DATA_PORT_OFFSET, VENUE_CONTROL_PORT_OFFSET = 10, 17
COMMAND_SECONDS_MAX, RESPONSE_SECONDS_MAX = 400, 60


class Host:
    def __init__(self, program: Path, folder: Path, port: int) -> None:
        self.program, self.folder, self.port = program, folder, port
        self.venue_control = f"127.0.0.1:{port + VENUE_CONTROL_PORT_OFFSET}"
        self.clock_offset_seconds = 0
        self.started: list[Started] = []

    def now(self) -> float:
        return time.time() + self.clock_offset_seconds

    def spawn(self, *command: str | Path) -> Started:
        """Starts a program with the host's clock and context."""
        environment = {name: it for name, it in os.environ.items() if not name.startswith("CRYPTORUN_")}
        environment.update(XDG_CONFIG_HOME=str(self.folder / "config"), XDG_DATA_HOME=str(self.folder / "share"))
        if self.clock_offset_seconds:
            environment.update(LD_PRELOAD=str(libfaketime()), FAKETIME=f"{self.clock_offset_seconds:+}")
            environment.update(FAKETIME_DONT_FAKE_MONOTONIC="1", FAKETIME_FORCE_MONOTONIC_FIX="0")
        self.started.append(Started([str(it) for it in command], environment, self.folder))
        return self.started[-1]

    def run(self, *command: str | Path) -> str:
        process = self.spawn(*command)
        if process.wait(COMMAND_SECONDS_MAX) != 0:
            raise Failure(f"{process.args!r} exited with {process.returncode}:\n{process.output()}")
        return process.output()

    def start(self, *options: str) -> None:
        """Returns at once, so that the caller can read the worker's first response."""
        self.cluster = self.spawn(self.program, "start", "--simulated", f"--port={self.port}", "--data=data", *options)

    def is_ready(self) -> bool:
        if self.cluster.poll() is not None:
            raise Failure(f"`start` exited with {self.cluster.returncode}:\n{self.cluster.output()}")
        return "next, in another terminal" in self.cluster.output()

    def stop(self, crashes: bool = False) -> None:
        if not crashes:
            self.cluster.send_signal(signal.SIGINT)
            self.cluster.wait(COMMAND_SECONDS_MAX)
        self.cluster.destroy()
        wait_for("end of the processes", lambda: not self.cluster.family())

    def bundle(self) -> Path:
        for context in self.folder.glob("data/deploy/users/*/context.yaml"):
            return context.parent
        raise FileNotFoundError("`start` has not written the user bundle yet")

    def connection(self) -> http.client.HTTPSConnection:
        tls = ssl.create_default_context(cafile=self.bundle() / "ca.pem")
        tls.load_cert_chain(self.bundle() / "cert.pem", self.bundle() / "key.pem")
        port = self.port + DATA_PORT_OFFSET
        return http.client.HTTPSConnection("127.0.0.1", port, context=tls, timeout=RESPONSE_SECONDS_MAX)

    def write_csv(self, header: str, rows: Iterable[Iterable[object]]) -> Path:
        file = self.folder / f"file{len(self.started)}.csv"
        with file.open("w", newline="") as opened:
            csv.writer(opened).writerows([header.split(","), *rows])
        # An import leaves out the candles that end after the file's modification time.
        os.utime(file, (self.now(), self.now()))
        return file


@contextmanager
def one_host(program: Path, prefix: str | None = None) -> Iterator[Host]:
    """Yields a host that has not been started. Its folder is kept after a failure."""
    host = Host(program.resolve(), Path(tempfile.mkdtemp(prefix=prefix)), free_ports())
    try:
        yield host
    except Failure as failure:
        raise Failure(f"{failure}\nlogs are in {host.folder}") from failure
    finally:
        for process in host.started:
            process.destroy()
    shutil.rmtree(host.folder)
