"""Installs the built package on three hosts by docs/install.md, then operates the cluster by its runbooks.

    python3 chaos/e2e/install/run.py target/packages/cryptorun_*.deb [users]

With `users`, it stops after the runbook for users. It needs root, and changes nothing outside its namespaces and
its temporary folder. ssh, scp, sudo and systemctl are the scripts in bin/. The only addition to the documented
deployment file is the simulated venue's address.
"""

import os
import re
import shutil
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import market
from machines import ADDRESSES, Failure, Machines, shell
from manual import Operator, commands, section

EAST, WEST, EUROPE, ASIA = "east.internal", "west.internal", "europe.internal", "asia.internal"
EUROPE_MOVED = "10.0.3.6"
HOSTS = {"us-east-1": EAST, "us-west-2": WEST, "eu-west-1": EUROPE}
SYMBOLS, CERTIFICATES = "runbooks/symbols-and-scopes.md", "runbooks/renew-certificates.md"
LOST, REPLACE = "runbooks/lost-region.md", "runbooks/replace-region.md"
USERS = "runbooks/users.md"


def check(name: str, holds: object, evidence: object = "") -> None:
    if not holds:
        raise Failure(f"{name}: {evidence}")
    print(f"pass  {name}", flush=True)


def eventually(name: str, seconds: int, problems: Callable[[], object]) -> None:
    """Waits until `problems` returns nothing."""
    deadline = time.monotonic() + seconds
    while (found := problems()) and time.monotonic() < deadline:
        time.sleep(2)
    check(name, not found, found)


def counts_match(hosts: list[str], bundle: Path, symbol: str, minutes: range, seconds: int = 240) -> None:
    count = len(market.venue_trades(symbol, minutes))
    eventually(
        f"warm/global has all {count} trades of {symbol} once in each of {len(hosts)} regions",
        seconds,
        lambda: [
            it for host in hosts for it in market.miscounted_minutes(host, bundle, "warm/global", symbol, minutes)
        ],
    )


