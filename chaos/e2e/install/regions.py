"""Installs the three regions of docs/kubernetes.md on a real kubelet.

It needs root, the image beside the package, and the tools that `.ci/jobs` puts into target/kubernetes. The documented
deployment file gains the simulated venue, a pager, and resource requests that fit one small machine.
"""

import os
import shutil
import subprocess
from pathlib import Path

import market
from kubelet import PAUSE_IMAGE, TOOLS, Cluster
from machines import ADDRESSES, Machines, shell
from manual import DOCS, Operator, section
from run import HOSTS, check

PAGE = "kubernetes.md"
EXAMPLES = DOCS.parent / "examples/kubernetes"
REGIONS = list(HOSTS)
IMAGE_BYTES_MAX = 50_000_000
SMALL = "{ resources: { requests: { cpu: 10m } } }"


def yaml_of(heading: str) -> str:
    return section(PAGE, heading).split("```yaml\n")[1].split("```")[0]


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


class Regions:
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
            for claim in ("data-cryptorun-node-0", "data-cryptorun-worker-0", "backups", "scanner", "signals"):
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

    def settle(self) -> None:
        for region in REGIONS:
            self.cluster.kubectl(region, "rollout status statefulset cryptorun-node cryptorun-worker --timeout 3m")
        self.desk("until cryptorun status --check; do sleep 2; done")

    def containers(self, selector: str = "app.kubernetes.io/name=cryptorun") -> list[str]:
        pods = [it for region in REGIONS for it in self.cluster.get(region, f"pods --selector {selector}")["items"]]
        return [it["containerID"] for pod in pods for it in pod["status"]["containerStatuses"]]
