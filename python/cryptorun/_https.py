"""HTTPS requests with a client certificate, over connections that stay open."""

import http.client
import json
import os
import socket
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any, cast
from urllib.parse import urlencode

from ._context import Context
from ._errors import Refused
from ._revocation import check_chain

Query = Mapping[str, object]
NETWORK_ERRORS = (OSError, http.client.HTTPException)
CONNECT_SECONDS = 3.0
PROBLEM_BYTES_MAX = 1 << 16


class Response(http.client.HTTPResponse):
    """A response whose reader can change how long it waits."""

    def __init__(self, sock: socket.socket, *arguments: Any, **named: Any) -> None:
        super().__init__(sock, *arguments, **named)
        self.socket = sock


class Https:
    """A pool of connections. Threads may share it, and a forked process opens its own connections."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._modified, (self._tls, self._revoked) = context.modified(), context.load_tls()
        self._idle: dict[tuple[int, str], list[http.client.HTTPSConnection]] = {}
        self._lock = threading.Lock()

    def __reduce__(self) -> tuple[type["Https"], tuple[Context]]:
        """Pickles the addresses and the paths of the certificate files, but no key or connection."""
        return Https, (self._context,)

    def read_json(self, address: str, path: str, query: Query, silence_seconds: float, body: object = None) -> Any:
        with self.request(address, path, query, silence_seconds, body) as response:
            return json.load(response)

    @contextmanager
    def request(
        self, address: str, path: str, query: Query, silence_seconds: float, body: object = None
    ) -> Iterator[Response]:
        """Yields a successful response, and raises `Refused` for any other.

        A `body` is posted as JSON. The request may be sent twice, so it must be idempotent.
        """
        target = f"{path}?{urlencode({key: value for key, value in query.items() if value is not None})}"
        connection, response = self._send(address, target, silence_seconds, body)
        try:
            if response.status != 200:
                raise refusal(response)
            yield response
        except BaseException:
            connection.close()
            raise
        if not response.isclosed():
            connection.close()
        elif connection.sock:
            with self._lock:
                self._idle.setdefault((os.getpid(), address), []).append(connection)

    def close(self) -> None:
        with self._lock:
            idle, self._idle = self._idle, {}
        for connections in idle.values():
            for connection in connections:
                connection.close()

    def _send(
        self, address: str, target: str, silence_seconds: float, body: object
    ) -> tuple[http.client.HTTPSConnection, Response]:
        while True:
            with self._lock:
                idle = self._idle.get((os.getpid(), address))
                reused = idle.pop() if idle else None
            connection = reused or self._connect(address)
            try:
                connection.sock.settimeout(silence_seconds)
                if body is None:
                    connection.request("GET", target)
                else:
                    connection.request("POST", target, json.dumps(body), {"Content-Type": "application/json"})
                return connection, cast(Response, connection.getresponse())
            except BaseException as error:
                connection.close()
                # The server may have closed an idle connection, which says nothing about a new one.
                if not reused or not isinstance(error, NETWORK_ERRORS) or isinstance(error, TimeoutError):
                    raise

    def _connect(self, address: str) -> http.client.HTTPSConnection:
        if (modified := self._context.modified()) != self._modified:
            self._modified, (self._tls, self._revoked) = modified, self._context.load_tls()
        host = address.removeprefix("https://").rstrip("/")
        connection = http.client.HTTPSConnection(host, context=self._tls, timeout=CONNECT_SECONDS)
        connection.response_class = Response
        connection.connect()
        try:
            check_chain(connection.sock, self._revoked)
        except OSError:
            connection.close()
            raise
        return connection


def refusal(response: http.client.HTTPResponse) -> Refused:
    body = response.read(PROBLEM_BYTES_MAX).decode(errors="replace")
    try:
        problem = json.loads(body)
        detail = "; ".join(filter(None, [problem["detail"], problem.get("hint")]))
        wait = float(response.getheader("Retry-After", "0"))
        return Refused(response.status, problem["type"].rpartition("/")[2], detail, wait)
    except (ValueError, KeyError, TypeError):
        return Refused(response.status, "http", f"status {response.status}: {body.strip() or response.reason}")
