"""A momentum scanner: lists symbols that are rising, and whether they have broken their 24-hour high.

Start `cryptorun demo --hold`, load `demo-data/demo.env`, and run this file.
"""

import http.client
import json
import os
import ssl
import sys
import urllib.parse
import urllib.request
from typing import Any

STALENESS_MAX_MS = 90_000
TIMEOUT_SECONDS = 5
SHOWN = 10

tls = ssl.create_default_context(cafile=os.environ["CRYPTORUN_CA"])
tls.load_cert_chain(os.environ["CRYPTORUN_CERT"], os.environ["CRYPTORUN_KEY"])
https = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=tls))


class NoUsableData(Exception):
    """A worker responded, but none of its rows can be ranked."""


def read(worker: str, route: str, **query: str) -> Any:
    url = f"https://{worker}/v1/data/{route}?{urllib.parse.urlencode(query)}"
    with https.open(url, timeout=TIMEOUT_SECONDS) as response:
        return json.load(response)


def is_usable(row: dict[str, Any]) -> bool:
    # History from a file without trade ids is `provisional`. Require `complete` to accept only proven input.
    # A worker older than 0.4.0 reports no quality, and is skipped.
    return (
        row.get("quality") in ("proven", "provisional")
        and row["status"] == "trading"
        and row["staleness"] <= STALENESS_MAX_MS
        and None not in (row["price"], row["return_4h"], row["rsi"])
    )


def scan(worker: str) -> list[str]:
    factors = read(worker, "factors", venues="kraken", sort="return_4h")
    usable = [it for it in factors["rows"] if is_usable(it)]
    if not usable:
        raise NoUsableData(f"none of its {len(factors['rows'])} symbols has usable and fresh factors")
    movers = usable[:SHOWN]
    symbols = ",".join(it["symbol"] for it in movers)
    hours = read(worker, "candles", venues="kraken", symbols=symbols, interval="1h", since="25h")["rows"]
    lines = []
    for it in movers:
        highs = [float(c["high"]) for c in hours if c["symbol"] == it["symbol"] and c["closed"]]
        note = "breakout" if highs and it["price"] > max(highs) else ""
        lines.append(f"{it['symbol']:10} 4h {it['return_4h']:+7.2%}  RSI {it['rsi']:3.0f}  {it['quality']:11}  {note}")
    if left_out := len(factors["rows"]) - len(usable):
        lines.append(f"{left_out} symbols are left out: their input has gaps, or is too short or too old")
    return lines


def main() -> None:
    # Each entry is REGION=HOST:PORT or HOST:PORT. Every region serves the same data.
    for entry in os.environ["CRYPTORUN_WORKERS"].split(","):
        try:
            lines = scan(entry.split("=")[-1])
        except (OSError, http.client.HTTPException, NoUsableData) as error:
            print(f"skipping {entry}: {error}", file=sys.stderr)
        else:
            print(*lines, sep="\n")
            return
    sys.exit("no worker has usable data; see why with: cryptorun status")


main()
