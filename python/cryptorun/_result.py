"""The rows of a response, with what the cluster knows about their quality."""

import http.client
import json
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any, cast

import pyarrow

from ._arguments import EPOCH

if TYPE_CHECKING:
    import pandas
    import polars


class Result:
    """Rows as an Arrow table. Candles, factors and coverage also have a column `quality` for each row."""

    def __init__(self, table: pyarrow.Table) -> None:
        header = header_of(table.schema)
        self._table = table
        self.region: str = header["region"]
        """The region that served the rows."""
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

    def to_pandas(self) -> "pandas.DataFrame":
        """Returns a data frame whose `attrs` have the region, the quality and its reason."""
        import pandas

        # As categories, symbols would sort in the order of their arrival.
        fields = [it.with_type(pyarrow.string()) if is_text(it) else it for it in self._table.schema]
        table = self._table.cast(pyarrow.schema(fields))
        frame = table.to_pandas()
        if "id" in table.column_names and table["id"].null_count:
            # Floating point, which pandas uses for integers with nulls, would round large ids.
            frame["id"] = table["id"].to_pandas(types_mapper=lambda _: pandas.Int64Dtype())
        frame.attrs.update(region=self.region, quality=self.quality, reason=self.reason)
        return frame

    def to_polars(self) -> "polars.DataFrame":
        """Returns a data frame whose text columns are categorical. It needs the package `polars`."""
        import polars

        return cast(polars.DataFrame, polars.from_arrow(self._table, rechunk=False))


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


def header_of(schema: pyarrow.Schema) -> dict[str, Any]:
    return dict(json.loads(schema.metadata[b"cryptorun"]))


def milliseconds(count: int | None) -> timedelta | None:
    return None if count is None else timedelta(milliseconds=count)


def is_text(field: pyarrow.Field) -> bool:
    return bool(pyarrow.types.is_dictionary(field.type))
