"""Checks and measures the clients of a cluster: leases, the read API, imports, Trino, the console and the dashboard.

`fencing` needs Debian's postgresql, `lease-bench` its etcd-server and etcd-client, and `dashboard` its prometheus. The
parts about data and the console need the packages that `.ci/full` installs.
"""

import argparse
import importlib
import sys
from pathlib import Path

from world import Failure

# Each part's module and function, and its default size if it has one.
PARTS: dict[str, tuple[str, str, list[int]]] = {
    "leases": ("leases", "run", []),
    "fencing": ("fencing", "run", [100]),
    "lease-bench": ("lease_bench", "run", [20]),
    "reads": ("reads", "run", []),
    "trino": ("trino", "run", []),
    "factor-bench": ("read_bench", "factors", []),
    "bulk-bench": ("read_bench", "bulk", [30_000_000]),
    "console": ("console", "run", []),
    "console-bench": ("console_bench", "run", [1000]),
    "screenshot": ("console", "screenshot", []),
    "dashboard": ("dashboard", "run", []),
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("part", choices=PARTS)
    parser.add_argument("--program", type=Path, default=Path("target/release/cryptorun"))
    parser.add_argument("--size", type=int, help="the number of faults, hand-overs, rows or symbols")
    options = parser.parse_args()
    module, function, sizes = PARTS[options.part]
    try:
        getattr(importlib.import_module(module), function)(options.program, *[options.size or it for it in sizes])
    except Failure as failure:
        sys.exit(f"FAIL  {failure}")


if __name__ == "__main__":
    main()
