"""Runs every query of the Grafana dashboard against a Prometheus that scrapes the demo."""

import json
import math
import re
import urllib.error
import urllib.parse
import urllib.request
from functools import partial
from pathlib import Path
from typing import Any

from world import REGIONS, REPOSITORY, Demo, check, demo, free_ports, wait_for

ADDRESS = f"127.0.0.1:{free_ports()}"


def ask(route: str, **query: str) -> Any:
    """Returns the response's data, or None while Prometheus is starting."""
    try:
        with urllib.request.urlopen(f"http://{ADDRESS}/api/v1/{route}?{urllib.parse.urlencode(query)}") as response:
            return json.load(response)["data"]
    except urllib.error.URLError as error:
        if isinstance(error, urllib.error.HTTPError) and error.code != 503:
            raise
        return None


def has_values(expression: str) -> bool:
    values = [float(it["value"][1]) for it in ask("query", query=expression)["result"]]
    return bool(values) and all(map(math.isfinite, values))


def start_prometheus(world: Demo) -> None:
    targets = [it["addresses"]["health"] for it in world.processes() if "health" in it["addresses"]]
    job = {"job_name": "cryptorun", "scrape_interval": "1s", "static_configs": [{"targets": targets}]}
    (world.folder / "prometheus.yaml").write_text(json.dumps({"scrape_configs": [job]}))
    options = ["--config.file=prometheus.yaml", "--storage.tsdb.path=metrics", f"--web.listen-address={ADDRESS}"]
    world.start(["prometheus", *options])
    wait_for("Prometheus", lambda: ask("query", query="up"))
    wait_for("scrape of every process", lambda: has_values(f"sum(up) == {len(targets)}"))


def run(program: Path) -> None:
    dashboard = json.loads((REPOSITORY / "config/grafana/dashboard.json").read_text())
    variable = next(it for it in dashboard["templating"]["list"] if it["name"] == "region")
    with demo(program, "--fast", "--no-history") as world:
        start_prometheus(world)
        # Some series need a promotion or a reader.
        world.switchover(REGIONS[1], "warm/global")
        for _ in range(50):
            world.run("warm", "get", "--symbol", "BTC/USD")
        metric, label = re.findall(r"label_values\((\w+), (\w+)\)", variable["query"])[0]
        regions = ask(f"label/{label}/values", **{"match[]": metric})
        check("the variable lists the regions", sorted(regions) == sorted(REGIONS), regions)
        for panel in dashboard["panels"]:
            for target in panel.get("targets", []):
                for region in (variable["allValue"], REGIONS[1]):
                    expression = target["expr"].replace("$region", region)
                    wait_for(f"data for {expression}", partial(has_values, expression))
                labels = ask("query", query=expression)["result"][0]["metric"]
                legend = re.findall(r"{{(\w+)}}", target.get("legendFormat", ""))
                check(
                    f"{panel['title']} has data, and its legend tells the series apart", {*legend} == {*labels}, labels
                )
