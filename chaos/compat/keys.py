"""Upgrades a released cluster whose keys are all in `deploy/`, and replaces them by the upgrade runbook.

PYTHONPATH=chaos/e2e/clients python3 chaos/compat/keys.py RELEASED PROGRAM
"""

import re
import shutil
import sys
from pathlib import Path

from team import EUROPE, ROLES, team
from world import REGIONS, Failure, check, wait_for


def run(released: Path, program: Path) -> None:
    with team(program) as world:
        world.program = world.folder / "released/cryptorun"
        world.program.parent.mkdir()
        world.program.symlink_to(released.resolve())
        world.install()
        copy = shutil.copytree(world.folder / "deploy", world.folder / "copy")
        old = [copy / f"hosts/{EUROPE}/worker", copy / f"services/scanner@{EUROPE}"]
        check("the copy of a worker's key reads resident rows", world.reads_resident_rows(*keys_in(old[0])))

        world.program = program.resolve()
        world.restart_on(0)
        world.until("cryptorun status | grep 'new keys'")
        world.run("cryptorun deploy render")
        check("deploy/ has no key of a host", not list(world.folder.glob("deploy/hosts/*/*/key.pem")))
        world.run("cryptorun user renew deploy/users/ben && cryptorun whoami", by="ben")
        world.copy_bundles()
        world.stop([f"scanner {it}" for it in REGIONS])
        world.start_programs()
        for region in REGIONS:
            for role in ROLES:
                world.stop([f"{role} {region}"])
                world.start_process(role, region)
            world.until("cryptorun cluster status --check")
        world.until("cryptorun status | grep 'approve R-'")
        rule = re.findall(r"approve (R-\d+)", world.run("cryptorun status"))[0]
        for user in ("ana", "ben"):
            world.run(f"cryptorun replication approve {rule} --yes", by=user, codes=(0, 6))
        world.until("cryptorun status --check")
        wait_for("refusal of the old keys", lambda: not any(world.reads_resident_rows(*keys_in(it)) for it in old))
        refused = world.attempt(f"cryptorun whoami --context {old[1]}")
        check("after one approval, the old keys give nothing", refused.returncode == 3, refused)
        (ben,) = world.folder.glob("ben/cryptorun/users/*")
        check("ben still reads resident rows", world.reads_resident_rows(*keys_in(ben)))
        world.restart_on(0)
        world.until("test -f scanner.beat && cryptorun status --check")
        print("pass  the hosts restart with their new keys")


def keys_in(folder: Path) -> tuple[Path, Path]:
    return folder / "cert.pem", folder / "key.pem"


if __name__ == "__main__":
    try:
        run(Path(sys.argv[1]), Path(sys.argv[2]))
    except Failure as failure:
        sys.exit(f"FAIL  {failure}")
