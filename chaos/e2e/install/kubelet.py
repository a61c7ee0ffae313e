"""A Kubernetes cluster of one machine, inside the scenario's namespaces.

It must start after `Machines`, whose bridge it uses. The host's cgroups and machine-wide kernel settings are read-only
here, so the kubelet cannot change them.
"""

import json
import os
import secrets
import subprocess
import time
from pathlib import Path
from typing import Any

from machines import BRIDGE_ADDRESS, Failure, shell

TOOLS = Path(__file__).resolve().parents[3] / "target/kubernetes"
CLUSTER_DOMAIN = "cluster.local"
API_PORT = 6443
POD_NETWORK, SERVICE_NETWORK = "10.64.0.0/22", "10.65.0.0/24"
PAUSE_IMAGE = "localhost/pause:1"
SOCKET = "/run/containerd/containerd.sock"
START_SECONDS = 240
# The kubelet refuses to start unless it reads these values.
KERNEL_SETTINGS = {
    "vm/overcommit_memory": 1,
    "vm/panic_on_oom": 0,
    "kernel/panic": 10,
    "kernel/panic_on_oops": 1,
    "kernel/keys/root_maxkeys": 1_000_000,
    "kernel/keys/root_maxbytes": 25_000_000,
}
CONTAINERD = """
version = 2
root = "{folder}/containerd"
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "{pause}"
  disable_apparmor = true
  disable_cgroup = true
  restrict_oom_score_adj = true
  stream_server_address = "127.0.0.1"
  cni = {{ bin_dir = "{tools}/debian/usr/lib/cni", conf_dir = "{folder}/cni" }}
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
  runtime_type = "io.containerd.runc.v2"
  options = {{ BinaryName = "{folder}/runtime" }}
"""


def protect_host() -> None:
    """Hides the folders that the kubelet writes to, and makes the host's cgroups and kernel settings read-only."""
    if os.getpid() != 1:
        raise Failure("the kubelet must run in the scenario's namespaces")
    shell("hostname machine")
    for folder in ("/run", "/var/lib", "/var/log", "/usr/libexec"):
        shell(f"mount -t tmpfs tmpfs {folder}")
    shell("mount --make-rshared /var/lib")
    if os.path.ismount("/sys/fs/cgroup/unified"):
        shell("umount /sys/fs/cgroup/unified")
    for path in [*Path("/sys/fs/cgroup").iterdir(), Path("/sys/fs/cgroup")]:
        if os.path.ismount(path):
            shell(f"mount -o remount,bind,ro {path}")
    # Network settings belong to the namespace, and stay writable.
    shell("mount --bind /proc/sys /proc/sys; mount --bind /proc/sys/net /proc/sys/net")
    shell("mount -o remount,bind,ro /proc/sys")
    for number, (name, value) in enumerate(KERNEL_SETTINGS.items()):
        Path(f"/run/setting-{number}").write_text(f"{value}\n")
        shell(f"mount --bind /run/setting-{number} /proc/sys/{name}")
    os.mkfifo("/run/kernel-log")
    # Without a writer, a reader of the pipe would block when it opens it.
    os.open("/run/kernel-log", os.O_RDWR)
    shell("mount --bind /run/kernel-log /dev/kmsg")


def write_runtime(folder: Path) -> Path:
    """Writes a container runtime that leaves cgroups alone."""
    libraries = next((TOOLS / "debian/usr/lib").glob("*-linux-gnu"))
    runtime = folder / "runtime"
    command = f'LD_LIBRARY_PATH={libraries} exec {TOOLS}/debian/usr/bin/crun --cgroup-manager=disabled "$@"'
    runtime.write_text(f"#!/bin/sh\n{command}\n")
    runtime.chmod(0o755)
    return runtime


