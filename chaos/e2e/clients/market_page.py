"""The console's market page beside `start --simulated`: its values, its address, and what outages do to it."""

import json
import re
import signal
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from playwright.sync_api import expect

from browser import PHONE_WIDTH, Tab, check_no_problems, chromium
from oracle.host import Host, one_host
from oracle.truth import call
from world import REPOSITORY, check, signal_all, wait_for

PAIRS, ROWS_PER_PAGE = 56, 50
SIZE = {"width": 1440, "height": 900}


class Market(Tab):
    host: Host

    def api(self, path: str) -> Any:
        with closing(self.host.connection()) as connection:
            connection.request("GET", f"/v1/data/{path}")
            return json.load(connection.getresponse())

    def choose(self, name: str, within: str = "main") -> None:
        self.page.locator(within).get_by_role("link", name=name, exact=True).first.click()

    def enter(self, label: str, text: str) -> None:
        self.page.get_by_label(label).fill(text)
        self.page.get_by_label(label).press("Enter")

    def symbols(self) -> list[str]:
        return list(self.page.locator("#scan-table tbody a").all_inner_texts())

    def agrees_with_scan(self, name: str, *options: str) -> None:
        """Compares the order and two columns with `warm scan`. The minute may end between the two reads."""

        def agrees() -> bool:
            lines = self.host.run(self.host.program, "warm", "scan", "--columns=price,24h", "--limit=50", *options)
            expected = [it.split()[1:4] for it in lines.splitlines() if it.startswith("kraken")]
            cells = "all => all.map(it => [it.querySelector('a'), it.cells[1], it.cells[7]].map(it => it.textContent))"
            return bool(expected) and self.page.locator("#scan-table tbody tr").evaluate_all(cells) == expected

        check(name, wait_for(name, agrees, 15))

    def agrees_with_candles(self, name: str, query: str) -> None:
        """Reads the first two candles with the keyboard."""
        rows = self.api(f"candles?venues=kraken&{query}")["rows"]
        expect(self.page.locator("#canvas")).to_have_attribute("data-candles", str(len(rows)))
        for key, it in zip(["Home", "ArrowRight"], rows, strict=False):
            self.page.locator("#canvas").press(key)
            values = " ".join(f"{name[0].upper()} {it[name]}" for name in ("open", "high", "low", "close", "volume"))
            self.shows("#readout", f"{it['time'][:16].replace('T', ' ')} · {values}")
        check(f"{name}: {len(rows)} candles equal the API's", len(rows) > 1)

    def fault(self, name: str, **details: object) -> None:
        call(self.host.venue_control, "/fault", {"fault": name, **details})


def address_of(host: Host) -> str:
    return str(wait_for("address", lambda: re.findall(r"console: (\S+)market\n", host.cluster.output()), 120)[-1])


@contextmanager
def market_page(program: Path) -> Iterator[Market]:
    with one_host(program) as host, chromium() as browser:
        host.start(f"--top={PAIRS}")
        tab = Market(browser.new_page(viewport=SIZE), address_of(host))
        tab.host = host
        tab.open("market")
        tab.shows("#progress", "History is being fetched")
        tab.inspect("market-starting")
        expect(tab.page.locator("#progress")).to_have_count(0, timeout=300_000)
        expect(tab.page.locator("#count")).to_have_text(f"{PAIRS} pairs", timeout=120_000)
        yield tab


def check_order(tab: Market) -> None:
    tab.agrees_with_scan("the default ranking is that of `warm scan`")
    tab.shows("#scan-state", "old · complete to")
    tab.shows("#scan-table", "~")
    tab.choose("4h", "#scan-table")
    tab.agrees_with_scan("a title ranks by its column", "--sort=4h")
    tab.choose("4h", "#scan-table")
    tab.agrees_with_scan("a second click reverses the order", "--sort=4h", "--order=asc")
    tab.page.get_by_label("First").select_option("abs")
    expect(tab.page.locator("#title-4h")).to_have_attribute("aria-sort", "other")
    tab.choose("1h", "#scan-table")
    tab.agrees_with_scan("another title keeps the chosen order", "--sort=1h", "--order=abs")
    tab.choose("Next")
    expect(tab.page.locator("#scan-table tbody tr")).to_have_count(PAIRS - ROWS_PER_PAGE)


