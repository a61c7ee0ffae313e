"""Reshapes data frames for research. pandas is imported on first use, because that takes a second."""

from datetime import timedelta
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import pandas

# The columns that describe a row, as opposed to its values.
KEY_COLUMNS = (
    *("venue", "symbol", "time", "interval", "quality", "reason", "origin"),
    *("closed", "complete", "filled", "price_break"),
)


def index_by_time(frame: "pandas.DataFrame", step: timedelta | None) -> "pandas.DataFrame":
    if "time" not in frame:
        raise ValueError("this result has no column 'time' to use as its index")
    frame = frame.set_index("time").sort_index(kind="stable")
    is_regular = step and (frame.index[1:] - frame.index[:-1] == step).all()
    return with_frequency(frame, step) if is_regular else frame


def widen(
    frame: "pandas.DataFrame", columns: str | list[str], by_venue: bool, step: timedelta | None
) -> "pandas.DataFrame":
    """Takes a frame whose texts are categories, which saves hashing them."""
    if not by_venue:
        require_one_venue(frame)
    if "interval" in frame:
        is_void = frame.quality.isin(["unknown", "lost"]) | frame.get("price_break", False)
        if is_void.any():
            frame = frame.assign(**{it: frame[it].mask(is_void) for it in frame if it not in KEY_COLUMNS})
    labels = ["venue", "symbol"] if by_venue else ["symbol"]
    index = frame.set_index(["time", *labels]).index
    index = index.set_levels([index.levels[1 + it].astype(str) for it in range(len(labels))], level=labels)
    # Unlike `pivot`, this keeps the type of each column.
    return with_frequency(frame[columns].set_axis(index).unstack(labels).sort_index(axis="columns"), step)


def require_one_venue(frame: "pandas.DataFrame") -> None:
    if len(frame.venue.cat.categories) < 2:
        return
    for symbol, venues in frame[["symbol", "venue"]].drop_duplicates().astype(str).groupby("symbol").venue:
        if len(venues) > 1:
            raise ValueError(
                f"{symbol} has rows of {', '.join(sorted(venues))}; read one venue with venues='{min(venues)}', "
                "or pass by_venue=True for a column per venue and symbol"
            )


def with_frequency(frame: "pandas.DataFrame", step: timedelta | None) -> "pandas.DataFrame":
    import pandas

    if not step or frame.empty:
        return frame
    times = pandas.date_range(frame.index.min(), frame.index.max(), freq=step, name="time", unit=frame.index.unit)
    return frame.reindex(times).set_axis(times)
