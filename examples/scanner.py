"""A momentum scanner: lists symbols that are rising, and whether they have broken their 24-hour high.

Start `cryptorun demo --hold`, load `demo-data/demo.env`, and run this file.
"""

import json
import os
import ssl
import urllib.parse
import urllib.request
from typing import Any

worker = os.environ["CRYPTORUN_WORKERS"].split(",")[0].split("=")[-1]
tls = ssl.create_default_context(cafile=os.environ["CRYPTORUN_CA"])
tls.load_cert_chain(os.environ["CRYPTORUN_CERT"], os.environ["CRYPTORUN_KEY"])
https = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=tls))


def read(route: str, **query: str) -> Any:
    with https.open(f"https://{worker}/v1/data/{route}?{urllib.parse.urlencode(query)}", timeout=30) as response:
        body = json.load(response)
    if body["staleness"] > 90_000:
        raise SystemExit(f"the data in {body['region']} is {body['staleness'] // 1000} s old")
    return body["rows"]


movers = [it for it in read("factors", venues="kraken", sort="return_4h", limit="10") if it["rsi"] is not None]
hours = read("candles", venues="kraken", symbols=",".join(it["symbol"] for it in movers), interval="1h", since="25h")
for it in movers:
    high = max((float(c["high"]) for c in hours if c["symbol"] == it["symbol"] and c["closed"]), default=it["price"])
    notes = ["breakout"] * (it["price"] > high) + ["incomplete input"] * (not it["complete"])
    print(f"{it['symbol']:10} 4h {it['return_4h']:+7.2%}  RSI {it['rsi']:3.0f}  {', '.join(notes)}")
