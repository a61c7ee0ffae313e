"""Reads which pairs exist, and which of them a scope's rule has selected."""

from datetime import timedelta

import pyarrow

from ._arguments import EPOCH, Time, format_time, to_milliseconds
from ._errors import warn
from ._regions import Regions
from ._result import JSON_TIME, Result, result_of_json

TEXT, FLAG = pyarrow.string(), pyarrow.bool_()
SOURCE_COLUMNS = {"venue": TEXT, "symbol": TEXT}
SPAN_COLUMNS = {**SOURCE_COLUMNS, "since": JSON_TIME, "until": JSON_TIME, "ended_by": TEXT, "reconstructed": FLAG}
PAIR_COLUMNS = {
    **SOURCE_COLUMNS,
    "trading": FLAG,
    "followed": FLAG,
    "turnover_24h": pyarrow.float64(),
    "first_candle": JSON_TIME,
}


def read_universe(regions: Regions, group: str, at: Time | None, history: bool, reconstructed: bool) -> Result:
    if history and at is not None:
        raise ValueError("pass either at or history")
    scope, at_ms = f"warm/{group}", None if at is None else to_milliseconds("at", at)
    query = {"scope": scope, "at": format_time("at", at), "history": "true" if history else None}
    status = regions.ask_node("/v1/universe", query)
    rows = [{**it, "reconstructed": False} for it in status["rows"]]
    warnings = [] if status["rules"] else [f"{scope} has no rule, so it has no spans; coverage() lists its named pairs"]
    unrecorded = [it for it in status["rules"] if at_ms is not None and at_ms < it["recorded_since"]]
    if unrecorded or (history and reconstructed):
        replay = regions.ask_worker("/v1/data/universe", {"group": group})
        spans = [it for it in replay["spans"] if at_ms is None or it["since"] <= at_ms < it["until"]]
        rows = [{**it, "reconstructed": True} for it in spans] + rows
        warnings += replay["warnings"] if spans else []
    for rule in status["rules"]:
        if rule in unrecorded and not any(it["venue"] == rule["venue"] for it in rows):
            since = EPOCH + timedelta(milliseconds=rule["recorded_since"])
            warnings.append(f"the membership at {rule['venue']} is recorded only since {since:%Y-%m-%d %H:%M:%S} UTC")
        if rule.get("problem"):
            warnings.append(f"the rule cannot be evaluated at {rule['venue']}: {rule['problem']}")
    warn(warnings)
    return result_of_json(rows, SPAN_COLUMNS, region="", warnings=warnings)


def read_pairs(regions: Regions, venues: list[str], first_candles: Result) -> Result:
    """Joins the venues' lists to the first daily candle of each stored pair."""
    candles = first_candles.to_arrow().select(["venue", "symbol", "time"]).to_pylist()
    first = {(it["venue"], it["symbol"]): it["time"] for it in candles}
    wanted = {it.lower() for it in venues}
    lists = [it for it in regions.ask_worker("/v1/hot/pairs", {}) if not wanted or it["venue"] in wanted]
    warnings = [f"the pairs of {it['venue']} are unavailable: {it['why']}" for it in lists if it.get("why")]
    answered = {it["venue"] for it in lists if not it.get("why")}
    trading, followed = ({(it["venue"], pair) for it in lists for pair in it[key]} for key in ("pairs", "followed"))
    turnovers = {(it["venue"], pair): float(text) for it in lists for pair, text in it["turnover_24h"].items()}
    rows = [
        {
            **dict(zip(SOURCE_COLUMNS, it, strict=True)),
            "trading": it in trading if it[0] in answered else None,
            "followed": it in followed,
            "turnover_24h": turnovers.get(it),
            "first_candle": first.get(it),
        }
        for it in sorted(trading | followed | first.keys())
    ]
    warn(warnings)
    return result_of_json(rows, PAIR_COLUMNS, region=first_candles.region, warnings=warnings)
