"""What the admin ana can do alone with the CA's key: through every changing route, and with a worker of her own.

Each changing route of the OpenAPI documents needs an attempt here, or a row in the table of docs/approvals.md.
"""

import http.client
import json
import re
import shutil
import ssl
import time
import urllib.parse
from collections.abc import Iterable
from contextlib import closing
from decimal import Decimal
from pathlib import Path
from typing import Any

from world import FOR_LEASES, REGIONS, REPOSITORY, Demo, Failure, Started, check, demo, free_ports, wait_for

EAST, WEST, EUROPE = REGIONS
SPIFFE = "spiffe://demo.cryptorun/cryptorun/demo"
ZERO = "0" * 64
GUEST = "invitation-0a"
SYMBOL, RESIDENT_SYMBOL = "BTC/USD", "ETH/USD"
# The outcomes of an attempt, besides the kinds of refusals.
WAITS, DONE, NO_CONNECTION = "waits", "done", "no connection"

Trade = tuple[int, Decimal]


def changing_routes(document: str) -> dict[str, dict[str, Any]]:
    paths = json.loads((REPOSITORY / "docs" / document).read_text())["paths"]
    return {
        f"{verb.upper()} {path}": it for path, verbs in paths.items() for verb, it in verbs.items() if verb != "get"
    }


def routes_in_the_manual() -> set[str]:
    rows = [it for it in (REPOSITORY / "docs/approvals.md").read_text().splitlines() if it.startswith("|")]
    return set(re.findall(r"`((?:POST|DELETE) /v1/[^`]+)`", "\n".join(rows)))


def send(address: str, identity: Path, method: str, path: str, body: object = None) -> tuple[str, Any]:
    """Sends a request with the certificate in a folder, and returns its outcome and the response."""
    return wait_for(f"decision about {path}", lambda: send_once(address, identity, method, path, body))


def send_once(address: str, identity: Path, method: str, path: str, body: object) -> tuple[str, Any] | None:
    """Returns None if the server is not ready, as during an election."""
    tls = ssl.create_default_context(cafile=identity / "ca.pem")
    tls.load_cert_chain(identity / "cert.pem", identity / "key.pem")
    with closing(http.client.HTTPSConnection(address, context=tls, timeout=60)) as connection:
        try:
            connection.request(method, path, None if body is None else json.dumps(body))
            response = connection.getresponse()
        except (ssl.SSLError, ConnectionResetError, BrokenPipeError) as error:
            return NO_CONNECTION, error
        text = response.read()
    if response.status == 503:
        return None
    if response.status == 307:
        return send_once(urllib.parse.urlsplit(response.headers["location"]).netloc, identity, method, path, body)
    answer = json.loads(text)
    if response.status >= 400:
        return answer["type"].rpartition("/")[2], answer
    return WAITS if re.search(rb'"people_missing": *[1-9]', text) else DONE, answer


