"""The faults of REST responses, which every drawn schedule has besides its others."""

import time
from collections.abc import Callable
from dataclasses import replace
from functools import partial

from .faults import WITH_GAP, WITH_HISTORY, Draw, Fault, insist, lasting, of_venue
from .reader import rfc3339
from .stage import Stage
from .truth import HOUR, Source, floor

# Workers read tickers only if they follow 40 pairs, and each venue lacks some of the market's.
PAIRS = 48
KINDS = ["late", "cached", "empty", "odd"]
# These trade rarely, and no other fault imports their history.
FETCHED = [f"C{it:03}/USD" for it in (10, 11, 12)]
# These are quiet enough to depend on tickers, and trade during most faults.
PROVEN_BY_TICKERS = [WITH_GAP, WITH_HISTORY[0]]


def wrong_rest(draw: Draw, kind: str) -> Fault:
    """Changes all responses of a venue, while its candles are being fetched."""
    venue, lag, (start, lasts) = draw.source().venue, draw.choice([4, 12, 30]), draw.span(50, 120)

    def act(stage: Stage) -> None:
        stage.venue("rest", venue=venue, kind=kind, route=None, ms=lasts * 1000, lag_ms=lag * 1000)
        ends, until = time.time() + lasts, floor(time.time())
        stage.truth.fetched |= {Source(venue, it): (until - 3 * HOUR, until) for it in FETCHED}
        command = ["cold", "fetch", "--venue", venue, "--symbol", ",".join(FETCHED), "--interval", "1m"]
        command += ["--since", rfc3339(until - 3 * HOUR), "--until", rfc3339(until), "--no-wait"]
        insist(stage, command)
        stage.sleep(ends - time.time())
        # The first fetch has failed if the venue gave it three wrong responses.
        insist(stage, command)

    text = f"{venue}, by {lag} s" if kind in KINDS[:2] else venue
    return Fault(text, start, lasts, act, sources=of_venue(venue), blocks_rest=True, holds=f"REST of {venue}")


def wrong_tickers(draw: Draw, kind: str) -> Fault:
    """Changes the tickers of a venue, while the stream hides the trades of a quiet pair."""
    source, lag, span = draw.choice(PROVEN_BY_TICKERS), draw.choice([4, 12, 30]), draw.span(60, 120)
    silence = lasting(
        f"{source.venue}, while {source} is silent", span, "pair", kind="silent_trades", **source._asdict()
    )

    def act(stage: Stage) -> None:
        stage.venue("rest", venue=source.venue, kind=kind, route="tickers", ms=span[1] * 1000, lag_ms=lag * 1000)
        silence.act(stage)

    return replace(silence, act=act, sources=[source], drops=True, holds=f"REST of {source.venue}")


OF_ALL_ROUTES = {f"{it}-rest": partial(wrong_rest, kind=it) for it in KINDS}
OF_TICKERS = {f"{it}-tickers": partial(wrong_tickers, kind=it) for it in [*KINDS, "frozen"]}
REST_FAULTS: dict[str, Callable[[Draw], Fault]] = {**OF_ALL_ROUTES, **OF_TICKERS}


def of_seed(seed: int) -> list[str]:
    """Returns the names of a seed's two faults. Twenty seeds in a row have all combinations."""
    return [list(it)[seed % len(it)] for it in (OF_ALL_ROUTES, OF_TICKERS)]
