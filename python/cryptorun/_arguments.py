"""Converts Python values to the query parameters of the read API."""

import numbers
import re
from collections.abc import Iterable
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal

Names = str | Iterable[str] | None
"""One name, several names, or `None` for all."""
Time = datetime | date | timedelta | int | float | str
"""A time with a zone, a day in UTC, milliseconds since 1970, or a span before now such as `"30d"`."""
Span = timedelta | str
"""A length of time, such as `"90s"` or `"1h30m"`."""

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
# From 2001 to 2286. Other numbers are most likely in another unit.
PLAUSIBLE_MILLISECONDS = range(10**12, 10**13)
UNIT_SECONDS = {"ms": 0.001, "s": 1, "m": 60, "h": 3_600, "d": 86_400, "w": 604_800, "y": 31_536_000}
SPAN_PART = r"\s*(\d+(?:\.\d+)?)\s*(ms|[smhdwy])"


def format_names(parameter: str, names: Names) -> str | None:
    if names is None:
        return None
    text = names if isinstance(names, str) else ",".join(names)
    if not text.strip(", "):
        raise ValueError(f"{parameter} is empty; pass None to select all")
    return text


def list_names(parameter: str, names: Names) -> list[str]:
    """Returns an empty list for all names."""
    return [it.strip() for it in (format_names(parameter, names) or "").split(",") if it.strip()]


def format_time(parameter: str, time: Time | None) -> str | None:
    if time is None or isinstance(time, str):
        return time
    if isinstance(time, datetime):
        if time.utcoffset() is None:
            raise ValueError(f"{parameter} has no time zone; give it one, as in datetime(2026, 1, 1, tzinfo=UTC)")
        return time.astimezone(UTC).isoformat(timespec="milliseconds")
    if isinstance(time, date):
        return time.isoformat()
    if isinstance(time, timedelta):
        return format_span(parameter, time)
    if isinstance(time, bool) or not isinstance(time, numbers.Real):
        raise TypeError(f"{parameter} must be a datetime, a date, milliseconds since 1970 or a text, not {time!r}")
    milliseconds = int(float(time))
    if milliseconds != 0 and milliseconds not in PLAUSIBLE_MILLISECONDS:
        raise ValueError(f"{parameter}={time} is not in milliseconds since 1970, which have 13 digits")
    return format_time(parameter, EPOCH + timedelta(milliseconds=milliseconds))


def to_milliseconds(parameter: str, time: Time) -> int:
    """Returns the milliseconds since 1970. A span counts back from this host's clock."""
    text = (format_time(parameter, time) or "").strip()
    if re.fullmatch(r"\d{13}", text):
        return int(text)
    if re.fullmatch(r"\d{4}-\d\d-\d\d", text):
        text += "T00:00Z"
    if re.match(r"\d{4}-", text):
        instant = datetime.fromisoformat(text)
        if instant.tzinfo is None:
            raise ValueError(f"{parameter} has no time zone; give it one, as in '2026-01-01T00:00:00Z'")
    else:
        instant = datetime.now(UTC) - parse_span(parameter, "0s" if text == "now" else text.removesuffix(" ago"))
    return max(0, (instant - EPOCH) // timedelta(milliseconds=1))


def format_amount(amount: float | str | None) -> str | None:
    return amount if amount is None or isinstance(amount, str) else f"{Decimal(str(amount)).normalize():f}"


def format_span(parameter: str, span: Span | None) -> str | None:
    return None if span is None else f"{parse_span(parameter, span) // timedelta(milliseconds=1)}ms"


def parse_span(parameter: str, span: Span) -> timedelta:
    if isinstance(span, timedelta) and span >= timedelta(0):
        return span
    if not isinstance(span, str) or not re.fullmatch(rf"(?:{SPAN_PART})+\s*", span):
        raise ValueError(f"{parameter} must be a span such as '90s', or a timedelta that is not negative: {span!r}")
    return timedelta(seconds=sum(float(count) * UNIT_SECONDS[unit] for count, unit in re.findall(SPAN_PART, span)))
