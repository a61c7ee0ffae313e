"""A client of a demo's read API, and of its Delta tables."""

import http.client
import json
import urllib.parse
from typing import Any

import deltalake

from world import Demo, Failure


class Worker:
    """One region's worker, over a connection that stays open."""

    def __init__(self, world: Demo, region: str) -> None:
        self.world, self.region = world, region
        addresses = dict(it.split("=") for it in world.identity("ana")["CRYPTORUN_WORKERS"].split(","))
        self.connection = world.connection(addresses[region])

    def open(self, route: str, **query: object) -> http.client.HTTPResponse:
        self.connection.request("GET", f"/v1/data/{route}?{urllib.parse.urlencode(query)}")
        response = self.connection.getresponse()
        if response.status != 200:
            raise Failure(f"{route} {query} in {self.region}: {response.status} {response.read()!r}")
        return response

    def rows(self, route: str, **query: object) -> list[dict[str, Any]]:
        return list(json.load(self.open(route, **query))["rows"])

    def save(self, route: str, **query: object) -> str:
        """Returns the path of a file with the response as Parquet."""
        file = self.world.folder / f"{route}.parquet"
        file.write_bytes(self.open(route, format="parquet", **query).read())
        return str(file)

    def files(self, table: str) -> list[str]:
        folder = self.world.data / f"worker-{self.region}" / "cold-global" / table
        return list(deltalake.DeltaTable(folder).file_uris())
