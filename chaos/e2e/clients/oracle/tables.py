"""Reads one region's Delta tables with deltalake and pyarrow, as an analyst would."""

import time
from collections import defaultdict
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path

import deltalake
import pyarrow.parquet

from world import Demo

from .reader import Unavailable
from .rules import INTERVALS, Read, Row, Rules, seconds, source_of, start_of
from .truth import SOURCES, Source, floor

TABLES = ["trades", "candles", "candles_by_interval"]


def files_of(folder: Path, version: int | None = None) -> list[Path]:
    try:
        return [Path(it) for it in deltalake.DeltaTable(folder, version=version).file_uris()]
    except Exception as error:  # deltalake has no common base for its errors.
        raise Unavailable(f"{folder.name} cannot be opened: {error}") from error


def rows_of(file: Path) -> list[Row]:
    """Returns times as milliseconds, which is many times faster than as timestamps."""
    table = pyarrow.parquet.ParquetFile(file).read(use_threads=False)
    times = table["time"].combine_chunks().view(pyarrow.int64()).to_pylist()
    return [{**row, "time": us / 1e3} for row, us in zip(table.drop_columns("time").to_pylist(), times, strict=True)]


class Tables:
    def __init__(self, world: Demo, region: str, rules: Rules) -> None:
        self.folder = world.data / f"worker-{region}" / "cold-global"
        self.region, self.rules, self.truth = region, rules, rules.truth

    def rows(self, table: str, since: float) -> list[Row]:
        day, rows = f"date={datetime.fromtimestamp(since, UTC):%Y-%m-%d}", []
        for file in files_of(self.folder / table):
            try:
                if file.parent.name >= day:
                    rows += rows_of(file)
            except (OSError, ValueError, OverflowError, pyarrow.ArrowException) as error:
                raise Unavailable(f"{file} cannot be read: {error}") from error
        return [it for it in rows if seconds(it["time"]) >= since]

    def trades(self, since: float) -> dict[Source, set[int]]:
        read, by_source = Read(self.region, "table trades", time.time()), defaultdict(list)
        for row in self.rows("trades", since):
            by_source[source_of(row)].append(row)
        return {it: self.rules.trades(read, it, by_source[it]) for it in SOURCES}

    def candles(self, table: str, since: float) -> list[Row]:
        """Returns the highest revision of each candle. Every revision that claims to be complete is judged."""
        read, rows = Read(self.region, f"table {table}", time.time()), self.rows(table, since)
        for row in rows:
            self.rules.candle(read, row)
        by_revision = sorted(rows, key=lambda it: it["revision"])
        return list({(source_of(it), it.get("interval"), start_of(it)): it for it in by_revision}.values())

    def sample(self) -> None:
        self.trades(time.time() - 45)
        for table in TABLES[1:]:
            self.candles(table, floor(self.truth.began))

    def unhealed(
        self, until: float, versions: list[tuple[str, int]], contents: dict[str, set[object]]
    ) -> Iterator[str]:
        """Yields everything before `until` that the tables lack, and puts their rows into `contents`."""
        truth, minute = self.truth, floor(until)
        # A later checkpoint hides a damaged entry from readers of the newest version.
        for table, number in versions:
            files = files_of(self.folder / table, number)
            contents[f"{table}, version {number},"] = {str(it.relative_to(self.folder)) for it in files}
        ids = self.trades(0)
        for source in truth.followed():
            missing = self.rules.missing_trades(source, ids[source], 0, until)
            yield from (f"trades lacks {it}" for it in missing)
            if (
                source in truth.imported
                and {it.id for it in truth[source].between(truth.imported[source], until)} - ids[source]
            ):
                yield f"trades lacks imported trades of {source}"
        known = [(source, truth[source].by_id.get(it)) for source in truth.followed() for it in ids[source]]
        contents["trades"] = {(str(source), it.id) for source, it in known if it and it.time < until}
        for table, intervals in (("candles", ["1m"]), ("candles_by_interval", ["5m", "15m", "1h"])):
            rows, contents[table] = self.candles(table, 0), set()
            for interval in intervals:
                of_interval = [it for it in rows if it.get("interval", "1m") == interval]
                missing = self.rules.missing_candles(of_interval, truth.followed(), interval, minute)
                yield from (f"{table} lacks the complete {it}" for it in missing)
                ended = floor(minute, INTERVALS[interval])
                contents[table] |= {tuple(map(str, it.values())) for it in of_interval if start_of(it) < ended}