class Cluster:
    """Has one namespace and one kubectl context for each region."""

    def __init__(self, folder: Path, regions: list[str], images: list[Path]) -> None:
        self.folder = folder
        self.kubeconfig = folder / "kubeconfig"
        path = f"{TOOLS}/conda/bin:{TOOLS}/debian/usr/bin:/usr/sbin:/usr/bin"
        self.environment = {"PATH": path, "HOME": str(folder), "KUBECONFIG": str(self.kubeconfig)}
        folder.mkdir()
        protect_host()
        self._start_runtime()
        self._start_control_plane(regions)
        for image in images:
            self.run("ctr", "--namespace", "k8s.io", "images", "import", str(image))
        self._start_machine()
        for region in regions:
            labels = {"pod-security.kubernetes.io/enforce": "restricted"}
            self.create("v1", "Namespace", {"name": region, "labels": labels})
        self._wait("kubectl", "wait", "node", "machine", "--for", "condition=Ready")

    def run(self, *command: str, text: str | None = None) -> str:
        result = subprocess.run(command, env=self.environment, input=text, capture_output=True, text=True, check=False)
        if result.returncode != 0:
            raise Failure(f"{' '.join(command)}: {result.stderr[-2000:]}")
        return result.stdout

    def kubectl(self, region: str, line: str) -> str:
        return self.run("kubectl", "--context", region, *line.split())

    def get(self, region: str, objects: str) -> Any:
        return json.loads(self.kubectl(region, f"get {objects} --output json"))

    def create(self, version: str, kind: str, metadata: dict[str, Any], **fields: Any) -> None:
        manifest = {"apiVersion": version, "kind": kind, "metadata": metadata, **fields}
        self.run("kubectl", "create", "--filename", "-", text=json.dumps(manifest))

    def add_volume(self, region: str, claim: str) -> None:
        """Provides a folder for a claim, as a storage driver would."""
        path = self.folder / "volumes" / f"{region}-{claim}"
        path.mkdir(parents=True)
        on_machine = {"key": "kubernetes.io/hostname", "operator": "Exists"}
        spec = {
            "capacity": {"storage": "1Ti"},
            "accessModes": ["ReadWriteOnce"],
            "local": {"path": str(path)},
            "claimRef": {"namespace": region, "name": claim},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [on_machine]}]}},
        }
        self.create("v1", "PersistentVolume", {"name": path.name}, spec=spec)

    def add_load_balancer(self, region: str, service: str, address: str) -> None:
        """Gives a Service an external address, as a cloud would."""
        shell(f"ip address add {address}/32 dev lan")
        status = json.dumps({"status": {"loadBalancer": {"ingress": [{"ip": address}]}}}, separators=(",", ":"))
        self.kubectl(region, f"patch service {service} --subresource status --patch {status}")

    def _start(self, program: str, arguments: str) -> None:
        with (self.folder / f"{program}.log").open("w") as log:
            command = [program, *arguments.split()]
            subprocess.Popen(command, cwd=self.folder, env=self.environment, stdout=log, stderr=log)

    def _wait(self, *command: str) -> None:
        deadline = time.monotonic() + START_SECONDS
        while True:
            try:
                self.run(*command)
                return
            except Failure:
                if time.monotonic() > deadline:
                    raise
                time.sleep(2)

    def _write(self, name: str, content: object) -> None:
        (self.folder / name).parent.mkdir(exist_ok=True)
        (self.folder / name).write_text(content if isinstance(content, str) else json.dumps(content))

    def _start_runtime(self) -> None:
        write_runtime(self.folder)
        addresses = {"type": "host-local", "subnet": POD_NETWORK, "routes": [{"dst": "0.0.0.0/0"}]}
        network = {"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "ptp", "ipam": addresses}]}
        self._write("cni/pods.conflist", network)
        self._write("containerd.toml", CONTAINERD.format(folder=self.folder, tools=TOOLS, pause=PAUSE_IMAGE))
        self._start("containerd", "--config containerd.toml")

    def _start_control_plane(self, regions: list[str]) -> None:
        token, authority = secrets.token_hex(), f"{self.folder}/pki/apiserver.crt"
        server = {"server": f"https://{BRIDGE_ADDRESS}:{API_PORT}", "certificate-authority": authority}
        contexts = [{"name": it, "context": {"cluster": "test", "user": "admin", "namespace": it}} for it in regions]
        access = {
            "clusters": [{"name": "test", "cluster": server}],
            "users": [{"name": "admin", "user": {"token": token}}],
        }
        self._write("kubeconfig", {"kind": "Config", "current-context": regions[0], "contexts": contexts, **access})
        self.kubeconfig.chmod(0o600)
        self._write("tokens.csv", f"{token},admin,admin,system:masters\n")
        self._write("accounts.key", self.run("openssl", "genrsa", "2048"))
        files = ["-keyout", f"{self.folder}/client.key", "-out", f"{self.folder}/client.crt"]
        self.run(
            "openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/O=system:masters/CN=api", *files
        )
        self._start("etcd", "--data-dir /var/lib/etcd")
        self._start(
            "kube-apiserver",
            f"""--etcd-servers http://localhost:2379 --cert-dir pki --token-auth-file tokens.csv
            --bind-address {BRIDGE_ADDRESS} --advertise-address {BRIDGE_ADDRESS} --secure-port {API_PORT}
            --authorization-mode RBAC --service-cluster-ip-range {SERVICE_NETWORK}
            --kubelet-preferred-address-types InternalIP --service-account-issuer https://kubernetes.default.svc
            --kubelet-client-certificate client.crt --kubelet-client-key client.key
            --service-account-key-file accounts.key --service-account-signing-key-file accounts.key""",
        )
        self._wait("kubectl", "get", "--raw", "/readyz")
        alone = "--kubeconfig kubeconfig --leader-elect=false --secure-port 0"
        self._start("kube-scheduler", alone)
        self._start("kube-controller-manager", f"{alone} --service-account-private-key-file accounts.key")

    def _start_machine(self) -> None:
        zones = {CLUSTER_DOMAIN: "kubernetes {\n    kubeconfig kubeconfig\n  }", ".": "hosts /etc/hosts"}
        servers = (f"{zone}:53 {{\n  bind {BRIDGE_ADDRESS}\n  {plugin}\n}}\n" for zone, plugin in zones.items())
        self._write("Corefile", "".join(servers))
        self._start("coredns", "-conf Corefile")
        kubelet = {
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "kind": "KubeletConfiguration",
            "address": BRIDGE_ADDRESS,
            "containerRuntimeEndpoint": f"unix://{SOCKET}",
            "authentication": {"x509": {"clientCAFile": f"{self.folder}/client.crt"}},
            "clusterDNS": [BRIDGE_ADDRESS],
            "clusterDomain": CLUSTER_DOMAIN,
            "resolvConf": "",
            "protectKernelDefaults": True,
            "cgroupsPerQOS": False,
            "enforceNodeAllocatable": [],
            # After a forced deletion the kubelet may try to resize the pod, and crashes because it has no cgroup.
            "featureGates": {"InPlacePodVerticalScaling": False},
            "oomScoreAdj": 0,
            "failSwapOn": False,
            "makeIPTablesUtilChains": False,
            # A full disk of the host must neither evict pods nor delete images that cannot be pulled again.
            "localStorageCapacityIsolation": False,
            "evictionHard": {"memory.available": "1Mi"},
            "imageGCHighThresholdPercent": 100,
        }
        # kube-proxy can only redirect a connection that has a route.
        shell(f"ip route add {SERVICE_NETWORK} dev lan")
        self._write("kubelet.json", kubelet)
        self._start("kubelet", f"--config kubelet.json --kubeconfig kubeconfig --node-ip {BRIDGE_ADDRESS}")
        self._start(
            "kube-proxy",
            f"""--kubeconfig kubeconfig --proxy-mode nftables --cluster-cidr {POD_NETWORK} --oom-score-adj 0
            --conntrack-max-per-core 0 --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0""",
        )
