"""Reads through the Python client and the command line, and passes their rows to the rules."""

import csv
import math
import os
import threading
import time
import warnings
from contextlib import suppress
from datetime import datetime, timedelta
from itertools import cycle
from subprocess import TimeoutExpired
from typing import Any
from unittest.mock import patch

import cryptorun

from world import REGIONS, Demo

from .reader import STREAMED, rfc3339
from .rules import BREAK_STEP, Read, Rules
from .truth import MINUTE, Source, floor

ANY_REGION, ROUND_SECONDS = "any region", 9
PROGRAMS = ["Python candles", "Python trades", "Python factors", "cold export"]


class Programs:
    def __init__(self, world: Demo, rules: Rules) -> None:
        with patch.dict(os.environ, world.identity("ana")):
            self.markets = {it: cryptorun.connect(region=it, timeout="15s") for it in REGIONS}
        warnings.simplefilter("ignore", cryptorun.DataWarning)
        self.world, self.rules, self.since = world, rules, floor(rules.truth.began)

    def run(self, focus: list[Source], stop: threading.Event) -> None:
        # A further source keeps the two cycles from pairing each source with one region.
        sources = [*focus, *STREAMED[: 1 + ((len(focus) + 1) % len(REGIONS) == 0)]]
        for source, (region, market) in zip(cycle(sources), cycle(self.markets.items())):
            with suppress(cryptorun.Unavailable, cryptorun.Refused):
                self.python(market, source)
            with suppress(TimeoutExpired):
                self.export(region, source)
            if stop.wait(ROUND_SECONDS):
                return

    def python(self, market: cryptorun.Market, source: Source) -> None:
        read = Read(ANY_REGION, "Python candles", time.time(), f" of {source}")
        candles = market.candles(source.symbol, venues=source.venue, since=rfc3339(self.since), exact=True)
        self.rules.candles(read, as_response(candles), [source], "1m", (self.since, math.inf))
        if len(candles) and (candles.wide().astype(float).pct_change(fill_method=None) > BREAK_STEP).any(axis=None):
            self.rules.verdicts.fail("e", read, "wide frame books a break", str(source))

        read, since = read._replace(route="Python trades", at=time.time()), floor(time.time() - MINUTE, 1)
        trades = market.trades(source.symbol, venues=source.venue, since=rfc3339(since), exact=True)
        self.rules.trade_list(read, as_response(trades), source, since)

        read = read._replace(route="Python factors", at=time.time())
        factors = as_response(market.factors(source.symbol, venues=source.venue))
        for row in factors["rows"]:
            self.rules.factors(read, factors, row)

    def export(self, region: str, source: Source) -> None:
        read, since = Read(ANY_REGION, "cold export", time.time(), f" of {source} in {region}"), rfc3339(self.since)
        options = ["--venue", source.venue, "--symbol", source.symbol, "--since", since, "--region", region]
        done = self.world.attempt("cold", "export", "--interval", "1m", *options)
        rows = [
            {name: {"true": True, "false": False, "": None}.get(text, text) for name, text in row.items()}
            for row in csv.DictReader(done.stdout.splitlines() if done.returncode == 0 else [])
        ]
        self.rules.breaks(read, {"rows": rows, "warnings": done.stderr})
        for row in rows:
            self.rules.candle(read, row)


def as_response(result: cryptorun.Result) -> dict[str, Any]:
    """Gives a result the form of the routes' JSON."""
    rows = result.to_arrow().to_pylist()
    return {
        "rows": [
            {name: it.isoformat() if isinstance(it, datetime) else it for name, it in row.items()} for row in rows
        ],
        "staleness": (result.staleness or timedelta()) / timedelta(milliseconds=1),
        "proven_to": result.proven_to and result.proven_to.isoformat(),
        **{name: getattr(result, name) for name in ("quality", "withheld", "warnings")},
    }
