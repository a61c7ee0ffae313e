"""Runs the manual's Trino catalog and queries against a demo's tables, and compares the results with DuckDB's."""

import json
import sys
import time
import urllib.request
from decimal import Decimal
from pathlib import Path
from typing import Any

import duckdb

from data_api import Worker
from world import REGIONS, Demo, Failure, check, demo, example, free_ports, wait_for

INSTALLED = Path(sys.prefix).parent / "trino"
PORT = free_ports()
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def query(sql: str) -> tuple[list[Any], dict[str, Any]]:
    """Returns a statement's rows and its statistics."""
    request = urllib.request.Request(f"http://127.0.0.1:{PORT}/v1/statement", sql.encode(), {"X-Trino-User": "ana"})
    page, rows = json.load(HTTP.open(request)), []
    while "nextUri" in page:
        page = json.load(HTTP.open(page["nextUri"]))
        rows += page.get("data", [])
    if "error" in page:
        raise Failure(f"{sql}: {page['error']['message']}")
    return rows, page["stats"]


def is_ready() -> bool:
    try:
        return bool(query("SELECT * FROM system.runtime.nodes WHERE state = 'active'")[0])
    except (OSError, Failure):
        time.sleep(1)
        return False


def start(world: Demo) -> None:
    etc, plugins = world.folder / "etc", world.folder / "plugins"
    (etc / "catalog").mkdir(parents=True)
    plugins.mkdir()
    (plugins / "delta-lake").symlink_to(INSTALLED / "opt/trino-server/plugin/delta-lake")
    catalog = example("history.properties", "read-data.md").replace("/var/lib/trino", str(world.folder))
    (etc / "catalog/history.properties").write_text(catalog)
    (etc / "jvm.config").write_text("-Xmx2G\n-Djdk.attach.allowAttachSelf=true\n-XX:TieredStopAtLevel=1\n")
    (etc / "node.properties").write_text(
        f"node.environment=test\nnode.bind-ip=127.0.0.1\nnode.internal-address=127.0.0.1\nplugin.dir={plugins}\n"
    )
    (etc / "config.properties").write_text(f"http-server.http.port={PORT}\ndiscovery.uri=http://127.0.0.1:{PORT}\n")
    world.environment["PATH"] += f":{INSTALLED}/bin"
    launcher = INSTALLED / "opt/trino-server/bin/launcher.py"
    server = world.start([sys.executable, str(launcher), "run", f"--etc-dir={etc}", f"--data-dir={world.folder}/trino"])
    wait_for("Trino", lambda: server.poll() is not None or is_ready(), 300)
    check("Trino is up", server.poll() is None, server.output()[-2000:])


def run(program: Path) -> None:
    with demo(program, "--fast", "--pairs=4") as world:
        start(world)
        for symbol in ("AAA", "ZZZ"):
            (world.folder / "old.csv").write_text("".join(f"{1_690_000_000 + n},12.5,1\n" for n in range(100)))
            report = json.loads(world.run("cold", "import", "old.csv", "--source", f"other:{symbol}/USD", "-o", "json"))
        world.run("lab", "freeze", "venue-kraken")
        time.sleep(10)
        folder = str(world.data / f"worker-{REGIONS[0]}")
        for statement in (
            example("trino.sql", "read-data.md").replace("/var/lib/cryptorun/worker", folder).split(";")[:-1]
        ):
            rows, _ = query(statement)
        sums = "SELECT symbol, count(*), sum(quantity) FROM read_parquet($1) WHERE symbol = 'BTC/USD' GROUP BY symbol"
        expected = duckdb.execute(sums, [Worker(world, REGIONS[0]).files("trades")]).fetchall()
        check("Trino and DuckDB agree", [(a, b, Decimal(c)) for a, b, c in rows] == expected, (rows, expected))

        def splits(symbols: str) -> int:
            return int(
                query(f"SELECT sum(price) FROM history.market.trades WHERE symbol IN ({symbols})")[1]["totalSplits"]
            )

        one, two = splits("'ZZZ/USD'"), splits("'AAA/USD', 'ZZZ/USD'")
        check("Trino skips files by symbol", one < two, (one, two))
        world.run("cold", "revert", report["id"], "--yes")
        count = "SELECT count(*) FROM history.market.trades WHERE venue = 'other'"
        wait_for("revert in Trino", lambda: query(count)[0] == [[100]])
