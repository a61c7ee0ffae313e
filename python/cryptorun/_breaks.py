"""Reads the list of price breaks."""

import pyarrow

from ._https import Query
from ._regions import Attempt, Regions
from ._result import JSON_TIME, Result, result_of_json

COLUMNS = {
    "venue": pyarrow.string(),
    "symbol": pyarrow.string(),
    "time": JSON_TIME,
    "cause": pyarrow.string(),
    "price_before": pyarrow.float64(),
    "price_after": pyarrow.float64(),
    "verdict": pyarrow.string(),
    "decided_by": pyarrow.string(),
}


def read_breaks(regions: Regions, query: Query) -> Result:
    def read(attempt: Attempt) -> Result:
        rows = regions.https.read_json(attempt.worker.address, "/v1/data/breaks", query, attempt.silence_seconds)
        return result_of_json(rows, COLUMNS, region=attempt.worker.region)

    return regions.call(read)