def check_filters(tab: Market) -> None:
    tab.open("market?sort=1h")
    tab.enter("Turnover", "5m")
    tab.agrees_with_scan("a filter is applied", "--sort=1h", "--min-turnover=5m")
    tab.page.go_back()
    tab.agrees_with_scan("Back removes the filter", "--sort=1h")
    expect(tab.page.get_by_label("Turnover")).to_have_value("")
    tab.page.go_forward()
    tab.page.reload()
    expect(tab.page.get_by_label("Turnover")).to_have_value("5m")
    tab.enter("Spread", "0.02%")
    tab.agrees_with_scan("a spread may be a percentage", "--sort=1h", "--min-turnover=5m", "--max-spread=0.02%")
    title = tab.page.inner_text("#chart-title")
    tab.enter("Spread", "1,5")
    tab.shows("#field-max_spread_bps", "Not applied: write basis points")
    tab.inspect("market-wrong-filter")
    tab.enter("Spread", "0")
    tab.shows("#scan", "No pair passes the filters")
    check("an empty scan keeps the chart", tab.page.inner_text("#chart-title") == title)
    tab.open("market?traded_within=20s")
    tab.page.get_by_label("Search").press_sequentially("btcusd")
    expect(tab.page.locator("#scan-table tbody a")).to_have_text(["BTC/USD"])
    check("the search finds a pair that traded within seconds", tab.page.inner_text("#count") == "1 pair")
    tab.open("data?filter=btcusd")
    tab.shows("#count", "1 symbol,")
    tab.shows("#tiles", "sources complete")


def check_chart(tab: Market) -> None:
    # By its return, the pair could be on the second page.
    tab.open("market?sort=turnover_24h")
    tab.choose("SOL/USD")
    tab.shows("#chart-title", "SOL/USD")
    tab.choose("15m", "#chart")
    tab.shows("#chart-title", "SOL/USD · kraken · 15m")
    now = datetime.now(UTC).replace(minute=0, second=0, microsecond=0)
    since, until = (f"{now - timedelta(hours=it):%Y-%m-%dT%H:%M:%SZ}" for it in (5, 3))
    tab.choose("1m", "#chart")
    tab.shows("#chart-title", "· 1m")
    tab.page.get_by_label("From").fill(since)
    # One script, so that the text is typed before the response to the form can arrive.
    script = "(it, text) => { it.form.requestSubmit(); it.focus(); document.execCommand('insertText', 0, text) }"
    end = tab.page.locator("#chart").get_by_label("To")
    end.evaluate(script, until)
    tab.shows("#chart", f"--since {since}")
    check("text that is typed while a choice loads is kept", end.input_value() == until)
    tab.page.keyboard.press("Enter")
    tab.agrees_with_candles("two past hours", f"symbols=SOL/USD&interval=1m&since={since}&until={until}")
    tab.page.reload()
    tab.agrees_with_candles("the same after a reload", f"symbols=SOL/USD&interval=1m&since={since}&until={until}")
    first = tab.page.inner_text("#readout")
    tab.page.locator("#canvas").hover()
    expect(tab.page.locator("#readout")).not_to_have_text(first)
    tab.choose("1w", "#chart")
    tab.shows("#chart-title", "· 1w")
    tab.choose("1y", "#chart")
    tab.shows("#candles", "first stored candle")
    tab.agrees_with_candles("a year of weeks", "symbols=SOL/USD&interval=1w&since=1y")


def check_narrow(tab: Market) -> None:
    tab.page.set_viewport_size({"width": PHONE_WIDTH, "height": 844})
    tab.open("market")
    expect(tab.page.locator("tbody .ranked").first).to_be_in_viewport(ratio=1)
    tab.choose("turnover", "#scan-table")
    expect(tab.page.locator("#title-turnover")).to_have_attribute("aria-sort", "descending")
    expect(tab.page.locator("#title-turnover")).to_be_in_viewport()
    for _ in range(6):
        tab.page.keyboard.press("Shift+Tab")
    is_on_top = """it => { const {x, y, width} = it.getBoundingClientRect();
        return document.elementFromPoint(x + width / 2, y + 4) === it }"""
    check(
        "at 390 px, the ranked value and the focused title are in view", tab.page.locator(":focus").evaluate(is_on_top)
    )
    tab.page.set_viewport_size(SIZE)


