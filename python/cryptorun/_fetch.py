"""Asks the holder of a cold scope to fetch history from the venues, and waits for the result."""

import secrets
import time
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Literal

from ._errors import FetchFailed, warn
from ._regions import Regions, log

ROUTE = "/v1/cold/fetches"
POLL_SECONDS = 1.0


@dataclass(frozen=True)
class Fetch:
    id: str
    """The import id, for `cold fetch --wait` and `cold revert`. Empty in a dry run."""
    state: Literal["planned", "running", "done"]
    sources: int
    rows: int
    """The number of candles or trades that were stored."""
    steps_left: int
    """For candles, the number of requests that remain."""
    not_offered: list[str]
    """The history that the venues do not have."""


def run_fetch(regions: Regions, scope: str, request: Mapping[str, object], waits: bool) -> Fetch:
    # A request that is repeated with the same id starts no second fetch.
    own_id = f"I-{secrets.token_hex(5)}"
    status = regions.ask_worker(ROUTE, {"scope": scope}, {**request, "id": own_id})
    while waits and status["state"] == "running":
        log.info("fetch %s has %s steps left; delay: %s", own_id, status["steps_left"], status.get("problem"))
        time.sleep(POLL_SECONDS)
        status = next((it for it in regions.ask_worker(ROUTE, {"scope": scope}) if it["id"] == own_id), None)
        if status is None:
            raise FetchFailed(f"{scope} no longer lists the fetch {own_id}; request it again")
    if status["state"] in ("cancelled", "reverted"):
        raise FetchFailed(f"the fetch {own_id} was {status.get('problem') or status['state']}")
    if failures := [describe(it) for it in status["omissions"] if it["is_failure"]]:
        raise FetchFailed(f"the fetch {own_id} stored {status['rows']} rows, and failed for {'; '.join(failures)}")
    not_offered = [describe(it) for it in status["omissions"]]
    warn(not_offered)
    return Fetch(status["id"], status["state"], status["sources"], status["rows"], status["steps_left"], not_offered)


def describe(omission: Mapping[str, Any]) -> str:
    more = omission["count"] - len(omission["sources"])
    return f"{', '.join(omission['sources'])}{f' and {more} more' if more > 0 else ''}: {omission['reason']}"
