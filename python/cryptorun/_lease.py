"""Holds an application lease through `cryptorun lease agent`."""

import http.client
import json
import os
import shutil
import signal
import socket
import subprocess
import sysconfig
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from ._arguments import Span, parse_span
from ._errors import ConfigurationError, LeaseLost, LeaseTimeout
from ._https import NETWORK_ERRORS

ASK_SECONDS = 1.0
POLL_SECONDS = 0.1
# An agent reports its holder as degraded if no program asks for a minute.
KEEP_ALIVE_SECONDS = 5.0
STOP_SECONDS = 30.0
# Runs the agent, and stops it when standard input closes, which it does if this process is killed.
SUPERVISED = 'exec 3<&0; (read -r _ <&3; kill 0) & exec "$@"'


def now() -> float:
    """Reads a clock that keeps counting while the host sleeps, which `time.monotonic` does not."""
    # On macOS, CLOCK_MONOTONIC is that clock.
    return time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))


class Lease:
    """One grant of a lease. It never becomes valid again after it has been lost."""

    def __init__(self, scope: str, token: int, address: str) -> None:
        self.scope = scope
        self.token = token
        """The fencing token. Send it with every write, to a store that rejects older ones."""
        self._address, self._has_ended = address, False

    def check(self) -> float:
        """Returns for how many seconds the program may act, or raises `LeaseLost`."""
        try:
            token, deadline = (None, 0.0) if self._has_ended else ask(self._address, self.scope)
        except NETWORK_ERRORS as error:
            raise LeaseLost(f"the agent of {self.scope} does not respond: {error}") from error
        seconds = deadline - now()
        if token != self.token or seconds <= 0:
            raise LeaseLost(f"the lease of {self.scope} with the token {self.token} has ended")
        return seconds

    @property
    def held(self) -> bool:
        """Whether `check` succeeds."""
        try:
            return self.check() > 0
        except LeaseLost:
            return False


@contextmanager
def lease(
    scope: str, *, agent: str | None = None, context: str | None = None, timeout: Span | None = None
) -> Iterator[Lease]:
    """Waits until this region holds the lease of `scope`, such as `app/scanner`, and holds it until the block ends.

    This starts an agent with `context`, by default that of the command line. `agent` names the address or socket of one
    that already runs instead, and that keeps the lease afterwards. Raises `LeaseTimeout` after `timeout`.
    """
    deadline = None if timeout is None else time.monotonic() + parse_span("timeout", timeout).total_seconds()
    with ExitStack() as stack:
        address, failure = (agent, None) if agent else stack.enter_context(run_agent(scope, context))
        while True:
            try:
                if (token := ask(address, scope)[0]) is not None:
                    break
            except NETWORK_ERRORS as error:
                if cause := failure() if failure else f"cannot reach the lease agent at {address}: {error}":
                    raise ConfigurationError(cause) from error
            if deadline is not None and time.monotonic() > deadline:
                raise LeaseTimeout(f"this region was not granted {scope} within {timeout}")
            time.sleep(POLL_SECONDS)
        held, stop = Lease(scope, token, address), threading.Event()
        stack.callback(stop.set)
        threading.Thread(target=keep_alive, args=(held, stop), name="cryptorun lease", daemon=True).start()
        try:
            yield held
        finally:
            held._has_ended = True


def keep_alive(held: Lease, stop: threading.Event) -> None:
    while not stop.wait(KEEP_ALIVE_SECONDS):
        with suppress(LeaseLost):
            held.check()


@contextmanager
def run_agent(scope: str, context: str | None) -> Iterator[tuple[str, Callable[[], str | None]]]:
    """Yields a new agent's socket, and a function that returns why the agent has exited, if it has."""
    program = shutil.which("cryptorun") or shutil.which("cryptorun", path=sysconfig.get_path("scripts"))
    if not program:
        raise ConfigurationError("the program `cryptorun` is not installed; install it, or pass `agent=`")
    with tempfile.TemporaryDirectory(prefix="cryptorun-") as folder:
        address, log = f"{folder}/agent", Path(folder, "log")
        options = [f"--listen={address}", *([f"--context={context}"] if context else [])]
        command = ["/bin/sh", "-c", SUPERVISED, "sh", program, "lease", "agent", *options, "--", scope]
        with log.open("wb") as output:
            # In its own session, Ctrl-C does not release the lease before the program has left its block.
            agent = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=output, stderr=output, start_new_session=True
            )

        def failure() -> str | None:
            return None if agent.poll() is None else f"the lease agent has exited: {log.read_text().strip()}"

        with agent:
            try:
                yield address, failure
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(agent.pid, signal.SIGTERM)
                try:
                    agent.wait(STOP_SECONDS)
                except subprocess.TimeoutExpired:
                    agent.kill()


def ask(address: str, scope: str) -> tuple[int | None, float]:
    """Returns the token that the agent holds, and the time of `now` until which it is valid."""
    asked, address = now(), address.removeprefix("http://").rstrip("/")
    is_socket = "/" in address or address.startswith("unix:")
    connection = http.client.HTTPConnection("localhost" if is_socket else address, timeout=ASK_SECONDS)
    try:
        if is_socket:
            connection.sock = socket.socket(socket.AF_UNIX)
            connection.sock.settimeout(ASK_SECONDS)
            connection.sock.connect(address.removeprefix("unix:"))
        connection.request("GET", "/lease")
        answer = json.load(connection.getresponse())
    finally:
        connection.close()
    if answer["scope"] != scope:
        raise ConfigurationError(f"the agent at {address} is for {answer['scope']}, not {scope}")
    return answer["token"] if answer["held"] else None, asked + answer["valid_for_ms"] / 1000
