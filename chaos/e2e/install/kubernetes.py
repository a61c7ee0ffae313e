"""Follows docs/kubernetes.md on a real kubelet, under load.

    python3 chaos/e2e/install/kubernetes.py target/packages/cryptorun_*.deb operations|leases

It needs root, the image beside the package, and the tools that `.ci/jobs` puts into target/kubernetes. The documented
deployment file gains the simulated venue, a pager, and resource requests that fit one small machine.
"""

import json
import os
import random
import re
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import time
import urllib.request
from pathlib import Path
from urllib.parse import quote

import market
from copies import Copies, Copy, container_of
from kubelet import PAUSE_IMAGE, TOOLS, Cluster
from machines import ADDRESSES, Failure, Machines, shell
from manual import DOCS, Operator, section
from run import HOSTS, SYMBOLS, check, eventually, in_namespaces

PAGE = "kubernetes.md"
EXAMPLES = DOCS.parent / "examples/kubernetes"
REGIONS = list(HOSTS)
IMAGE_BYTES_MAX = 50_000_000
MOVES, KILL_EVERY = 100, 5
MOVE_SECONDS = 120
PROMETHEUS = "127.0.0.1:9090"
PAGES = 'max_over_time(ALERTS{severity="page", alertstate="firing"}[1h])'
SMALL = "{ resources: { requests: { cpu: 10m } } }"
# The shipped limits allow three automatic moves a day, a minute after each loss.
FREQUENT_MOVES = "limits: { cooldown: 1s, daily_budget: 1000 }\n"


def yaml_of(heading: str) -> str:
    return section(PAGE, heading).split("```yaml\n")[1].split("```")[0]


def query(expression: str) -> list[object]:
    return list(market.get(f"http://{PROMETHEUS}/api/v1/query?query={quote(expression)}")["data"]["result"])


def build_images(folder: Path, image: Path) -> list[Path]:
    """Builds the example's image, and stand-ins for the public images that it and the kubelet would pull."""
    buildah = f"buildah --root {folder}/store --runroot {folder}/buildah --storage-driver vfs"
    build = f"{buildah} build --quiet --isolation chroot --pull-never"
    base = folder / "base"
    for path in ("bin", "lib", "lib64"):
        (base / path).mkdir(parents=True)
    shutil.copy(TOOLS / "debian/bin/busybox", base / "bin")
    for applet in ("sh", "sleep", "cat", "mv", "httpd", "wget", "env", "timeout"):
        (base / "bin" / applet).symlink_to("busybox")
    libraries = subprocess.check_output(["ldd", folder / "package/usr/bin/cryptorun"], text=True)
    shell(f"cp --parents --dereference {' '.join(it for it in libraries.split() if it.startswith('/'))} {base}")
    (base / "Containerfile").write_text('FROM scratch\nCOPY . /\nENV PATH=/usr/bin:/bin\nCMD ["sleep", "1000000"]\n')
    shell(f"{buildah} pull --quiet oci-archive:{image} >/dev/null; {build} --tag {PAUSE_IMAGE} {base} >/dev/null")
    shell(f"{build} --build-arg BASE={PAUSE_IMAGE} --tag localhost/scanner:1 {EXAMPLES} >/dev/null")
    names = {PAUSE_IMAGE: PAUSE_IMAGE, "busybox:stable": PAUSE_IMAGE, "localhost/scanner:1": "localhost/scanner:1"}
    archives = [folder / f"image-{number}.tar" for number in range(len(names))]
    for archive, (name, source) in zip(archives, names.items(), strict=True):
        shell(f"{buildah} push --quiet {source} docker-archive:{archive}:{name}")
    return [image, *archives]


