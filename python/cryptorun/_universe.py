"""Reads which pairs a scope's rule has selected."""

from datetime import timedelta

import pyarrow

from ._arguments import EPOCH, Time, format_time, to_milliseconds
from ._errors import warn
from ._regions import Regions
from ._result import JSON_TIME, Result, result_of_json

TEXT = pyarrow.string()
COLUMNS = {"venue": TEXT, "symbol": TEXT, "since": JSON_TIME, "until": JSON_TIME, "ended_by": TEXT}


def read_universe(regions: Regions, scope: str, at: Time | None, history: bool) -> Result:
    if history and at is not None:
        raise ValueError("pass either at or history")
    query = {"scope": scope, "at": format_time("at", at), "history": "true" if history else None}
    status = regions.ask_node("/v1/universe", query)
    warnings = [] if status["rules"] else [f"{scope} has no rule, so it has no spans; coverage() lists its named pairs"]
    for rule in status["rules"]:
        if at is not None and to_milliseconds("at", at) < rule["recorded_since"]:
            since = EPOCH + timedelta(milliseconds=rule["recorded_since"])
            warnings.append(f"the membership at {rule['venue']} is recorded only since {since:%Y-%m-%d %H:%M:%S} UTC")
        if rule.get("problem"):
            warnings.append(f"the rule cannot be evaluated at {rule['venue']}: {rule['problem']}")
    warn(warnings)
    return result_of_json(status["rows"], COLUMNS, region="", warnings=warnings)