def check_updates(tab: Market) -> None:
    tab.open("market?sort=5m")
    before, title = tab.symbols(), tab.page.inner_text("#chart-title")
    link = tab.page.get_by_role("link", name=before[24], exact=True)
    link.evaluate("it => { it.focus(); getSelection().selectAllChildren(it) }")
    expect(tab.page.locator("#minute")).not_to_have_text(tab.page.inner_text("#minute"), timeout=90_000)
    expect(link).to_be_focused()
    is_kept = tab.page.evaluate("String(getSelection())") == before[24] and tab.page.inner_text("#chart-title") == title
    check("a new order keeps the focus, the selection and the chart", is_kept and tab.symbols() != before)
    tab.agrees_with_scan("the new order is right", "--sort=5m")


def check_stopped_worker(tab: Market) -> None:
    tab.open("market")
    tab.page.locator("#scan-rows").evaluate("it => it.scrollTop = 200")
    tab.type(tab.page.get_by_label("Depth"), "50k")
    worker = [it for it in tab.host.cluster.family() if b"\0worker\0" in Path(f"/proc/{it}/cmdline").read_bytes()]
    signal_all(worker, signal.SIGSTOP)
    tab.shows("#factors", "Old data")
    tab.inspect("market-old")
    signal_all(worker, signal.SIGTERM)
    signal_all(worker, signal.SIGCONT)
    wait_for("end of the worker", lambda: worker[0] not in tab.host.cluster.family(), 60)
    expect(tab.page.locator(".old-label")).to_have_count(0)
    expect(tab.page.get_by_label("Depth")).to_be_focused()
    expect(tab.page.get_by_label("Depth")).to_have_value("50k")
    check(
        "a stopped worker keeps the text, the focus and the position",
        tab.page.locator("#scan-rows").evaluate("it => it.scrollTop") == 200,
    )


def check_venue_faults(tab: Market) -> None:
    since = round(tab.host.now() * 1000)

    def has_live_trade() -> bool:
        with suppress(ConnectionError):
            return bool(tab.api(f"trades?venues=kraken&symbols=ETH/USD&since={since}").get("rows"))
        return False

    # A worker that is still restarting would not see the halt.
    wait_for("live trade", has_live_trade, 60)
    tab.fault("delist", symbols=["XLM/USD"])
    tab.fault("pair", venue="kraken", symbol="ETH/USD", kind="redenominate", ms=2_000)
    tab.open("market?search=xlm")
    expect(tab.page.locator("#scan-hidden")).to_contain_text("1 pair", timeout=240_000)
    tab.choose("Show them")
    pairs = tab.page.locator("#scan-table tbody a")
    expect(pairs).to_have_count(1)
    check("a delisted pair is counted as hidden, and can be shown", pairs.inner_text() == "XLM/USD")
    tab.open("market?symbol=ETH/USD&interval=1m")
    expect(tab.page.locator(".break")).to_contain_text("until an admin decides", timeout=240_000)
    tab.inspect("market-break")
    tab.press("A real move")
    tab.shows("#chart-title", "ETH/USD")
    verdicts = [it["verdict"] for it in tab.api("breaks?symbols=ETH/USD")]
    check("an admin decides a break at the chart", "dismissed" in verdicts, verdicts)
    tab.fault("block", venue="kraken", status=503, ms=120_000)
    tab.shows("#outages", "kraken is unreachable")
    expect(tab.page.locator("#scan-table tbody tr:not(.stale)")).to_have_count(0)
    tab.inspect("market-outage")
    tab.open("data")
    tab.shows("#outages", "kraken is unreachable")


def run(program: Path) -> None:
    with market_page(program) as tab:
        tab.inspect("market")
        for step in (check_order, check_filters, check_chart, check_narrow, check_updates, check_stopped_worker):
            step(tab)
        check_venue_faults(tab)
        check_no_problems(tab)
        tab.host.stop()
        tab.host.start()
        check("the console keeps its port", address_of(tab.host).split("/")[2] == tab.address.split("/")[2])


def screenshot(program: Path) -> None:
    """Makes the README's picture."""
    with market_page(program) as tab:
        time.sleep(90)  # The spreads and the funding rates follow the history.
        tab.open("market")
        expect(tab.page.locator("#readout")).not_to_be_empty()
        tab.page.screenshot(path=REPOSITORY / "docs/market.png")
