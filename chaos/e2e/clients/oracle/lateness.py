"""The faults of a venue whose frames come late, which every drawn schedule has besides its others."""

from collections.abc import Callable
from dataclasses import replace

from .faults import Draw, Fault, lasting, of_venue
from .truth import MINUTE


def delayed(draw: Draw, min_ms: int, max_ms: int, channel: str | None) -> Fault:
    """Begins shortly before a minute ends, so that the workers have not measured the delay when they close it."""
    venue, start = draw.source().venue, draw.randrange(MINUTE, draw.window - 10, MINUTE) - draw.choice([1, 3, 20])
    span, text = (start, draw.randint(25, min(100, draw.window - start))), f"{venue}, by {min_ms} to {max_ms} ms"
    fault = lasting(text, span, "delay", venue=venue, min_ms=min_ms, max_ms=max_ms, channel=channel)
    return replace(fault, sources=of_venue(venue))


def late_trades(draw: Draw) -> Fault:
    """The order books stay on time, so the feed looks current."""
    return delayed(draw, 0, draw.choice([1_500, 4_000, 9_000]), "trade")


def slow_venue(draw: Draw) -> Fault:
    least = draw.choice([300, 1_000, 6_000])
    return delayed(draw, least, least + draw.choice([200, 2_000]), None)


LATENESS_FAULTS: dict[str, Callable[[Draw], Fault]] = {"late-trades": late_trades, "slow-venue": slow_venue}
