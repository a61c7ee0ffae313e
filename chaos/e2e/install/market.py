"""The simulated venue, a pager, and the comparison of stored data with the venue's own list."""

import json
import ssl
import subprocess
import threading
import urllib.request
from collections import Counter
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

from machines import BRIDGE_ADDRESS, Failure

WEBSOCKET, REST, CONTROL, PAGER = (f"{BRIDGE_ADDRESS}:{port}" for port in range(9001, 9005))
VENUES = f'venues: {{ kraken: {{ ws: "ws://{WEBSOCKET}/v2", rest: "http://{REST}", clients: 3 }} }}'
VENUE_SETTINGS = f"worker: {{ {VENUES} }}\n"
PAGER_SETTINGS = f'notify: {{ drivers: {{ pager: {{ webhook: "http://{PAGER}/" }} }} }}\n'
MINUTE_MS = 60_000


def start_venue(program: Path) -> None:
    """The venue ends with the scenario's process namespace."""
    addresses = ["--websocket", WEBSOCKET, "--rest", REST, "--control", CONTROL]
    subprocess.Popen([program, "lab", "venue", *addresses, "--pairs", "4", "--busy", "10"], stdout=subprocess.DEVNULL)


def start_pager() -> list[dict[str, Any]]:
    """Returns the list to which each received notice is appended."""
    notices: list[dict[str, Any]] = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            notices.append(json.loads(self.rfile.read(int(self.headers["content-length"]))))
            self.send_response(204)
            self.end_headers()

        def log_message(self, format: str, *args: object) -> None:
            pass

    host, port = PAGER.split(":")
    threading.Thread(target=HTTPServer((host, int(port)), Handler).serve_forever, daemon=True).start()
    return notices


def get(url: str, bundle: Path | None = None, timeout_s: float = 30) -> Any:
    """Fetches JSON. With a user bundle, Python's default certificate and host name checks apply."""
    context = ssl.create_default_context(cafile=bundle / "ca.pem" if bundle else None)
    if bundle:
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        context.load_cert_chain(bundle / "cert.pem", bundle / "key.pem")
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context))
    with opener.open(url, timeout=timeout_s) as response:
        return json.load(response)


def venue_trades(symbol: str, minutes: range) -> list[dict[str, Any]]:
    trades: list[dict[str, Any]] = []
    for start in minutes:
        span = f"from_us={start * 1000}&to_us={(start + MINUTE_MS) * 1000}"
        trades += get(f"http://{CONTROL}/trades?venue=kraken&symbol={symbol}&{span}")
    if not trades:
        raise Failure(f"the venue lists no trade of {symbol}")
    return trades


def whole_minutes(start_s: float, end_s: float) -> range:
    return range((int(start_s) // 60 + 1) * MINUTE_MS, int(end_s) // 60 * MINUTE_MS, MINUTE_MS)


def miscounted_minutes(host: str, bundle: Path, scope: str, symbol: str, minutes: range) -> list[str]:
    """Returns the minutes whose candle has another number of trades than the venue's list."""
    expected = Counter(trade["at_us"] // 1000 // MINUTE_MS * MINUTE_MS for trade in venue_trades(symbol, minutes))
    rows = get(f"https://{host}:7410/v1/warm/candles?scope={scope}&symbol={symbol}", bundle)["rows"]
    stored = Counter({row["open_time"]: row["trades"] for row in rows})
    return [f"{at}: {stored[at]} of {expected[at]}" for at in minutes if stored[at] != expected[at]]
