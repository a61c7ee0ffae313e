"""Replaces a host, whose keys are lost with it, and then installs a host with an outside CA.

python3 chaos/e2e/install/keys.py target/packages/cryptorun_*.deb
"""

import re
import sys

import market
from run import ASIA, WEST, Scenario, check, in_namespaces

REPLACE, RENUMBER, REGION = "runbooks/replace-node.md", "Give the node a new number", "us-west-2"


class Keys(Scenario):
    def replace_host(self) -> None:
        on_host = self.machines.check
        on_host(WEST, "pids=$(cat /run/cryptorun-*.pid); kill -9 $pids; rm /run/cryptorun-*.pid; sleep 1")
        on_host(WEST, "rm -r /etc/cryptorun /var/lib/cryptorun/*")
        self.operator.edit(f"{REGION}: {WEST}", f"{REGION}: {{ address: {WEST}, node_id: 4 }}")
        self.desk("cryptorun deploy render --prune")
        self.desk(f"cryptorun deploy apply --host {REGION}")
        self.operator.follow("runbooks/add-worker.md", "Admit the worker", WORKER=f"{REGION}/w-{REGION}")
        self.operator.follow(REPLACE, RENUMBER, OLD="2", NEW="4", RAFT=f"{WEST}:7401", API=f"{WEST}:7400")
        self.desk("until cryptorun cluster nodes --check && cryptorun replication status --check; do sleep 2; done")
        print("pass  the new host is a member, and its worker has its copies", flush=True)

    def install_with_own_ca(self) -> None:
        settings = f"cluster: other\nhosts: {{ asia: {ASIA} }}\nusers: {{ ana: admin }}\napprovals: 1\n"
        settings += "symbols: [BTC/USD]\ncertificates: { ca: company/ca.pem, crl: company/crl.pem }\n"
        self.machines.path("desk", "other.yaml").write_text(settings + market.VENUE_SETTINGS)
        self.desk("cryptorun pki init company --cluster other --trust-domain cryptorun")
        self.desk(f"cryptorun deploy render other.yaml; scp -r cryptorun_*.deb other/hosts/asia {ASIA}:")
        install = f"ssh {ASIA} 'sudo asia/install ./cryptorun_*.deb'"
        code, output = self.machines.run("desk", install)
        check("install asks for two certificates", code == 6 and len(re.findall("request.pem", output)) == 2, output)
        for role, name in (("node", "1"), ("worker", "w-asia")):
            self.desk(f"ssh {ASIA} cat asia/{role}/request.pem > request.pem")
            identity = f"spiffe://cryptorun/cryptorun/other/{role}/asia/{name}"
            self.desk(f"cryptorun pki sign company {identity} request.pem {role}.pem")
            self.desk(f"ssh {ASIA} 'cat > asia/{role}/cert.pem' < {role}.pem")
        check("it then starts both processes", "are running" in self.desk(install))
        self.desk(f"ssh {ASIA} 'rm asia/*/cert.pem && sudo asia/install'")
        check("no key has left the host", not self.desk("find other/hosts -name key.pem"))

    def run_all(self) -> None:
        self.install()
        self.replace_host()
        self.install_with_own_ca()


if __name__ == "__main__":
    sys.exit(in_namespaces(lambda folder, package: Keys(folder, package).run_all()))
