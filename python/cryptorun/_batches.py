"""Reads a response in batches, so that its size is not limited by memory."""

from collections.abc import Generator, Iterator
from contextlib import ExitStack

import pyarrow
import pyarrow.ipc

from ._arguments import Span
from ._errors import Unavailable, warn
from ._https import NETWORK_ERRORS, Query
from ._reads import Reads, every_of
from ._regions import Regions
from ._result import Result, header_of

Results = Generator[Result, None, None]


class Batches(Reads[Results]):
    """Yields the rows of one response in order. Each batch has the quality of the whole response.

    Regions order their rows differently, so a response that breaks off raises `Unavailable` instead of resuming.
    """

    def __init__(self, regions: Regions, group: str, rows: int) -> None:
        if rows < 1:
            raise ValueError(f"rows must be at least 1, not {rows}")
        super().__init__(regions, group)
        self._rows = int(rows)

    def _read(self, route: str, query: Query, max_staleness: Span | None) -> Results:
        delivered = 0
        try:
            with ExitStack() as stack:
                reader = self._regions.call(lambda it: stack.enter_context(self._open(it, route, query, max_staleness)))
                warn(header_of(reader.schema).get("warnings", []))
                for table in regroup(reader, self._rows):
                    yield Result(table, every_of(query))
                    delivered += len(table)
        except NETWORK_ERRORS as error:
            raise Unavailable(f"the {route} broke off after {delivered} rows: {error}; read them again") from error

    def _read_filled(self, query: Query, max_staleness: Span | None) -> Results:
        raise ValueError("fill needs the whole result; read fewer symbols at a time instead of batches")


def regroup(reader: pyarrow.ipc.RecordBatchStreamReader, rows: int) -> Iterator[pyarrow.Table]:
    pending = reader.schema.empty_table()
    for batch in reader:
        pending = pyarrow.Table.from_batches([*pending.to_batches(), batch], reader.schema)
        while len(pending) >= rows:
            yield pending.slice(0, rows)
            pending = pending.slice(rows)
    if len(pending):
        yield pending