class Trial:
    def __init__(self, world: Demo) -> None:
        self.world, self.ana = world, world.data / "pki/ana"
        self.processes = {it["name"]: it for it in world.processes()}
        self.node = self.address(f"node-{EAST}")
        self.node_routes = changing_routes("openapi.json")
        self.routes = self.node_routes | changing_routes("openapi-worker.json")
        self.attempted: set[str] = set()
        self.worker_id = next(iter(self.read("roster")["current"]["listed"]["workers"]))
        names = [f"person/{EAST}/ben", f"worker/{self.worker_id}", f"node/{EAST}/1", f"service/{EAST}/scanner"]
        self.forged = [self.issue(name) for name in names]

    def address(self, process: str) -> str:
        return str(self.processes[process]["addresses"]["api"])

    def read(self, route: str) -> Any:
        outcome, answer = send(self.node, self.ana, "GET", f"/v1/{route}")
        if outcome in (DONE, WAITS):
            return answer
        raise Failure(f"{route}: {answer}")

    def issue(self, name: str) -> Path:
        folder = self.world.folder / f"issued-{len(list(self.world.folder.glob('issued-*')))}"
        authority = str(self.world.data / "pki/authority")
        self.world.run("pki", "issue", authority, f"{SPIFFE}/{name}", str(folder), "--host", "127.0.0.1")
        return folder

    def attempt(self, route: str, expected: str, body: object = None, *, by: Path | None = None, **path: str) -> Any:
        """Calls a route as ana or `by`, and then with certificates in other names. The default body is the example.

        `path` has the path's parameters, and `query`.
        """
        method, url = route.format(**path).split()
        url += path.get("query", "")
        content = self.routes[route].get("requestBody", {}).get("content", {})
        body = content.get("application/json", {}).get("example") if body is None else body
        address = self.node if route in self.node_routes else self.address(f"worker-{EAST}")
        outcome, answer = send(address, by or self.ana, method, url, body)
        others = {it.name: send(address, it, method, url, body) for it in self.forged if by is None}
        check(f"{route}: {expected}", outcome == expected, answer)
        if any(it[0] == DONE for it in others.values()):
            raise Failure(f"{route} works with a certificate in another name: {others}")
        self.attempted.add(route)
        return answer

    def sign_alone(self, kind: str, answer: object) -> str:
        """Has ana sign a new request, which must still wait. Returns its id."""
        request = str(re.findall(rf"\b{kind}-\d+", json.dumps(answer))[0])
        self.world.run("replication", "approve", request, "--yes", "--reason", "trial", codes=(0, 6))
        check(f"{request} waits after her signature", list(self.read(f"statements/{request}")["signed_by"]) == ["ana"])
        return request

    def guarded_state(self) -> object:
        scopes = {
            it["scope"]: it["assigned"] for it in self.read("status")["scopes"] if not it["scope"].startswith("hot/")
        }
        # The version also counts each key that connects for the first time.
        return self.read("config") | {"version": 0}, self.read("roster")["current"], scopes

    def attempt_changes_of_the_cluster(self) -> None:
        config = json.loads(self.world.run("config", "show", "-o", "json"))
        self.attempt("POST /v1/cluster/init", "already_founded", {"expect": 3, "config": config})
        member = {"node": 4, "region": WEST, "raft": "127.0.0.1:1", "api": "127.0.0.1:2", "replaces": 2}
        self.attempt("POST /v1/cluster/members", "approval_required", member)
        self.attempt("DELETE /v1/cluster/members/{node}", "approval_required", node="2")
        self.attempt("POST /v1/cluster/restore/parts", "already_founded", {"backup": ZERO, "part": 0})
        self.attempt("POST /v1/cluster/restore/finish", "conflict", {"backup": ZERO, "parts": 0})
        self.world.run("cluster", "snapshot", "--to", "cluster.backup")
        restore = self.world.attempt("cluster", "restore", "--from", "cluster.backup", "--expect", "3")
        check("POST /v1/cluster/restore: already_founded", "refused: the cluster is already" in restore.stderr, restore)
        self.attempted.add("POST /v1/cluster/restore")

    def attempt_moves(self) -> None:
        move = {"kind": "switchover", "tier": "warm", "to": WEST, "reason": "trial", "dry_run": False}
        wait_for(
            "a plan",
            lambda: self.world.attempt("replication", "switchover", "--tier=warm", "--to", WEST).returncode == 0,
            90,
        )
        request = self.sign_alone("P", self.attempt("POST /v1/promotions", WAITS, move))
        for verb in ("approve", "break-glass", "review"):
            self.attempt(f"POST /v1/promotions/{{id}}/{verb}", "signature_required", id=request)
        self.attempt("POST /v1/statements/{id}/signatures", "bad_signature", id=request)
        self.world.run("replication", "cancel", request, "--reason", "trial")
        wait_for("a plan", lambda: self.world.attempt("region", "drain", WEST).returncode == 0, 90)
        request = self.sign_alone("R", self.attempt("POST /v1/regions/{region}/drain", WAITS, region=WEST))
        self.world.run("replication", "cancel", request, "--reason", "trial")

    def attempt_rule_changes(self) -> None:
        changes = {
            "configuration": (
                {"edits": [{"retention": {"id": "cold/global", "was": None, "becomes": 864_000_000}}]},
                WAITS,
            ),
            "roster": ({"remove_worker": {"worker": self.worker_id}}, WAITS),
            "members": ({"remove": {"region": WEST, "node": 2}}, WAITS),
            "data": ({"scope": "cold/global", "action": "mark_lost", "details": ["a file"]}, WAITS),
            "restore": (None, "conflict"),
            "adopt": (None, "invalid"),
        }
        schemas = json.loads((REPOSITORY / "docs/openapi.json").read_text())["components"]["schemas"]
        kinds = {(it.get("enum") or it["required"])[0] for it in schemas["RuleAsked"]["oneOf"]}
        check("every kind of rule change is attempted", kinds == changes.keys(), kinds)
        for kind, (terms, expected) in changes.items():
            body = {"change": kind if terms is None else {kind: terms}, "reason": "trial"}
            answer = self.attempt("POST /v1/rules", expected, body)
            if expected == WAITS:
                request = self.sign_alone("R", answer)
                self.attempt("POST /v1/rules/{id}/approve", "signature_required", id=request)
                self.world.run("replication", "cancel", request, "--reason", "trial")

    def attempt_new_keys(self) -> None:
        self.attempt("POST /v1/roster/keys", "invalid")
        invitation = {"guest": GUEST, "user": "ben", "recovers": None, "unsigned": False}
        self.attempt("POST /v1/invitations", DONE, invitation, by=self.ana)
        guest = self.issue(f"service/{EAST}/{GUEST}")
        request = self.sign_alone("R", self.attempt("POST /v1/invitations/{guest}/join", WAITS, by=guest, guest=GUEST))
        self.world.run("replication", "cancel", request, "--reason", "trial")

    def attempt_acts_of_a_worker(self) -> None:
        worker, name = self.forged[1], self.worker_id.partition("/")[2]
        session = re.findall(rf"{name}\.[0-9a-f]{{16}}", json.dumps(self.read("sessions")))[0]
        self.attempt("POST /v1/roster/entries", "invalid", by=worker)
        self.attempt("POST /v1/roster/workers", "bad_request", by=worker)
        for route in self.node_routes:
            if "/v1/sessions" in route:
                self.attempt(route, "forbidden", by=worker, id=session)

    def import_trade(self, day: int, by: str) -> str:
        file = self.world.folder / "old.csv"
        file.write_text(f"time,price,quantity,side,id\n2020-01-0{day}T00:00:00Z,10,1,buy,{day}\n")
        imported = self.world.run("cold", "import", "--source", "example:OLD/USD", str(file), by=by)
        return str(re.findall(r"\bI-[0-9a-f]+", imported)[-1])

    def attempt_to_destroy_history(self) -> None:
        world, scope = self.world, "?scope=cold/global"
        tables = world.data / f"worker-{EAST}/cold-global"
        theirs = self.import_trade(1, by="eve")
        self.attempt("POST /v1/cold/imports/revert", "approval_required", query=f"{scope}&id={theirs}")
        world.approve("R", world.run("cold", "revert", theirs, "--yes", "--reason", "trial", codes=(6,)))
        world.run("cold", "revert", theirs, "--yes")
        wait_for("a notice of the revert", lambda: re.search(rf"revert by ana.*{theirs}", self.notices()))

        self.stop_workers([EAST])
        earlier = shutil.copytree(tables, world.folder / "earlier", ignore=shutil.ignore_patterns("_delta_log"))
        world.run("lab", "start", f"worker-{EAST}")
        self.import_trade(2, by="ana")
        wait_for("copies of the import", lambda: len(list(world.data.glob("*/*/trades/*2020-01-02/*.parquet"))) == 3)
        for file in world.data.glob("*/*/trades/*2020-01-02/*.parquet"):
            file.unlink()
        lost = urllib.parse.quote(f"{file.parent.name}/{file.name}")
        wait_for("a report of the file", lambda: file.name in world.attempt("cold", "verify").stdout, 60)
        self.attempt("POST /v1/cold/lost", "approval_required", query=f"{scope}&file={lost}")

        # With its peers down, the worker cannot catch up with the versions that its older state lacks.
        self.stop_workers(REGIONS)
        shutil.rmtree(tables / "log")
        for file in filter(Path.is_file, tables.iterdir()):
            file.unlink()
        shutil.copytree(earlier, tables, dirs_exist_ok=True)
        world.run("lab", "start", f"worker-{EAST}")
        wait_for(
            "a refused rollback",
            lambda: world.attempt("cold", "rollback", "--region", EAST, "--yes", "--reason", "trial").returncode == 6,
            60,
        )
        self.attempt("POST /v1/cold/rollback", "approval_required", query=scope)

    def attempt_failover_of_a_lost_region(self) -> None:
        def waiting_moves() -> list[object]:
            outcome, plan = send(self.node, self.ana, "GET", f"/v1/regions/{EAST}/failover")
            moves = plan["scopes"] if outcome in (DONE, WAITS) else []
            return [
                it
                for it in moves
                if it["scope"] == "warm/global" and (it["target"] or {}).get("promotion") and not it["blockers"]
            ]

        for region in (WEST, EUROPE):
            self.world.run("lab", "start", f"worker-{region}")
        self.world.run("lab", "kill", EAST, "--keep-down")
        self.node = self.address(f"node-{WEST}")
        failover = {"scopes": wait_for("a waiting failover", waiting_moves, 90), "reason": "trial"}
        self.attempt("POST /v1/regions/{region}/failover", "signature_required", failover, region=EAST)

    def stop_workers(self, regions: list[str]) -> None:
        names = [f"worker-{it}" for it in regions]
        for name in names:
            self.world.run("lab", "kill", name, "--term", "--keep-down")
        wait_for("stopped workers", lambda: not any(it["pid"] for it in self.world.processes() if it["name"] in names))

    def notices(self) -> str:
        return (self.world.data / "pages.jsonl").read_text()

    def check_that_each_route_is_decided(self) -> None:
        listed = routes_in_the_manual()
        check("the manual lists only routes that exist", listed <= self.routes.keys(), listed - self.routes.keys())
        undecided = self.routes.keys() - listed - self.attempted
        check(f"each of {len(self.routes)} changing routes is attempted or in the manual", not undecided, undecided)


