"""The factors of all current pairs, once for each finished minute."""

import base64
import importlib
import time
from collections.abc import Iterator
from typing import TYPE_CHECKING

import pyarrow.ipc

from ._arguments import Span
from ._errors import warn
from ._follower import PATIENCE_SECONDS, Follower, Message
from ._https import Query
from ._regions import Regions
from ._result import Result, header_of

if TYPE_CHECKING:
    import pandas

# A region that is cut off from the writer finishes no minute, so another one is tried after this long.
OVERDUE_SECONDS = 60 + PATIENCE_SECONDS


class Scans(Follower["pandas.DataFrame"]):
    """Yields one data frame for each minute, in order. `attrs["time"]` is the end of that minute."""

    def __init__(self, regions: Regions, query: Query, timeout: Span | None) -> None:
        # The import takes a second, which would delay the first scan.
        importlib.import_module("pandas")
        super().__init__(regions, {**query, "events": "scans", "format": "arrow"}, timeout)
        self._overdue_at = time.monotonic() + OVERDUE_SECONDS

    def _receive(self, messages: Iterator[Message]) -> Iterator["pandas.DataFrame"]:
        for message in messages:
            frame = self._frame(message["data"]) if message.get("event") == "scan" else None
            self._cursor = message.get("id", self._cursor)
            if frame is not None:
                self._overdue_at = time.monotonic() + OVERDUE_SECONDS
                yield frame
            elif message.get("event") == "reset":
                warn(["scans of more than 24 hours were missed; read them with factors(since=...)"])

    def _frame(self, text: str) -> "pandas.DataFrame":
        import pandas

        table = pyarrow.ipc.open_stream(base64.b64decode(text)).read_all()
        end = header_of(table.schema)["finished_to"]
        self._regions.finished_to = max(self._regions.finished_to, end)
        frame = Result(table).to_pandas()
        frame.attrs["time"] = pandas.Timestamp(end, unit="ms", tz="UTC")
        return frame
