"""Finds the workers of a cluster, and moves a request to another region when one cannot serve it."""

import logging
import math
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, TypeVar

from ._context import Context
from ._errors import ConfigurationError, Refused, StaleData, Unavailable
from ._https import CONNECT_SECONDS, NETWORK_ERRORS, Https, Query

T = TypeVar("T")
log = logging.getLogger("cryptorun")
# How long a worker may be silent at the first attempt. It doubles with each round, for reads that take long.
SILENCE_SECONDS = 10.0
PAUSE_SECONDS = 0.5
# Problems of the request itself, which every region would report.
FINAL_PROBLEMS = {"malformed_query", "malformed_symbol", "malformed_time", "unknown_interval", "unknown_factor"}
UNKNOWN_SOURCE = {"unknown_symbol", "unknown_venue"}


@dataclass(frozen=True)
class Worker:
    region: str
    address: str


@dataclass(frozen=True)
class Attempt:
    worker: Worker
    silence_seconds: float
    accepts_degraded: bool
    """Whether a copy that is cut off from its writer will do, because no region has a better one."""


class Degraded(Exception):
    """The worker's copy is cut off from its writer."""


class Behind(Exception):
    """The worker has not yet finished a minute that this client has seen."""


class Regions:
    def __init__(self, context: Context, preferred: str | None, timeout_seconds: float) -> None:
        self.https = Https(context)
        self._context, self._preferred, self._timeout_seconds = context, preferred, timeout_seconds
        self.finished_to = 0
        """The end of the newest minute whose scan was delivered, in milliseconds since 1970."""
        entries = (it.rpartition("=") for it in context.workers)
        self._workers = self._by_preference([Worker(region, address) for region, _, address in entries])

    def call(self, request: Callable[[Attempt], T], seconds_max: float = math.inf) -> T:
        """Returns the first success, beginning with the worker that had the last one."""
        seconds = min(self._timeout_seconds, max(seconds_max, PAUSE_SECONDS))
        deadline, silence_seconds = time.monotonic() + seconds, SILENCE_SECONDS
        failures: dict[str, Exception] = {}
        accepts_degraded, has_listed = False, not self._workers
        if has_listed:
            self._list_workers(failures)
        while True:
            workers = self._workers
            for worker in workers:
                try:
                    result = request(Attempt(worker, min(silence_seconds, seconds), accepts_degraded))
                except (*NETWORK_ERRORS, Behind, Degraded, Refused, StaleData) as error:
                    if isinstance(error, Refused) and error.name in FINAL_PROBLEMS:
                        raise
                    if isinstance(error, Refused) and error.name in UNKNOWN_SOURCE and self._is_starting(worker):
                        failures[worker.address] = Refused(503, "not_ready", "it has not selected any pair yet")
                        continue
                    log.info("the worker at %s cannot serve a request: %s", worker.address, error)
                    failures[worker.address] = error
                else:
                    self._workers = [worker, *(it for it in workers if it != worker)]
                    return result
            errors = [failures[it.address] for it in workers]
            if not accepts_degraded and any(isinstance(it, Degraded) for it in errors):
                accepts_degraded = True
                continue
            if not has_listed:
                has_listed = True
                self._list_workers(failures)
                if set(self._workers) - set(workers):
                    continue
            raise_if_answered(errors or list(failures.values()))
            if time.monotonic() >= deadline:
                raise self._unavailable(failures, seconds)
            pause(errors)
            if any(isinstance(it, TimeoutError) for it in errors):
                silence_seconds *= 2
            self._list_workers(failures)

    def ask_worker(self, path: str, query: Query, body: object = None) -> Any:
        """Returns the JSON response of the first worker that serves the request."""
        return self.call(lambda it: self.https.read_json(it.worker.address, path, query, it.silence_seconds, body))

    def ask_node(self, path: str, query: Query) -> Any:
        """Returns the JSON response of the first node that serves the request."""
        if not self._context.endpoints:
            raise ConfigurationError(f"only nodes serve {path}; set CRYPTORUN_ENDPOINTS")
        deadline = time.monotonic() + self._timeout_seconds
        failures: dict[str, Exception] = {}
        while True:
            for endpoint in self._context.endpoints:
                try:
                    return self.https.read_json(endpoint, path, query, min(SILENCE_SECONDS, self._timeout_seconds))
                except (*NETWORK_ERRORS, Refused) as error:
                    failures[endpoint] = error
            raise_if_answered(list(failures.values()))
            if time.monotonic() >= deadline:
                raise self._unavailable(failures, self._timeout_seconds)
            pause(list(failures.values()))

    def demote(self, worker: Worker) -> None:
        """Makes a worker that has failed the last one to be tried."""
        self._workers = sorted(self._workers, key=lambda it: it == worker)

    def _unavailable(self, failures: dict[str, Exception], seconds: float) -> Unavailable:
        causes = "; ".join(f"{address}: {error}" for address, error in failures.items()) or "no worker"
        is_stopped = failures and all(isinstance(it, ConnectionRefusedError) for it in failures.values())
        if is_stopped and self._context.belongs_to_start():
            causes += "; the cluster on this machine is stopped, so run `cryptorun start` again"
        return Unavailable(f"no region responded within {seconds:g} s: {causes}")

    def _is_starting(self, worker: Worker) -> bool:
        """Returns whether a worker has no source at all, as in the first seconds of `cryptorun start`."""
        try:
            return not self.https.read_json(worker.address, "/v1/data/coverage", {}, SILENCE_SECONDS)
        except (*NETWORK_ERRORS, Refused):
            return False

    def _list_workers(self, failures: dict[str, Exception]) -> None:
        """Asks the nodes for the workers. The known workers are kept if no node lists any."""
        for endpoint in self._context.endpoints:
            try:
                listed = self.https.read_json(endpoint, "/v1/sessions", {}, CONNECT_SECONDS)
                sessions = sorted(listed, key=lambda it: it["renewed"])
            except (*NETWORK_ERRORS, Refused) as error:
                failures[endpoint] = error
                continue
            # The sessions of programs that hold application leases have no address.
            found = [Worker(it["region"], it["addresses"]["api"]) for it in sessions if not it["barred"]]
            if workers := list(dict.fromkeys(it for it in found if it.address)):
                host = endpoint.rpartition(":")[0]
                workers.sort(key=lambda it: it.address.rpartition(":")[0] != host)
                self._workers = self._by_preference(workers)
                return

    def _by_preference(self, workers: list[Worker]) -> list[Worker]:
        return sorted(workers, key=lambda it: it.region != self._preferred)


def pause(errors: list[Exception]) -> None:
    """Waits before the next round, at least as long as a busy server has asked."""
    asked = [it.retry_after_seconds for it in errors if isinstance(it, Refused) and it.status == 429]
    time.sleep(max([PAUSE_SECONDS, *asked]))


def raise_if_answered(errors: list[Exception]) -> None:
    """Raises the most telling of the errors, if waiting would not change it."""
    if stale := [it for it in errors if isinstance(it, StaleData)]:
        raise min(stale, key=lambda it: it.staleness)
    final = [it for it in errors if isinstance(it, Refused) and it.status < 500 and it.status != 429]
    # A scope is without a writer only while it moves.
    final = [it for it in final if it.name != "not_the_writer"]
    # A worker that does not store the scope says nothing about those that do.
    if about_request := [it for it in final if it.name != "no_scope"]:
        raise about_request[0]
    if final and len(final) == len(errors):
        raise final[0]
