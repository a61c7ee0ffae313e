"""The rows of a response, with what the cluster knows about their quality."""

import http.client
import json
from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any, cast

import pyarrow

from ._arguments import EPOCH, parse_span
from ._frames import KEY_COLUMNS, index_by_time, widen

if TYPE_CHECKING:
    import pandas
    import polars

JSON_TIME = pyarrow.timestamp("ms", "UTC")


class Result:
    """Rows as an Arrow table. Candles, factors and coverage also have a column `quality` for each row.

    DuckDB can query a result by the name of its variable.
    """

    def __init__(self, table: pyarrow.Table, every: str | None = None) -> None:
        header = header_of(table.schema)
        self._table, self._every = table, every
        self.region: str = header["region"]
        """The region that served the rows. Empty for the universe, which belongs to the whole cluster."""
        self.quality: str | None = header.get("quality")
        """The worst quality in the selection: `proven`, `provisional`, `unknown` or `lost`. `None` for coverage."""
        self.reason: str = header.get("reason", "")
        """Why the quality is not `proven`."""
        self.staleness: timedelta | None = milliseconds(header.get("staleness"))
        """The time between `proven_to` and the response."""
        proven_to = milliseconds(header.get("proven_to"))
        self.proven_to: datetime | None = None if proven_to is None else EPOCH + proven_to
        """No trade of the selected sources before this time is still missing."""
        self.authority: str | None = header.get("authority")
        """`primary`, `replica`, or `degraded` if no region that responded is in contact with the writer."""
        self.withheld: list[dict[str, str]] = header.get("withheld", [])
        """The venue, symbol and time of each minute whose candle is left out."""
        self.tables: dict[str, int] = header.get("tables", {})
        """The version of each history table that was read."""
        self.warnings: list[str] = header.get("warnings", [])
        """The sentences that were also issued as `DataWarning`."""

    def __len__(self) -> int:
        return int(self._table.num_rows)

    def __repr__(self) -> str:
        quality = f"{self.quality} ({self.reason})" if self.reason else self.quality
        return f"<cryptorun.Result: {len(self)} rows from {self.region}, quality {quality}>"

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        return self._table.__arrow_c_stream__(requested_schema)

    def to_arrow(self) -> pyarrow.Table:
        """Returns the table, whose text columns are dictionaries."""
        return self._table

    def to_pandas(self, *, time_index: bool = False) -> "pandas.DataFrame":
        """Returns a data frame whose `attrs` have the region, the quality and its reason.

        With `time_index`, the column `time` becomes a sorted index. It has a frequency if each interval has one row.
        """
        import pandas

        # As categories, symbols would sort in the order of their arrival.
        fields = [it.with_type(pyarrow.string()) if is_text(it) else it for it in self._table.schema]
        table = self._table.cast(pyarrow.schema(fields))
        frame = table.to_pandas()
        if "id" in table.column_names and table["id"].null_count:
            # Floating point, which pandas uses for integers with nulls, would round large ids.
            frame["id"] = table["id"].to_pandas(types_mapper=lambda _: pandas.Int64Dtype())
        frame.attrs.update(self._attrs())
        return index_by_time(frame, self._step()) if time_index else frame

    def wide(self, columns: str | Sequence[str] = "close", *, by_venue: bool = False) -> "pandas.DataFrame":
        """Returns candles or factors with one row for each interval, and one column for each symbol.

        An interval without a row is NaN, and so is a candle that has a price break or the quality `unknown` or `lost`.
        A list of `columns` adds a level to the column labels. So does `by_venue`, which is required if a symbol has
        several venues.
        """
        names = [columns] if isinstance(columns, str) else list(columns)
        if missing := [it for it in ["time", "quality", *names] if it not in self._table.column_names]:
            known = ", ".join(self._table.column_names)
            raise ValueError(f"a wide frame needs the column '{missing[0]}', and this result has: {known}")
        frame = self._table.select([it for it in self._table.column_names if it in (*KEY_COLUMNS, *names)]).to_pandas()
        types = {it: "category" for it in ("venue", "symbol")} | {
            it: str for it in names if is_text(self._table.field(it))
        }
        wide = widen(frame.astype(types), columns if isinstance(columns, str) else names, by_venue, self._step())
        wide.attrs.update(self._attrs())
        return wide

    def to_polars(self) -> "polars.DataFrame":
        """Returns a data frame whose text columns are categorical. It needs the package `polars`."""
        import polars

        return cast(polars.DataFrame, polars.from_arrow(self._table, rechunk=False))

    def _attrs(self) -> dict[str, str | None]:
        return {"region": self.region, "quality": self.quality, "reason": self.reason}

    def _step(self) -> timedelta | None:
        has_interval = len(self) and "interval" in self._table.column_names
        text = self._table["interval"][0].as_py() if has_interval else self._every
        return parse_span("every", text.lower()) if text else None


class ResponseFile:
    """Presents a response to Arrow's reader, which then receives each batch directly into one buffer."""

    closed = False

    def __init__(self, response: http.client.HTTPResponse) -> None:
        self._response = response

    def read(self, size: int) -> bytes:
        return bytes(self.read_buffer(size))

    def read_buffer(self, size: int) -> pyarrow.Buffer:
        buffer = pyarrow.allocate_buffer(size)
        view, filled = memoryview(buffer).cast("B"), 0
        while filled < size:
            count = self._response.readinto(view[filled:])
            if not count:
                # A complete stream ends with a marker, after which the reader asks for nothing.
                raise ConnectionError("the response ended early")
            filled += count
        return buffer

    def close(self) -> None:
        """Leaves the response to its owner."""


def result_of_json(rows: list[dict[str, Any]], columns: Mapping[str, pyarrow.DataType], **header: object) -> Result:
    schema = pyarrow.schema(columns.items(), metadata={"cryptorun": json.dumps(header)})
    return Result(pyarrow.Table.from_pylist(rows, schema))


def header_of(schema: pyarrow.Schema) -> dict[str, Any]:
    return dict(json.loads(schema.metadata[b"cryptorun"]))


def milliseconds(count: int | None) -> timedelta | None:
    return None if count is None else timedelta(milliseconds=count)


def is_text(field: pyarrow.Field) -> bool:
    return bool(pyarrow.types.is_dictionary(field.type))