class Scenario:
    def __init__(self, folder: Path, package: Path) -> None:
        self.machines = Machines(folder)
        self.operator = Operator(self.machines)
        self.bundle = self.machines.path("desk", "deploy/users/ana")
        for desk in ("desk", "ben.desk", "eve.desk"):
            shutil.copy(package, self.machines.path(desk, package.name))
        for desk in ("ben.desk", "eve.desk"):
            self.machines.check(desk, "dpkg --install cryptorun_*.deb")
        shell(f"dpkg-deb --extract '{package}' '{folder}/package'")
        market.start_venue(folder / "package/usr/bin/cryptorun")
        self.notices = market.start_pager()

    def desk(self, command: str) -> str:
        return self.machines.check("desk", command)

    def processes(self) -> list[str]:
        return [self.machines.check(host, "cat /run/cryptorun-*.pid") for host in HOSTS.values()]

    def install(self) -> None:
        page, started = "install.md", time.monotonic()
        steps = ["1. Describe the deployment", "2. Render the bundles", "3. Install each host", "4. Start the cluster"]
        steps.append("5. Invite the other users")
        typed = [command.text for step in steps for command in commands(page, step)]
        check("six commands for ana, and one for ben", len(typed) == 7, typed)

        self.operator.follow(page, steps[0])
        written = re.findall(r"```yaml\n(.*?)```", section(page, steps[0]), re.DOTALL)[0]
        file = self.machines.path("desk", "deploy.yaml")
        check("the file has at most 25 lines", max(file.read_text().count("\n"), written.count("\n")) <= 25)
        file.write_text(written + market.VENUE_SETTINGS)
        for step in [*steps[1:], "6. Check it"]:
            self.operator.follow(page, step)
        print(f"note  the installation took {time.monotonic() - started:.0f} s")
        keys = self.desk("grep -rl 'PRIVATE KEY' deploy .config").split()
        own = r"/ana[/@]|/ca\.key$|/enrollment\.pem$|/prometheus/"
        check("the admin holds no key of a host or another user", all(re.search(own, it) for it in keys), keys)
        check("the deployment's folder holds no signing key", not self.desk("find deploy -name signing_key"))

    def add_user(self, name: str) -> None:
        self.operator.edit("  ana: admin\n", f"  ana: admin\n  {name}: approver\n")
        self.operator.follow(USERS, "Add a user", swap=name == "ben")

    def remove_user(self, name: str) -> None:
        self.operator.edit(f"  {name}: approver\n", "")
        self.operator.follow(USERS, "Remove a user", swap=name == "ben")
        self.distribute_revocation(name)

    def distribute_revocation(self, name: str) -> None:
        def accepted() -> str:
            code, output = self.machines.run(f"{name}.desk", "cryptorun whoami")
            return "" if code != 0 and "revoked" in output.lower() else output

        self.operator.follow(USERS, "Distribute a revocation")
        eventually(f"every node refuses {name}'s certificate", 60, accepted)

    def change_users(self) -> None:
        """Replaces ben, who then returns, and removes eve after a theft of her keys."""
        self.operator.edit("ben:", "eve:")
        self.operator.follow(USERS, "Replace one of two approvers")
        self.operator.edit("eve:", "ben:")
        self.add_user("eve")
        self.remove_user("ben")
        self.add_user("ben")
        self.operator.follow(USERS, "A key is stolen")
        self.distribute_revocation("eve")
        self.operator.follow(USERS, "Lost keys")
        self.remove_user("eve")
        self.renew_for_ben()
        check("the audit chain verifies", self.desk("cryptorun audit verify"))

    def renew_for_ben(self) -> None:
        self.desk("scp -r deploy/users/ben ben.desk:")
        self.operator.follow(CERTIFICATES, "Install your renewed certificate")

    def inspect_installation(self) -> None:
        on_host = self.machines.check
        complaints = on_host(
            EAST,
            "systemd-analyze verify --man=no cryptorun-node.service cryptorun-worker.service cryptorun-lease@a.service",
        )
        check("systemd accepts the units", "cryptorun" not in complaints, complaints)
        users = on_host(EAST, "for pid in $(cat /run/cryptorun-*.pid); do stat -c %U /proc/$pid/fd/..; done")
        check("the services run as cryptorun", users.split() == ["cryptorun"] * 2, users)
        files = self.desk("dpkg --listfiles cryptorun")
        wanted = ["man1/cryptorun-deploy-render.1", "completions/cryptorun", "_cryptorun", "cryptorun.fish"]
        check("the package has man pages and completions", all(name in files for name in wanted), files)
        self.desk("cp deploy/hosts/us-east-1/worker.yaml features.yaml")
        self.desk("echo 'nats: {url: \"nats://127.0.0.1:4222\"}\ncold: {s3: {bucket: history}}' >> features.yaml")
        check("the package supports S3 and NATS", "ok" in self.desk("cryptorun config check features.yaml"))
        self.operator.follow("read-data.md", "Over HTTPS")
        identity = market.get(f"https://{WEST}:7400/v1/whoami", self.bundle)
        check("Python verifies a node by its host name", identity["spiffe"].endswith("/ana"), identity)
        self.desk("promtool check config deploy/prometheus/prometheus.yaml")
        for port in (7400, 7410):
            scraper = f"cd deploy/prometheus && curl -fsS --cacert ca.pem --cert cert.pem --key key.pem https://{EAST}"
            check(f"Prometheus may scrape port {port}", "cryptorun_" in self.desk(f"{scraper}:{port}/metrics"))

    def apply(self, old: str, new: str) -> None:
        self.operator.edit(old, new)
        self.operator.follow(SYMBOLS, "Procedure")

    def streams_differ(self, symbols: set[str]) -> list[str]:
        problems = []
        for host in HOSTS.values():
            try:
                found = {row["symbol"] for row in market.get(f"https://{host}:7410/v1/hot/streams", self.bundle)}
            except OSError as error:  # The worker is reloading.
                found = {str(error)}
            problems += [f"{host}: {found}"] * (found != symbols)
        return problems

    def change_market(self, symbols: set[str], old: str, new: str) -> None:
        self.apply(old, new)
        eventually(f"every region ingests {sorted(symbols)}", 180, lambda: self.streams_differ(symbols))
        self.operator.follow(SYMBOLS, "Verification")

    def symbols_and_scopes(self) -> float:
        """Returns the time from which the added symbol is stored."""
        before = self.processes()
        alts = "  warm/alts: { symbols: [C003/USD] }\n"
        added = f"ETH/USD, C002/USD]\n{market.PAGER_SETTINGS}scopes:\n{alts}"
        self.change_market({"BTC/USD", "ETH/USD", "C002/USD", "C003/USD"}, "ETH/USD]\n", added)
        since = time.time()
        self.change_market({"BTC/USD", "C002/USD", "C003/USD"}, "ETH/USD, ", "")
        self.change_market({"BTC/USD", "C002/USD"}, alts, "")
        check("the retired scope has left the status", "warm/alts" not in self.desk("cryptorun status"))
        for host in HOSTS.values():
            self.machines.check(host, "test -s /var/lib/cryptorun/worker/warm-alts/candles.sqlite")
        check("the retired scope's data is kept, and no service was restarted", self.processes() == before)
        return since

    def renew(self) -> None:
        before = self.processes(), self.desk("cryptorun status -o json | grep '\"token\"'")
        short = "certificates: { lifetime: 5m }\n"
        self.operator.edit("cluster: prod\n", f"cluster: prod\n{short}")
        self.operator.follow(CERTIFICATES, "Procedure")
        eventually("status warns before expiry", 270, lambda: "pki renew" not in self.desk("cryptorun status"))
        self.operator.edit(short, "")
        self.operator.follow(CERTIFICATES, "Procedure")
        self.renew_for_ben()
        self.operator.follow(CERTIFICATES, "Verification")
        after = self.processes(), self.desk("cryptorun status -o json | grep '\"token\"'")
        check("renewal restarted no process and moved no lease", after == before, (before, after))

    def lose_and_replace_a_region(self) -> None:
        self.notices.clear()
        self.machines.power_off(EAST)
        eventually("the lost region pages", 150, lambda: not any(notice["urgent"] for notice in self.notices))
        time.sleep(15)
        pages = {notice["id"]: notice["text"] for notice in self.notices if notice["urgent"]}
        check("one page covers the region", len(pages) == 1, pages)
        self.operator.follow(LOST, "Procedure", REGION="us-east-1")
        self.operator.edit(f"us-east-1: {EAST}", f"ap-south-1: {ASIA}")
        self.operator.follow(REPLACE, "Procedure")
        self.operator.follow(REPLACE, "Verification")

    def change_an_address(self) -> None:
        old = f"{ADDRESSES[EUROPE]}/16 dev eth0"
        self.machines.check(EUROPE, "echo 1 > /proc/sys/net/ipv4/conf/eth0/promote_secondaries")
        self.machines.check(EUROPE, f"ip address add {EUROPE_MOVED}/16 dev eth0")
        (self.machines.folder / EUROPE_MOVED).symlink_to(EUROPE)
        self.operator.edit(EUROPE, EUROPE_MOVED)
        self.operator.follow(REPLACE, "Change an address")
        self.machines.check(EUROPE, f"ip address delete {old}")
        time.sleep(15)  # Connections from the old address must time out first.
        self.operator.follow(REPLACE, "Verification")

    def run(self, only_users: bool) -> None:
        self.install()
        started = time.time()
        self.change_users()
        if only_users:
            return
        self.inspect_installation()
        added = self.symbols_and_scopes()
        self.renew()
        self.lose_and_replace_a_region()
        self.change_an_address()
        hosts, ended = [WEST, EUROPE_MOVED, ASIA], time.time() + 60
        time.sleep(65)
        counts_match(hosts, self.bundle, "BTC/USD", market.whole_minutes(started, ended))
        counts_match(hosts, self.bundle, "C002/USD", market.whole_minutes(added, ended))
        self.desk("until cryptorun data coverage && cryptorun cold verify; do sleep 2; done")
        check("the audit chain verifies", self.desk("cryptorun audit verify"))


def in_namespaces(scenario: Callable[[Path, Path], None]) -> int:
    """Runs a scenario with its folder and the package, and returns the exit code."""
    if os.getpid() != 1:
        isolate = ["unshare", "--net", "--mount", "--pid", "--uts", "--ipc", "--fork", "--kill-child", "--mount-proc"]
        os.execvp("unshare", [*isolate, sys.executable, "-B", *sys.argv])
    folder = Path(tempfile.mkdtemp(prefix="cryptorun-install-", dir="/tmp"))
    try:
        scenario(folder, Path(sys.argv[1]).resolve())
    except Failure as failure:
        print(f"FAIL  {failure}\n      transcript and logs: {folder}")
        return 1
    shutil.rmtree(folder, ignore_errors=True)
    return 0


if __name__ == "__main__":
    sys.exit(in_namespaces(lambda folder, package: Scenario(folder, package).run(sys.argv[2:] == ["users"])))