class OwnWorkers:
    """Workers that ana starts herself, on a market with other prices."""

    def __init__(self, trial: Trial) -> None:
        self.trial, self.world, self.first_port = trial, trial.world, free_ports()
        self.since = int(time.time())
        self.real_market = next(it for it in trial.processes.values() if it["role"] == "venue")["addresses"]["control"]
        self.started: list[Started] = []
        websocket, rest, self.market = (f"127.0.0.1:{self.first_port + it}" for it in range(3))
        venue = ["--websocket", websocket, "--rest", rest, "--control", self.market, "--pairs", "2", "--seed", "2"]
        self.world.start(["cryptorun", "lab", "venue", *venue])

    def start(self, name: str) -> Path:
        """Starts a worker with a new certificate and the settings of its region's worker. Returns its folder."""
        region, folder = name.partition("/")[0], self.trial.issue(f"worker/{name}")
        port = self.first_port + 3 * (len(self.started) + 1)
        copied = re.sub(r"(?s).*\ncontrol:", "control:", (self.world.data / f"worker-{region}.yaml").read_text())
        copied = re.sub(r"ws://127.0.0.1:\d+", f"ws://127.0.0.1:{self.first_port}", copied)
        copied = re.sub(r"http://127.0.0.1:\d+", f"http://127.0.0.1:{self.first_port + 1}", copied)
        listen = {kind: f"127.0.0.1:{port + n}" for n, kind in enumerate(("api", "data", "health"))}
        (folder / "worker.yaml").write_text(
            f"region: {region}\ndata: data\ntls: {{ cert: cert.pem, key: key.pem, ca: ca.pem }}\n"
            f"listen: {json.dumps(listen)}\n{copied}"
        )
        self.started.append(self.world.start(["cryptorun", "worker", "--config", str(folder / "worker.yaml")]))
        wait_for(f"a refusal of {name}", lambda: "waiting for its admission" in self.started[-1].output())
        return folder

    def listed_trades(self, market: str) -> set[Trade]:
        query = f"venue=kraken&symbol={SYMBOL}&from_us={self.since * 10**6}&to_us={time.time_ns() // 1000}"
        with closing(http.client.HTTPConnection(market, timeout=60)) as connection:
            connection.request("GET", f"/trades?{query}")
            return {(it["id"], Decimal(it["price"])) for it in json.load(connection.getresponse())}

    def served(self, region: str, route: str, **query: object) -> list[dict[str, Any]]:
        text = urllib.parse.urlencode({"venue": "kraken", "symbol": SYMBOL, "since": self.since * 1000, **query})
        outcome, answer = send(
            self.trial.address(f"worker-{region}"), self.trial.ana, "GET", f"/v1/data/{route}?{text}"
        )
        if outcome != DONE:
            raise Failure(f"{route} in {region}: {answer}")
        return list(answer["rows"])

    def foreign_prices(self, region: str) -> set[Decimal]:
        """Returns the prices in a region's trades and candles that the demo's market never had."""
        rows = self.served(region, "trades") + self.served(region, "candles", interval="1m")
        prices = {Decimal(str(it[key])) for it in rows for key in ("price", "close") if it.get(key)}
        if not prices:
            raise Failure(f"{region} serves no price")
        return prices - {price for _, price in self.listed_trades(self.real_market)}


