"""Makes right and wrong files to import from a venue's lists."""

from ..truth import HOUR, MINUTE
from ..venue_lists import OHLCV, VenueLists

RIGHT_FILES = ["minutes", "hours", "trades"]
WRONG_FILES = ["time shift", "close times", "quote volume", "another venue", "row numbers"]
TRADE_FILES = ["trades", "row numbers"]
SHIFT_SECONDS = {"time shift": 9 * HOUR, "close times": MINUTE}


def file_content(kind: str, lists: VenueLists, since: int, until: int) -> tuple[str, list[list[object]]]:
    """Returns the header and the rows of a file whose times lie between `since` and `until`."""
    if kind in TRADE_FILES:
        trades = lists.rows("trades", since, until)
        if kind == "row numbers":
            # A recorder was down for a while, and its consecutive numbers hide the gap.
            del trades[len(trades) // 2 : len(trades) * 2 // 3]
            trades = [{**it, "id": number} for number, it in enumerate(trades, 1)]
        return "id,timestamp,price,amount,side", [
            [it["id"], it["at_us"] // 1000, it["price"], it["quantity"], "buy" if it["buy"] else "sell"]
            for it in trades
        ]
    if kind == "another venue":
        lists = lists._replace(venue="coinbase" if lists.venue == "kraken" else "kraken")
    shift = SHIFT_SECONDS.get(kind, 0)
    columns = [*OHLCV[:4], "quote_volume"] if kind == "quote volume" else OHLCV
    candles = lists.rows("candles", since - shift, until - shift, HOUR if kind == "hours" else MINUTE)
    return ",".join(["time", *OHLCV]), [[it["start_us"] // 10**6 + shift, *map(it.get, columns)] for it in candles]


def import_options(kind: str) -> list[str]:
    """Names the interval, because the rows of a thin pair are too far apart to show it."""
    return ["--side=taker"] if kind in TRADE_FILES else ["--interval", "1h" if kind == "hours" else "1m"]
