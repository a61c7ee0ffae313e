"""The processes that the scenarios run against: a demo, PostgreSQL and wrappers.

    python3 chaos/e2e/clients/world.py PROGRAM [DEMO OPTION...] -- COMMAND...

runs a command beside a demo, as ana. `DEMO` names the demo's folder, and `BASE_PORT` its first port.
"""

import http.client
import json
import os
import random
import re
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, TypeVar

REGIONS = ["us-east-1", "us-west-2", "eu-west-1"]
SCOPE = "app/scanner"
FOR_LEASES = ["--app", "--pairs=2", "--no-history"]
REPOSITORY = Path(__file__).resolve().parents[3]
DEMO_PORTS = 64
# Below the ephemeral ports, which any outgoing connection may take.
BLOCKS = range(20_480, 32_768, DEMO_PORTS)
# Shuffled, so that tests that run side by side rarely try the same block.
unused_blocks = iter(random.SystemRandom().sample(BLOCKS, len(BLOCKS)))
T = TypeVar("T")


class Failure(Exception):
    pass


def check(name: str, holds: object, evidence: object = "") -> None:
    if not holds:
        raise Failure(f"{name}: {evidence}")
    print(f"pass  {name}", flush=True)


def figure(name: str, value: float, aim: float | None = None) -> None:
    """Prints a figure for chaos/bench/beside_release.py, which compares it with the last release's."""
    verdict = "measured" if aim is None else "holds" if value <= aim else "missed"
    print(f"{verdict}: {name}{'' if aim is None else f' ≤ {aim}'}: {value:.3f}", flush=True)


def wait_for(what: str, probe: Callable[[], T | None], seconds: float = 30) -> T:
    deadline = time.monotonic() + seconds
    while not (found := probe()):
        if time.monotonic() > deadline:
            raise Failure(f"no {what} within {seconds} s")
        time.sleep(0.05)
    return found


def free_ports() -> int:
    """Returns the first of `DEMO_PORTS` free ports on loopback, which no earlier call returned."""
    for first in unused_blocks:
        with suppress(OSError):
            for port in range(first, first + DEMO_PORTS):
                socket.create_server(("127.0.0.1", port)).close()
            return first
    raise Failure(f"no {DEMO_PORTS} free ports in a row")


def example(name: str, page: str = "leases.md") -> str:
    """Returns the manual's code block whose first line is a comment with this name."""
    found = re.search(
        rf"^```\w+\n((?:#|--) {re.escape(name)}\n.*?)^```",
        (REPOSITORY / "docs" / page).read_text(),
        re.MULTILINE | re.DOTALL,
    )
    if not found:
        raise Failure(f"{page} has no example {name}")
    return found[1]


def marked(variable: str) -> list[int]:
    """Returns the live processes whose environment has `NAME=value`."""
    found = []
    for path in Path("/proc").glob("[0-9]*/environ"):
        with suppress(OSError):
            if variable.encode() in path.read_bytes().split(b"\0"):
                found.append(int(path.parent.name))
    return found


def signal_all(pids: Sequence[int], number: int) -> None:
    for pid in pids:
        with suppress(ProcessLookupError):
            os.kill(pid, number)


class Started(subprocess.Popen[bytes]):
    """A background process. Its descendants inherit a mark, by which they are found even as orphans."""

    def __init__(self, command: Sequence[str], environment: dict[str, str], folder: Path) -> None:
        descriptor, log = tempfile.mkstemp(".log", dir=folder)
        self.log = Path(log)
        marked_environment = {**environment, "STARTED_AS": log}
        super().__init__(command, env=marked_environment, cwd=folder, stdout=descriptor, stderr=descriptor)
        os.close(descriptor)

    def family(self) -> list[int]:
        return marked(f"STARTED_AS={self.log}")

    def output(self) -> str:
        return self.log.read_text()

    def stop(self, number: int = signal.SIGTERM) -> int:
        self.send_signal(number)
        return self.wait(30)

    def destroy(self) -> None:
        signal_all(self.family(), signal.SIGKILL)
        self.wait()


