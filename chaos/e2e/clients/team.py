"""A cluster that ana and ben install on loopback by docs/install.md, and what time and a copy of `deploy/` do to it."""

import json
import os
import re
import shutil
import ssl
import subprocess
import tempfile
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from http.client import HTTPSConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from authority import DONE, send
from world import REGIONS, Failure, Started, check, free_ports, wait_for

EAST, _, EUROPE = REGIONS
ROLES = ("node", "worker")
RESIDENT = "/v1/hot/trades?symbol=ETH/USD&limit=1"
OPENSSL_KEY = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
SCOPES = {
    "warm/global": {},
    "cold/global": {},
    "warm/eu": {"symbols": ["ETH/USD"], "residency": EUROPE},
    "app/scanner": {"services": ["scanner"], "mode": "auto"},
}


class Team:
    def __init__(self, program: Path, folder: Path) -> None:
        self.program, self.folder, self.port, self.day = program.resolve(), folder, free_ports(), 0.0
        self.running: dict[str, Started] = {}
        self.notices: list[dict[str, Any]] = []
        notices = self.notices

        class Pager(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                notices.append(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
                self.send_response_only(204)
                self.end_headers()

        self.pager = ThreadingHTTPServer(("127.0.0.1", self.port + 63), Pager)
        threading.Thread(target=self.pager.serve_forever, daemon=True).start()

    def address(self, region: str, offset: int = 0) -> str:
        return f"127.0.0.{REGIONS.index(region) + 1}:{self.port + offset}"

    def environment(self, user: str) -> dict[str, str]:
        own = {"XDG_CONFIG_HOME": str(self.folder / user), "PATH": f"{self.program.parent}:{os.environ['PATH']}"}
        if self.day:
            own["LD_PRELOAD"] = str(next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1")))
            own |= {"FAKETIME": f"+{self.day}d", "FAKETIME_DONT_FAKE_MONOTONIC": "1"}
            own["FAKETIME_FORCE_MONOTONIC_FIX"] = "0"
        return {**os.environ, **own}

    def attempt(self, command: str, by: str = "ana") -> subprocess.CompletedProcess[str]:
        options = self.environment(by)
        return subprocess.run(
            ["sh", "-c", command], check=False, env=options, cwd=self.folder, capture_output=True, text=True
        )

    def run(self, command: str, by: str = "ana", codes: Sequence[int] = (0,)) -> str:
        done = self.attempt(command, by)
        if done.returncode not in codes:
            raise Failure(f"{command} exited with {done.returncode}:\n{done.stdout}{done.stderr}")
        return done.stdout + done.stderr

    def until(self, command: str, seconds: int = 120) -> None:
        try:
            wait_for(f"success of {command}", lambda: self.attempt(f"{command} || ! sleep 1").returncode == 0, seconds)
        except Failure as failure:
            raise Failure(f"{failure}: {self.attempt(command)}") from None

    def start(self, name: str, command: str) -> Started:
        self.running[name] = Started(["sh", "-c", f"exec {command}"], self.environment("hosts"), self.folder)
        return self.running[name]

    def stop(self, names: Sequence[str]) -> None:
        for name in names:
            self.running[name].terminate()
        for name in names:
            self.running.pop(name).wait(60)

    def describe(self, **more: object) -> None:
        venue = {"ws": f"ws://{self.address(EAST, 60)}/v2", "rest": f"http://{self.address(EAST, 61)}"}
        hosts: dict[str, dict[str, Any]] = {
            region: {"address": self.address(region).partition(":")[0], "base_port": self.port}
            | {role: {"data": f"{self.folder}/data/{region}/{role}"} for role in ROLES}
            for region in REGIONS
        }
        # Resident rows are backed up only to a folder that is named under their host.
        hosts[EUROPE]["worker"]["backup"] = {"folder": str(self.folder / "backups")}
        deployment = {
            "cluster": "prod",
            "hosts": hosts,
            "users": {"ana": "admin", "ben": {"role": "approver", "region": EUROPE}, "service:backup": "backup"},
            "signed_approvals": True,
            "symbols": ["BTC/USD"],
            "venues": ["kraken"],
            "scopes": SCOPES,
            "notify": {"drivers": {"pager": {"webhook": f"http://{self.address(EAST, 63)}/"}}},
            "worker": {"venues": {"kraken": venue}, "backup": {"folder": str(self.folder / "backups")}},
        }
        (self.folder / "backups").mkdir()
        (self.folder / "deploy.yaml").write_text(json.dumps(deployment | more, indent=1))

    def copy_bundles(self) -> None:
        for group in ("hosts", "services"):
            shutil.copytree(self.folder / "deploy" / group, self.folder / "etc", dirs_exist_ok=True)

    def start_market(self, name: str, offset: int) -> None:
        websocket, rest, control = (self.address(EAST, offset + it) for it in range(3))
        self.start(name, f"cryptorun lab venue --websocket {websocket} --rest {rest} --control {control}")

    def start_process(self, role: str, region: str) -> None:
        self.start(f"{role} {region}", f"cryptorun {role} --config etc/{region}/{role}.yaml")

    def start_hosts(self) -> None:
        self.start_market("market", 60)
        for region in REGIONS:
            for role in ROLES:
                self.start_process(role, region)

    def start_program(self, name: str, bundle: str) -> Started:
        program = f"sh -c 'while :; do touch {name.split()[0]}.beat; sleep 1; done'"
        return self.start(name, f"cryptorun lease run app/scanner --context {bundle} -- {program}")

    def start_programs(self) -> None:
        for region in REGIONS:
            self.start_program(f"scanner {region}", f"etc/scanner@{region}")

    def initialize(self) -> None:
        self.start_hosts()
        self.until("cryptorun whoami")
        self.run("cryptorun cluster init --config deploy/cluster.yaml")
        self.start_programs()
        self.until("test -f scanner.beat && cryptorun replication status --check")

    def install(self) -> None:
        self.describe()
        self.run("cryptorun deploy render --as ana")
        self.copy_bundles()
        self.initialize()
        invitation = re.findall(r"(?m)^invitation\S*", self.run("cryptorun user invite ben"))[0]
        self.run(f"cryptorun user join {invitation}", by="ben", codes=(6,))
        self.run("cryptorun user confirm ben --yes")
        self.run(f"cryptorun user join {invitation}", by="ben")

    def restart_on(self, day: float) -> None:
        """Restarts all hosts with their clocks on this day."""
        for kind in ("scanner", "worker", ""):
            self.stop([it for it in self.running if it.startswith(kind)])
        self.day = day
        self.start_hosts()
        (self.folder / "scanner.beat").unlink(missing_ok=True)
        self.start_programs()

    def scrape(self, address: str) -> str:
        files = "--cacert ca.pem --cert cert.pem --key key.pem"
        return self.run(f"cd deploy/prometheus && curl -fsS --noproxy '*' {files} https://{address}/metrics")

    def notice(self, words: Sequence[str], urgent: bool) -> dict[str, Any] | None:
        fitting = (it for it in self.notices if it["urgent"] == urgent and all(word in it["text"] for word in words))
        return next(fitting, None)

    def reads_resident_rows(self, cert: Path, key: Path) -> bool:
        tls = ssl.create_default_context(cafile=self.folder / "deploy/ca/ca.pem")
        try:
            tls.load_cert_chain(cert, key)
            with closing(HTTPSConnection(self.address(EUROPE, 10), context=tls, timeout=30)) as connection:
                connection.request("GET", RESIDENT)
                return b'"price"' in connection.getresponse().read()
        except (ssl.SSLError, ConnectionError):
            return False


@contextmanager
def team(program: Path) -> Iterator[Team]:
    """Yields a team without a cluster. Its folder is kept after a failure."""
    world = Team(program, Path(tempfile.mkdtemp()))
    try:
        yield world
    except BaseException:
        print(f"logs are in {world.folder}")
        raise
    finally:
        world.pager.shutdown()
        for process in world.running.values():
            process.destroy()
    shutil.rmtree(world.folder)


def forge_identities(world: Team) -> list[Path]:
    """Returns a folder with a key and a certificate for each identity that ana can make or finds on her machine."""
    names = [f"{it}/{EUROPE}/{name}" for it, name in (("node", 3), ("node", 99), ("worker", f"w-{EUROPE}"))]
    names += [f"person/{EUROPE}/{it}" for it in ("ana", "ben")]
    names += [f"service/{EUROPE}/{it}" for it in ("backup", "prometheus", "scanner")]
    for number, name in enumerate(names):
        world.run(f"cryptorun pki issue laptop/ca spiffe://cryptorun/cryptorun/prod/{name} laptop/forged-{number}")
    for enrollment in world.folder.glob("laptop/**/enrollment.pem"):
        world.run(f"cryptorun pki enroll {enrollment} {enrollment.parent}")
    # Her own key, in another region.
    own = shutil.copytree(world.folder / "laptop/users/ana", world.folder / "laptop/moved")
    identity = f"spiffe://cryptorun/cryptorun/prod/person/{EUROPE}/ana"
    world.run(f"openssl req -new -key {own}/key.pem -subj /CN=ana -addext subjectAltName=URI:{identity} -out moved.csr")
    world.run(f"rm {own}/cert.pem && cryptorun pki sign laptop/ca {identity} moved.csr {own}/cert.pem")
    return [key.parent for place in ("laptop", "ana") for key in (world.folder / place).rglob("key.pem")]


def run_copy(program: Path) -> None:
    with team(program) as world:
        world.install()
        (ben,) = world.folder.glob("ben/cryptorun/users/*")
        wait_for("resident rows for ben", lambda: world.reads_resident_rows(ben / "cert.pem", ben / "key.pem"))
        kept = {file.read_text() for file in (world.folder / "deploy").rglob("*.pem")}
        used = [*world.folder.glob("etc/*/*/key.pem"), world.folder / f"etc/scanner@{EAST}/key.pem", ben / "key.pem"]
        check("deploy/ has none of 8 keys in use", len(used) == 8 and not kept & {it.read_text() for it in used})

        shutil.copytree(world.folder / "deploy", world.folder / "laptop")
        identities = forge_identities(world)
        readers = [it for it in identities if world.reads_resident_rows(it / "cert.pem", it / "key.pem")]
        check(f"none of her {len(identities)} identities reads a resident row", not readers, readers)
        bundle = world.folder / "laptop/forged-4"
        outcome, answer = send(world.address(EAST), bundle, "GET", "/v1/status")
        check("a certificate in ben's name gives no access", outcome == "forbidden", answer)
        for route in ("imports/revert?id=I-1&", "lost?file=a&", "rollback?"):
            # The part `one-admin` tries the same with her own key.
            for folder in (it for it in identities if it.name not in ("ana", "moved")):
                shutil.copy(world.folder / "deploy/ca/ca.pem", folder)
                outcome, answer = send(world.address(EAST, 10), folder, "POST", f"/v1/cold/{route}scope=cold/global")
                if outcome == DONE:
                    raise Failure(f"{folder} may call {route}: {answer}")
        print("pass  no other identity destroys a stored row")

        for role in ROLES:
            settings = world.folder / f"laptop/hosts/{EAST}/{role}.yaml"
            text = settings.read_text().replace(f"/data/{EAST}/", "/laptop/data/")
            own = rf"(?m)^(  \w+: )127\.0\.0\.1:({'|'.join(str(world.port + it) for it in (0, 1, 2, 10, 11, 12))})$"
            settings.write_text(re.sub(own, r"\g<1>127.0.0.9:\2", text))
            world.start(f"her {role}", f"cryptorun {role} --config {settings}")
        world.start_program("hers", f"laptop/services/scanner@{EAST}")
        wait_for("a page about her worker", lambda: world.notice(["unlisted worker"], urgent=True), 60)
        world.stop([*(f"scanner {it}" for it in REGIONS), f"worker {EAST}"])
        time.sleep(20)
        sessions = world.run("cryptorun status -o json") + world.run("cryptorun hot feeds -o json", codes=range(9))
        check("her worker gets no session while the real one is away", "127.0.0.9" not in sessions, sessions)
        check("her program gets no lease", not (world.folder / "hers.beat").exists())
        check("her node is ignored", "does not answer at its address" in world.running[f"node {EUROPE}"].output())
        held = b"".join(it.read_bytes() for it in world.folder.glob("laptop/data/**/*") if it.is_file())
        check("neither gets a copy", b"app/scanner" not in held and b"PAR1" not in held)
        world.start_process("worker", EAST)
        world.until(f"curl -fsS --noproxy '*' http://{world.address(EAST, 12)}/holder?scope=warm/global")
        print("pass  the real worker gets its lease back")


def run_years(program: Path) -> None:
    with team(program) as world:
        world.install()
        for year in range(1, 6):
            world.restart_on(366 * year)
            begun = (time.time() + world.day * 86_400) * 1000

            def has_new_candle(since: float = begun) -> bool:
                time.sleep(1)
                read = world.attempt("cryptorun warm get --symbol BTC/USD --limit 2 -o json").stdout
                return any(int(it) > since - 60_000 for it in re.findall(r'"open_time": *(\d+)', read))

            wait_for("new candle", has_new_candle, 180)
            world.until("test -f scanner.beat")
            world.until(f"cryptorun backup create --config etc/{EAST}/worker.yaml --context etc/backup")
            scraped = all("cryptorun_" in world.scrape(world.address(EAST, it)) for it in (0, 10))
            check(f"year {year}: it records, serves, backs up, is scraped and runs the program", scraped)
        check("no one was asked to renew", not [it for it in world.notices if "expire" in it["text"]], world.notices)


def run_outside_ca(program: Path) -> None:
    """Uses a company's root and issuing CA, and certificates that last 90 days."""
    with team(program) as world:
        usage = "keyUsage=critical,keyCertSign,cRLSign"
        world.run(
            f"openssl req -x509 {OPENSSL_KEY} -keyout root.key -out root.pem -subj /CN=root -days 3650 -addext {usage}"
        )
        world.run(
            f"openssl req -x509 {OPENSSL_KEY} -keyout issuing.key -out issuing.pem -subj /CN=issuing -days 1000"
            f" -CA root.pem -CAkey root.key -addext {usage}"
        )
        world.describe(certificates={"ca": "root.pem"})

        def sign_requests(place: str) -> None:
            for request in (world.folder / place).rglob("request.pem"):
                sign = f"openssl x509 -req -in {request} -CA issuing.pem -CAkey issuing.key -days 90"
                world.run(f"({sign} -copy_extensions copy && cat issuing.pem) > {request.with_name('cert.pem')}")

        world.run("cryptorun deploy render --as ana", codes=(6,))
        sign_requests("deploy")
        world.run("cryptorun deploy render --as ana")
        world.copy_bundles()
        for file in list(world.folder.glob("etc/**/identity")):
            identity, *hosts = file.read_text().split()
            (file.parent / "request.pem").unlink(missing_ok=True)
            world.run(f"cryptorun pki request {identity} {file.parent} {' '.join(hosts)}")
        signed = time.time()
        for region in REGIONS:
            sign_requests(f"etc/{region}")
            sign_requests(f"etc/scanner@{region}")
        world.initialize()
        world.scrape(world.address(EAST))
        world.until(f"cryptorun backup create --config etc/{EAST}/worker.yaml --context etc/backup")
        time.sleep(3)

        due = ["ana", "node:1", f"worker:w-{EUROPE}", "service:prometheus", "service:backup", "service:scanner"]
        world.restart_on(61)
        wait_for("one ticket about all identities", lambda: world.notice(due, urgent=False), 120)
        check("day 61: a ticket names every identity, and nothing pages", not world.notice(["expire"], urgent=True))
        world.restart_on(82)
        wait_for("a page", lambda: world.notice(["certificate", "expire"], urgent=True), 120)
        print("pass  day 82: it pages, eight days before the first expiry")
        world.restart_on(90 - (time.time() - signed + 30) / 86_400)
        page = wait_for("a page of the outage", lambda: world.notice(["quorum", "expiring since"], urgent=True), 180)
        print(f"pass  day 90: the outage is named: {page['text']}")
