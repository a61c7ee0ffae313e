"""Follows the operations in docs/kubernetes.md under load, and checks that none loses a trade or pages.

python3 chaos/e2e/install/kubernetes.py target/packages/cryptorun_*.deb
"""

import json
import os
import re
import signal
import socket
import ssl
import subprocess
import sys
import time
from pathlib import Path
from urllib.parse import quote

import market
from machines import Failure
from regions import PAGE, REGIONS, Regions, processes
from run import HOSTS, check, counts_match, eventually, in_namespaces

PROMETHEUS = "127.0.0.1:9090"
PAGES = 'max_over_time(ALERTS{severity="page", alertstate="firing"}[1h])'


def query(expression: str) -> list[object]:
    return list(market.get(f"http://{PROMETHEUS}/api/v1/query?query={quote(expression)}")["data"]["result"])


class Operations(Regions):
    def start_prometheus(self) -> None:
        settings = self.machines.path("desk", "deploy/prometheus/prometheus.yaml")
        options = [f"--config.file={settings}", f"--web.listen-address={PROMETHEUS}", "--storage.tsdb.path=/run/tsdb"]
        with (self.machines.folder / "prometheus.log").open("w") as log:
            subprocess.Popen(["prometheus", *options], stderr=log)

    def restart(self) -> None:
        before = self.containers()
        for region in REGIONS:
            self.operator.follow(PAGE, "Restart or upgrade a region", REGION=region)
        check("every pod was replaced", not set(before) & set(self.containers()))

    def certificates(self) -> set[bytes]:
        """Returns the certificates that the servers present."""
        tls = ssl.create_default_context(cafile=self.bundle / "ca.pem")
        tls.load_cert_chain(self.bundle / "cert.pem", self.bundle / "key.pem")
        found = set()
        for host in HOSTS.values():
            for port in (7400, 7410):
                with tls.wrap_socket(socket.create_connection((host, port), 10), server_hostname=host) as connection:
                    found.add(connection.getpeercert(binary_form=True) or b"")
        return found

    def rotate(self) -> None:
        before, old = self.containers(), self.certificates()
        # A pod keeps its key for as long as its enrollment does.
        self.desk("rm deploy/hosts/us-east-1/node/enrollment.pem deploy/hosts/us-east-1/worker/enrollment.pem")
        self.operator.follow(PAGE, "Renew certificates")
        eventually(
            "all servers present their new certificates, two with new keys", 180, lambda: old & self.certificates()
        )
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

    def helm(self, values: str, secrets: str, options: str = "") -> tuple[int, str]:
        """Upgrades us-east-1 with the values and the keys of these regions."""
        files = f"-f deploy/hosts/{values}/values.yaml -f deploy/hosts/{secrets}/secrets.yaml"
        return self.machines.run(
            "desk", f"helm upgrade cryptorun deploy/chart --kube-context us-east-1 {files} {options}", {}
        )

    def check_chart(self) -> None:
        """Tries files of a wrong region, then gives a worker a label, a larger volume and a Secret like cert-manager's."""
        region = "us-east-1"
        for values, reason in ((region, "secrets.yaml is for eu-west-1"), ("eu-west-1", "this release runs us-east-1")):
            code, output = self.helm(values, "eu-west-1")
            check(f"the chart refuses: {reason}", code != 0 and reason in output, output)
        check("the NetworkPolicy exists", self.cluster.get(region, "networkpolicy cryptorun")["spec"]["ingress"])
        doctor = self.desk(f"kubectl --context {region} exec cryptorun-worker-0 -- cryptorun doctor")
        check("the worker reaches its node through the Service", "admin API at cryptorun:7400" in doctor, doctor)

        # `rollout restart` has left an annotation in the first StatefulSet, which the chart does not have.
        for size, restarts in (("150Gi", 1), ("200Gi", 0)):
            before = self.containers()
            self.cluster.kubectl(region, "delete statefulset cryptorun-worker --cascade=orphan")
            code, output = self.helm(region, region, f"--set worker.storage={size}")
            self.settle()
            new = set(self.containers()) - set(before)
            check(f"a StatefulSet of {size} restarts {restarts} pods", code == 0 and len(new) == restarts, output)

        identity = f"spiffe://cryptorun/cryptorun/prod/worker/{region}/w-{region}"
        self.desk(f"cryptorun pki issue deploy/ca {identity} issued --host {HOSTS[region]}")
        files = {"tls.crt": "cert.pem", "tls.key": "key.pem", "ca.crt": "ca.pem"}
        options = " ".join(f"--from-file {key}=issued/{path}" for key, path in files.items())
        self.desk(f"kubectl --context {region} create secret generic issued {options}")
        own = "worker.storage=200Gi,worker.existingSecret.name=issued,worker.podLabels.team=quant"
        code, output = self.helm(region, region, f"--set {own}")
        self.settle()
        kept = list(self.cluster.get(region, "secret cryptorun-worker")["data"])
        check("the worker runs with the existing Secret", code == 0 and kept == ["crl.pem"], (output, kept))
        check("its pod has the label", len(self.containers("team=quant")) == 1)

    def run(self) -> None:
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
        for symbol in ("BTC/USD", "ETH/USD"):
            counts_match(list(HOSTS.values()), self.bundle, symbol, minutes, seconds=180)
        self.desk("until cryptorun data coverage && cryptorun cold verify; do sleep 2; done")
        check("the cluster paged nobody", not [it for it in self.notices if it["urgent"]], self.notices)
        check("Prometheus scraped all six processes", len(query("up == 1")) == 6, query("up"))
        check("no alerting rule paged", not query(PAGES), query(PAGES))

        self.operator.follow(PAGE, "Work on a stopped process's files")
        check("the cluster's state was copied out", self.machines.path("desk", "cluster.backup").stat().st_size > 0)
        check("the worker runs again", market.get(f"https://{HOSTS['us-east-1']}:7410/health", self.bundle)["scopes"])
        self.check_chart()
        self.cluster.kubectl("eu-west-1", "scale statefulset cryptorun-node cryptorun-worker --replicas 0")
        eventually("a region without pods does page", 180, lambda: not any(it["urgent"] for it in self.notices))
        eventually("and so do the alerting rules", 180, lambda: not query(PAGES))


if __name__ == "__main__":
    sys.exit(in_namespaces(lambda folder, package: Operations(folder, package).run()))