class Demo:
    def __init__(self, program: Path, folder: Path) -> None:
        self.folder, self.data = folder, folder / "demo"
        self.base_port = free_ports()
        self.environment = {**os.environ, "PATH": f"{program.parent}:{os.environ['PATH']}"}
        self.started: list[Started] = []

    def identity(self, name: str) -> dict[str, str]:
        exports = re.findall(r"^export (\w+)='?(.*?)'?$", (self.data / f"{name}.env").read_text(), re.MULTILINE)
        return {**self.environment, **dict(exports)}

    def start(self, command: Sequence[str], identity: str | None = None) -> Started:
        self.started.append(Started(command, self.identity(identity) if identity else self.environment, self.folder))
        return self.started[-1]

    def lease(self, region: str, *arguments: str) -> Started:
        return self.start(["cryptorun", "lease", *arguments], f"scanner-{region}")

    def attempt(self, *arguments: str, by: str = "ana") -> subprocess.CompletedProcess[str]:
        command, environment = ["cryptorun", *arguments], self.identity(by)
        return subprocess.run(
            command, check=False, env=environment, cwd=self.folder, capture_output=True, text=True, timeout=150
        )

    def run(self, *arguments: str, by: str = "ana", codes: Sequence[int] = (0,)) -> str:
        done = self.attempt(*arguments, by=by)
        if done.returncode not in codes:
            raise Failure(f"{' '.join(arguments)} exited with {done.returncode}:\n{done.stdout}{done.stderr}")
        return done.stdout

    def connection(self, address: str) -> http.client.HTTPSConnection:
        """Returns ana's connection to a node or a worker."""
        ana = self.identity("ana")
        tls = ssl.create_default_context(cafile=ana["CRYPTORUN_CA"])
        tls.load_cert_chain(ana["CRYPTORUN_CERT"], ana["CRYPTORUN_KEY"])
        return http.client.HTTPSConnection(address, context=tls, timeout=150)

    def spiffe(self, user: str) -> str:
        return str(json.loads(self.run("whoami", "-o", "json", by=user))["spiffe"])

    def processes(self) -> list[dict[str, Any]]:
        return list(json.loads(self.run("lab", "status", "-o", "json"))["processes"])

    def scope(self, name: str = SCOPE) -> dict[str, Any]:
        scopes: list[dict[str, Any]] = json.loads(self.run("status", "-o", "json"))["scopes"]
        return next(it for it in scopes if it["scope"] == name)

    def holder(self) -> str | None:
        scope = self.scope()
        return str(scope["holder"]) if scope["phase"] == "active" and scope["holder"] else None

    def switchover(self, to: str, scope: str = SCOPE) -> None:
        self.begin_switchover(to, scope)
        wait_for(f"holder in {to}", lambda: self.scope(scope)["holder"] == to)

    def begin_switchover(self, to: str, scope: str = SCOPE) -> None:
        move = ["replication", "switchover", "--tier", scope, "--to", to]
        wait_for(f"plan for {to}", lambda: self.attempt(*move).returncode == 0, 90)
        self.approve("P", self.run(*move, "--execute", "--reason", "scenario", codes=(0, 6)))

    def approve(self, kind: str, requested: str) -> None:
        request = re.findall(rf"\b{kind}-\d+", requested)[0]
        self.run("replication", "approve", request, "--yes", by="ben")

    def configure(self, edit: Callable[[dict[str, Any]], None]) -> None:
        self.approve("R", self.propose(edit))

    def propose(self, edit: Callable[[dict[str, Any]], None], reason: str = "scenario") -> str:
        """Requests a change of the configuration, and returns its id."""
        config = json.loads(self.run("config", "show", "-o", "json"))
        edit(config)
        (self.folder / "changed.json").write_text(json.dumps(config))
        apply = ["config", "apply", "changed.json", "--execute", "--reason", reason]
        return str(re.findall(r"\bR-\d+", self.run(*apply, codes=(0, 6)))[0])

    def set_notify_drivers(self, drivers: dict[str, dict[str, str]]) -> None:
        """Replaces the drivers, which are written as in `cluster.yaml`."""
        shown = re.sub(r"(?m)^notify:.*\n(?: .*\n)*", "", self.run("config", "show"))
        (self.folder / "notify.yaml").write_text(f"{shown}notify: {json.dumps({'drivers': drivers})}\n")
        self.approve("R", self.run("config", "apply", "notify.yaml", "--execute", "--reason", "trial", codes=(0, 6)))

    def stop_started(self) -> None:
        while self.started:
            self.started.pop().destroy()


@contextmanager
def demo(program: Path, *options: str) -> Iterator[Demo]:
    """Runs a demo. Its folder is kept after a failure."""
    world = Demo(program.resolve(), Path(tempfile.mkdtemp()))
    command = [str(program.resolve()), "demo", "--hold", "--setup-only", f"--base-port={world.base_port}", *options]
    driver = Started([*command, "--data", str(world.data)], world.environment, world.folder)
    try:
        wait_for("demo", lambda: (world.data / "demo.json").exists() or driver.poll() is not None, 600)
        check("the demo is up", driver.poll() is None, driver.output())
        yield world
    except BaseException:
        print(f"logs are in {world.folder}")
        raise
    finally:
        world.stop_started()
        driver.stop(signal.SIGINT)
    shutil.rmtree(world.folder)


@contextmanager
def postgres(world: Demo) -> Iterator[Callable[[str], str]]:
    """Runs Debian's PostgreSQL on a Unix socket that all regions reach, and yields a function that runs SQL."""
    programs = max(Path("/usr/lib/postgresql").glob("*/bin"))
    user = "postgres" if os.geteuid() == 0 else None
    with tempfile.TemporaryDirectory() as folder:
        if user:
            shutil.chown(folder, user)

        def run(*command: str) -> str:
            options = {**world.environment, "PGOPTIONS": "--client-min-messages=warning"}
            return subprocess.check_output(command, env=options, user=user, cwd=folder, text=True).strip()

        path = f"{programs}:{world.environment['PATH']}"
        world.environment.update(PGHOST=folder, PGUSER="writer", PGDATABASE="postgres", PGDATA=folder, PATH=path)
        run("initdb", "--username=writer", "--auth=trust")
        run("pg_ctl", "start", "--wait", "--log=server.log", "-o", f"-c listen_addresses= -k {folder}")
        try:
            yield lambda sql: run("psql", "--quiet", "--no-align", "--tuples-only", "--command", sql)
        finally:
            run("pg_ctl", "stop", "--mode=immediate")


def main(program: str, *arguments: str) -> None:
    split = arguments.index("--")
    with demo(Path(program), *arguments[:split]) as world:
        environment = {**world.identity("ana"), "DEMO": str(world.data), "BASE_PORT": str(world.base_port)}
        if code := subprocess.call(arguments[split + 1 :], env=environment):
            sys.exit(code)


if __name__ == "__main__":
    main(*sys.argv[1:])
