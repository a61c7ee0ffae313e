"""Reads the present spread and depth of order books."""

from itertools import product

import pyarrow

from ._regions import Attempt, Regions
from ._result import JSON_TIME, Result, result_of_json

BANDS = list(product(["0_5", "1", "2"], ["bid", "ask"]))
COLUMNS = {
    "venue": pyarrow.string(),
    "symbol": pyarrow.string(),
    "time": JSON_TIME,
    "spread_bps": pyarrow.float64(),
    "spread_mean_bps": pyarrow.float64(),
    **{f"{side}_depth_{band}": pyarrow.float64() for band, side in BANDS},
    **{f"{side}_complete_{band}": pyarrow.bool_() for band, side in BANDS},
    "why": pyarrow.string(),
}


def read_liquidity(regions: Regions, symbols: list[str], venues: list[str]) -> Result:
    def read(attempt: Attempt) -> Result:
        rows, worker = [], attempt.worker
        # The route takes one name of each kind. Filtering here instead would hide a misspelled name.
        for symbol, venue in product(symbols or [""], venues or [""]):
            query = {"symbol": symbol or None, "venue": venue or None}
            rows += regions.https.read_json(worker.address, "/v1/hot/liquidity", query, attempt.silence_seconds)
        region = rows[0]["region"] if rows else worker.region
        return result_of_json([{**it, "time": it.get("at")} for it in rows], COLUMNS, region=region)

    return regions.call(read)