def processes() -> dict[int, dict[str, str]]:
    """Returns the status fields of every process in a container."""
    found = {}
    for path in Path("/proc").glob("[0-9]*/status"):
        try:
            fields = {
                key: value.strip() for key, _, value in (it.partition(":") for it in path.read_text().split("\n"))
            }
        except OSError:
            continue
        if len(fields["NSpid"].split()) > 1:
            found[int(path.parent.name)] = fields
    return found


class Scenario:
    def __init__(self, folder: Path, package: Path) -> None:
        (image,) = package.parent.glob("*.oci.tar")
        size = image.stat().st_size
        check(f"the image has {size / 1e6:.1f} MB", size <= IMAGE_BYTES_MAX)
        shell(f"dpkg-deb --extract '{package}' '{folder}/package'")
        images = build_images(folder, image)
        self.machines = Machines(folder, ["desk", "ben.desk"])
        self.operator = Operator(self.machines)
        self.bundle = self.machines.path("desk", "deploy/users/ana")
        for desk in self.machines.pids:
            self.machines.check(desk, f"dpkg --install '{package}'")
        self.cluster = Cluster(folder / "kubernetes", REGIONS, images)
        for tool in ("helm", "kubectl"):
            (folder / "bin" / tool).symlink_to(TOOLS / "conda/bin" / tool)
        self.desk(f"mkdir .kube examples; cp {self.cluster.kubeconfig} .kube/config; cp -r '{EXAMPLES}' examples")
        market.start_venue(folder / "package/usr/bin/cryptorun")
        self.notices = market.start_pager()

    def desk(self, command: str) -> str:
        return self.machines.check("desk", command)

    def install(self, added: str = "") -> None:
        written = yaml_of("Install three regions")
        written = written.replace("kubernetes:\n", f"kubernetes:\n  node: {SMALL}\n  worker: {SMALL}\n")
        written = written.replace("\nworker:\n", f"\nworker:\n  {market.VENUES}\n")
        self.machines.path("desk", "deploy.yaml").write_text(written + market.PAGER_SETTINGS + added)
        for region in REGIONS:
            for claim in ("data-cryptorun-node-0", "data-cryptorun-worker-0", "backups"):
                self.cluster.add_volume(region, claim)
            spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
            self.cluster.create("v1", "PersistentVolumeClaim", {"name": "backups", "namespace": region}, spec=spec)
        self.operator.follow(PAGE, "Install three regions")
        for region, host in HOSTS.items():
            self.cluster.add_load_balancer(region, "cryptorun", ADDRESSES[host])
        self.operator.follow(PAGE, "Start the cluster")
        self.operator.follow("install.md", "5. Invite the other users")
        found = {pid: it for pid, it in processes().items() if it["Name"] == "cryptorun"}
        users = {it["Uid"].split()[1] for it in found.values()}
        check("all six processes run as user 65532", users == {"65532"} and len(found) >= 6, users)
        roots = [Path(f"/proc/{pid}/root") for pid in found]
        check("their root is read-only", all(os.statvfs(it).f_flag & os.ST_RDONLY for it in roots))
        check("the image has only the program", all(os.listdir(it / "usr/bin") == ["cryptorun"] for it in roots))

    def start_prometheus(self) -> None:
        settings = self.machines.path("desk", "deploy/prometheus/prometheus.yaml")
        options = [f"--config.file={settings}", f"--web.listen-address={PROMETHEUS}", "--storage.tsdb.path=/run/tsdb"]
        with (self.machines.folder / "prometheus.log").open("w") as log:
            subprocess.Popen(["prometheus", *options], stderr=log)

    def settle(self) -> None:
        for region in REGIONS:
            self.cluster.kubectl(region, "rollout status statefulset cryptorun-node cryptorun-worker --timeout 3m")
        self.desk("until cryptorun status --check; do sleep 2; done")

    def containers(self, selector: str = "app.kubernetes.io/name=cryptorun") -> list[str]:
        pods = [it for region in REGIONS for it in self.cluster.get(region, f"pods --selector {selector}")["items"]]
        return [it["containerID"] for pod in pods for it in pod["status"]["containerStatuses"]]

    def restart(self) -> None:
        before = self.containers()
        for region in REGIONS:
            self.operator.follow(PAGE, "Restart or upgrade a region", REGION=region)
        check("every pod was replaced", not set(before) & set(self.containers()))

    def stale_certificates(self) -> list[str]:
        """Returns the servers that present another certificate than their bundle's."""
        tls = ssl.create_default_context(cafile=self.bundle / "ca.pem")
        tls.load_cert_chain(self.bundle / "cert.pem", self.bundle / "key.pem")
        stale = []
        for region, host in HOSTS.items():
            for role, port in (("node", 7400), ("worker", 7410)):
                wanted = self.machines.path("desk", f"deploy/hosts/{region}/{role}/cert.pem").read_text()
                with tls.wrap_socket(socket.create_connection((host, port), 10), server_hostname=host) as connection:
                    if connection.getpeercert(binary_form=True) != ssl.PEM_cert_to_DER_cert(wanted):
                        stale.append(f"{region} {role}")
        return stale

    def rotate(self) -> None:
        before = self.containers()
        # A renewal keeps each key that it finds.
        self.desk("rm deploy/hosts/us-east-1/node/key.pem deploy/hosts/us-east-1/worker/key.pem")
        self.operator.follow(PAGE, "Renew certificates")
        eventually("all servers present their new certificates, two with new keys", 180, self.stale_certificates)
        check("the rotation restarted no container", self.containers() == before)

    def delete_pods(self) -> None:
        (leader,) = (region for region, host in HOSTS.items() if self.is_leader(host))
        self.cluster.kubectl(leader, "delete pod cryptorun-node-0")
        others = [host for region, host in HOSTS.items() if region != leader]
        check("another node leads after the leader's pod is deleted", any(map(self.is_leader, others)))
        self.settle()
        self.cluster.kubectl("us-east-1", "delete pod cryptorun-worker-0")
        self.settle()
        endings = re.findall(r" vacant .*", self.desk("cryptorun audit list --subject warm/global"))
        check("each stopped worker released its lease", [("released" in it) for it in endings] == [True] * 2, endings)

    def kill_pods(self) -> None:
        """Deletes the writer's pods by force, so that their successors may start beside them, and then kills them."""
        self.cluster.kubectl("us-east-1", "delete pod cryptorun-node-0 cryptorun-worker-0 --force --grace-period 0")
        time.sleep(5)
        self.settle()
        before = self.containers()
        for pid, fields in processes().items():
            settings = Path(f"/proc/{pid}/root/etc/cryptorun").glob("[nw]*.yaml")
            if fields["NSpid"].split()[-1] == "1" and any("\nregion: us-east-1" in it.read_text() for it in settings):
                os.kill(pid, signal.SIGKILL)
        eventually("two killed containers restart", 60, lambda: len(set(self.containers()) - set(before)) != 2)
        self.settle()

    def is_leader(self, host: str) -> bool:
        return bool(market.get(f"https://{host}:7400/health", self.bundle)["leader"])

    def evict(self) -> None:
        """Evicts both pods of a region, as a drain would."""

        def refusal(role: str) -> str:
            body = json.dumps(
                {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": f"cryptorun-{role}-0"}}
            )
            path = f"/api/v1/namespaces/eu-west-1/pods/cryptorun-{role}-0/eviction"
            try:
                self.cluster.run("kubectl", "create", "--raw", path, "--filename", "-", text=body)
            except Failure as failure:
                return str(failure)
            return ""

        first, second = refusal("node"), refusal("worker")
        check("the budget delays the second eviction", not first and "disruption budget" in second, (first, second))
        self.settle()

    def operations(self) -> None:
        self.install()
        self.start_prometheus()
        # Only whole minutes are compared, so the faults begin with one.
        started = time.time()
        time.sleep(60 - started % 60)
        self.restart()
        self.rotate()
        self.delete_pods()
        self.kill_pods()
        self.evict()
        self.operator.follow(PAGE, "Backups")
        minutes = market.whole_minutes(started, time.time() + 60)
        time.sleep(max(0, minutes.stop / 1000 + 5 - time.time()))
        self.counts_match(minutes)
        check("the cluster paged nobody", not [it for it in self.notices if it["urgent"]], self.notices)
        check("Prometheus scraped all six processes", len(query("up == 1")) == 6, query("up"))
        check("no alerting rule paged", not query(PAGES), query(PAGES))

        self.operator.follow(PAGE, "Work on a stopped process's files")
        check("the cluster's state was copied out", self.machines.path("desk", "cluster.backup").stat().st_size > 0)
        check("the worker runs again", market.get(f"https://{HOSTS['us-east-1']}:7410/health", self.bundle)["scopes"])
        self.cluster.kubectl("eu-west-1", "scale statefulset cryptorun-node cryptorun-worker --replicas 0")
        eventually("a region without pods does page", 180, lambda: not any(it["urgent"] for it in self.notices))
        eventually("and so do the alerting rules", 180, lambda: not query(PAGES))

    def counts_match(self, minutes: range) -> None:
        def problems() -> list[str]:
            pairs = [(host, symbol) for host in HOSTS.values() for symbol in ("BTC/USD", "ETH/USD")]
            return [
                it for at, of in pairs for it in market.miscounted_minutes(at, self.bundle, "warm/global", of, minutes)
            ]

        count = sum(len(market.venue_trades(it, minutes)) for it in ("BTC/USD", "ETH/USD"))
        eventually(f"each region has all {count} trades of {len(minutes)} minutes once", 180, problems)
        self.desk("until cryptorun data coverage && cryptorun cold verify; do sleep 2; done")

    def switch(self, scope: str, region: str) -> None:
        request = f"cryptorun replication switchover --tier {scope} --to {region} --execute --no-wait --reason test"
        code, output = self.machines.run("desk", request)
        if code != 6:
            raise Failure(f"{request}: exit {code}: {output}")
        number = re.findall(r"P-\d+", output)[0]
        self.machines.check("ben.desk", f"cryptorun replication approve {number} --yes --wait")

    def serving_regions(self) -> list[str]:
        """Returns the regions whose Service answers, each with the agent's word on the lease."""
        found = []
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        for region in REGIONS:
            address = self.cluster.get(region, "service signals")["spec"]["clusterIP"]
            try:
                found.append(f"{region} {json.load(opener.open(f'http://{address}/', timeout=2))['held']}")
            except OSError:
                continue
        return found

    def sidecar(self) -> None:
        for region in REGIONS:
            self.operator.follow(PAGE, "Your own server with a sidecar", REGION=region)
        for region in ("us-east-1", "eu-west-1"):
            if region != "us-east-1":
                self.switch("app/signals", region)
            self.only_serves(region)

    def only_serves(self, region: str) -> None:
        def problems() -> object:
            return (found := self.serving_regions()) != [f"{region} True"] and [found]

        eventually(f"only the Service of {region} answers", 90, problems)

    def leases(self) -> None:
        self.install(FREQUENT_MOVES)
        scopes = yaml_of("Your own container").replace("mode: auto", "mode: auto, detection: 5s")
        self.operator.edit("\nkubernetes:\n", f"\n{scopes}kubernetes:\n")
        self.operator.follow(SYMBOLS, "Procedure")
        self.sidecar()
        copies = Copies()
        for region in REGIONS:
            self.operator.follow(PAGE, "Your own container", REGION=region)
        eventually("the program runs", 60, lambda: not copies.running)
        self.process_one(copies)
        before = self.containers("app=scanner")
        self.desk("cryptorun pki renew")
        for region in REGIONS:
            self.desk(f"kubectl --context {region} apply -f deploy/services/scanner@{region}/secret.yaml")
        reloaded = "logs deployment/scanner"
        eventually(
            "each wrapper loads its renewed certificate",
            180,
            lambda: [it for it in REGIONS if "tls material reloaded" not in self.cluster.kubectl(it, reloaded)],
        )
        check("the renewal restarted no container", self.containers("app=scanner") == before)
        self.move(copies)

    def process_one(self, copies: Copies) -> None:
        (holder,) = copies.running
        inside = ["kubectl", "--context", holder.region, "exec", "deployment/scanner", "--", "sh", "-c"]
        self.cluster.run(*inside, "sleep 1 >/dev/null 2>&1 &")
        time.sleep(3)
        zombies = [it for it in processes().values() if it["State"].startswith("Z") and it["Name"] == "sleep"]
        check("process 1 collects an orphan", not zombies, zombies)
        self.cluster.run(
            *inside, "CRYPTORUN_LEASE_REGION=none CRYPTORUN_FENCING_TOKEN=0 timeout 1 /usr/bin/scan >/dev/null 2>&1"
        )
        check("the watcher sees a copy that was started without the lease", copies.overlaps)
        eventually("that copy has ended", 30, lambda: len(copies.running) != 1)
        copies.overlaps.clear()
        copies.history = [holder]

    def move(self, copies: Copies) -> None:
        choice, started = random.Random(1), time.monotonic()
        for number in range(1, MOVES + 1):
            (holder,) = copies.running
            if number % KILL_EVERY:
                self.switch("app/scanner", choice.choice([it for it in REGIONS if it != holder.region]))
                self.wait_for_move(copies, holder)
            else:
                self.kill(copies, holder, is_crash=number % (2 * KILL_EVERY) == 0)
            if copies.overlaps:
                raise Failure(f"move {number}: copies ran at once: {copies.overlaps}")
            if number % 10 == 0:
                print(f"note  {number} moves in {time.monotonic() - started:.0f} s", flush=True)
        tokens = [it.token for it in copies.history]
        check(f"{MOVES} moves, and never two copies at once", not copies.overlaps and len(tokens) > MOVES, tokens)
        check("each copy had a higher token", tokens == sorted(set(tokens)), tokens)

    def kill(self, copies: Copies, holder: Copy, is_crash: bool) -> None:
        """Removes the holder's pod until the program has moved. A crash gives it no time to release the lease."""
        inside = [it for it in processes() if is_in(it, holder.container)]
        if is_crash:
            # A stopped process 1 forwards no SIGTERM. Killing it before the pod's removal would restart the container.
            os.kill(min(inside), signal.SIGSTOP)
        self.cluster.kubectl(holder.region, "scale deployment scanner --replicas 0")
        if is_crash:
            os.kill(min(inside), signal.SIGKILL)
        self.wait_for_move(copies, holder)
        self.cluster.kubectl(holder.region, "scale deployment scanner --replicas 1")
        self.cluster.kubectl(holder.region, "rollout status deployment scanner --timeout 2m")
        ready = f"cryptorun replication switchover --tier app/scanner --to {holder.region}"
        self.desk(f"until {ready}; do sleep 0.5; done")

    @staticmethod
    def wait_for_move(copies: Copies, holder: Copy) -> None:
        deadline = time.monotonic() + MOVE_SECONDS
        while not any(it.region != holder.region for it in copies.running):
            if time.monotonic() > deadline:
                raise Failure(f"the program did not leave {holder.region}")
            time.sleep(0.05)


def is_in(pid: int, container: str) -> bool:
    try:
        return container_of(pid) == container
    except OSError:
        return False


def run(folder: Path, package: Path) -> None:
    part = {"operations": Scenario.operations, "leases": Scenario.leases}[sys.argv[2]]
    part(Scenario(folder, package))


if __name__ == "__main__":
    sys.exit(in_namespaces(run))
