"""Follows `/v1/data/stream` from region to region."""

import math
import time
from abc import ABC, abstractmethod
from collections.abc import Generator, Iterator
from contextlib import ExitStack
from typing import Generic, Self, TypeVar

from ._arguments import Span, parse_span
from ._errors import Error, StreamTimeout, Unavailable
from ._https import NETWORK_ERRORS, Query, Response
from ._regions import PAUSE_SECONDS, Attempt, Regions, Worker, log

E = TypeVar("E")
Message = dict[str, str]
# A worker sends a comment after 15 s without an event.
SILENCE_SECONDS = 20.0
# How long a worker may take to send an event that is due.
PATIENCE_SECONDS = 5.0
# A socket whose timeout is zero does not wait at all, and reports another error.
WAIT_SECONDS_MIN = 0.001


class Follower(ABC, Generic[E]):
    """An iterator for one thread, which should close it after use.

    After `Unavailable` or `StreamTimeout`, iterate again to resume.
    """

    def __init__(self, regions: Regions, query: Query, timeout: Span | None) -> None:
        self._regions, self._query = regions, query
        self._timeout_seconds = math.inf if timeout is None else parse_span("timeout", timeout).total_seconds()
        # When the caller stops waiting, and when a worker that only sends comments is given up.
        self._deadline = self._overdue_at = math.inf
        self._connection = ExitStack()
        self._cursor: str | None = None
        self._worker, self._messages = regions.call(self._open)
        self._events = self._follow(resumes=False)

    @property
    def region(self) -> str:
        """The region that sends the events now."""
        return self._worker.region

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> E:
        self._deadline = time.monotonic() + self._timeout_seconds
        try:
            return next(self._events)
        except (Error, KeyboardInterrupt):
            # An exception ends a generator. A new one continues from the same position, if the caller asks again.
            self._events = self._follow(resumes=True)
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self._events.close()
        self._connection.close()

    @abstractmethod
    def _receive(self, messages: Iterator[Message]) -> Iterator[E]:
        """Yields the events of one connection, and moves the cursor past each."""

    def _open(self, attempt: Attempt) -> tuple[Worker, Iterator[Message]]:
        self._connection.close()
        query = {**self._query, "after": self._cursor}
        request = self._regions.https.request(attempt.worker.address, "/v1/data/stream", query, attempt.silence_seconds)
        response = self._connection.enter_context(request)
        # The first message has only the position from which the stream starts.
        self._cursor = read_message(iter(response.readline, None))["id"]
        return attempt.worker, self._read_messages(response)

    def _follow(self, resumes: bool) -> Generator[E, None, None]:
        if resumes:
            self._reconnect()
            # A timeout that is shorter than a handshake must not starve the stream.
            self._deadline = time.monotonic() + self._timeout_seconds
        while True:
            try:
                yield from self._receive(self._messages)
            except NETWORK_ERRORS as error:
                self._require_time(None)
                log.info("the stream from %s has stopped: %s", self._worker.address, error)
            self._regions.demote(self._worker)
            time.sleep(PAUSE_SECONDS)
            self._reconnect()
            self._overdue_at = max(self._overdue_at, time.monotonic() + PATIENCE_SECONDS)

    def _reconnect(self) -> None:
        try:
            self._worker, self._messages = self._regions.call(self._open, self._timeout_seconds)
        except Unavailable as error:
            self._require_time(error)
            raise

    def _require_time(self, cause: Unavailable | None) -> None:
        if time.monotonic() >= self._deadline:
            raise StreamTimeout(f"no event came within {self._timeout_seconds:g} s{f': {cause}' if cause else ''}")

    def _read_messages(self, response: Response) -> Iterator[Message]:
        def read_line() -> bytes:
            seconds = min(SILENCE_SECONDS, min(self._deadline, self._overdue_at) - time.monotonic())
            if seconds != response.socket.gettimeout():
                response.socket.settimeout(max(seconds, WAIT_SECONDS_MIN))
            return response.readline()

        lines = iter(read_line, None)
        while True:
            yield read_message(lines)


def read_message(lines: Iterator[bytes]) -> Message:
    """Returns the fields of the next complete server-sent event."""
    fields: Message = {}
    while (line := next(lines)).endswith(b"\n"):
        name, _, value = line.decode().rstrip("\r\n").partition(":")
        if name:
            fields[name] = value.removeprefix(" ")
        elif fields and not line.startswith(b":"):
            return fields
    raise ConnectionError("the worker ended the stream")