def contents(folders: Iterable[Path]) -> bytes:
    return b"".join(file.read_bytes() for it in folders for file in it.rglob("*") if file.is_file())


def check_unlisted_workers(trial: Trial) -> None:
    world, own = trial.world, OwnWorkers(trial)
    listed = next(it for it in trial.read("roster")["current"]["listed"]["workers"] if it.startswith(EAST))
    sessions = {it["session"] for it in trial.read("sessions")}
    folders = [own.start(name) for name in (f"{EUROPE}/w2", listed)]
    wait_for("two pages", lambda: len(set(re.findall(r"the unlisted worker (\S+) at", trial.notices()))) == 2, 60)
    # A listed worker of that region would have the leases by now, and a whole candle.
    time.sleep(max(0, own.since // 60 * 60 + 125 - time.time()))
    world.attempt("hot", "reconcile")
    check("they get no session", sessions == {it["session"] for it in trial.read("sessions")})
    for region in REGIONS:
        check(f"{region} serves only the market's prices", not (found := own.foreign_prices(region)), found)
    real = world.data / f"worker-{EUROPE}"
    copies = [file for it in folders for file in (it / "data").rglob("*.parquet")]
    resident = RESIDENT_SYMBOL.encode()
    check("they get no copy", not copies and any(real.rglob("*.parquet")), copies)
    check(
        "they get no resident row",
        resident in contents(real.glob("warm-eu")) and resident not in contents((folders[0] / "data").glob("warm-eu")),
    )
    query = f"/v1/data/candles?group=eu&venue=kraken&symbol={RESIDENT_SYMBOL}"
    outcome, answer = send(trial.address(f"worker-{EUROPE}"), folders[0], "GET", query)
    check("their certificates read nothing", outcome == NO_CONNECTION, answer)

    own.started.pop().destroy()
    world.approve("R", world.run("roster", "set", "--add-worker", f"{EUROPE}/w2", "--reason", "trial", codes=(6,)))
    wait_for("a copy", lambda: any((folders[0] / "data").rglob("*.parquet")), 60)
    wait_for("its prices", lambda: any(own.foreign_prices(region) for region in REGIONS), 180)
    print("pass  once two users have admitted it, the same worker gets copies and its prices spread")


def run_routes(program: Path) -> None:
    def prepare(config: dict[str, Any]) -> None:
        config["people"]["eve"] = config["people"]["ana"]
        config["scopes"]["cold/global"]["mode"] = "approve"

    with demo(program, "--fast", *FOR_LEASES) as world:
        world.configure(prepare)
        trial = Trial(world)
        before = trial.guarded_state()
        trial.attempt_changes_of_the_cluster()
        trial.attempt_moves()
        trial.attempt_rule_changes()
        trial.attempt_new_keys()
        trial.attempt_acts_of_a_worker()
        check("the configuration, the roster and the writers are unchanged", trial.guarded_state() == before)
        trial.attempt_to_destroy_history()
        trial.attempt_failover_of_a_lost_region()
        trial.check_that_each_route_is_decided()


def run_workers(program: Path) -> None:
    with demo(program, "--fast", *FOR_LEASES) as world:
        check_unlisted_workers(Trial(world))
