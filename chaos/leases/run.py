"""Checks application leases with real processes, and measures them beside etcd.

`fencing` needs Debian's postgresql, and `bench` its etcd-server and etcd-client.
"""

import argparse
import sys
from pathlib import Path

import bench
import fencing
import usage
from world import Failure


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("part", choices=["usage", "fencing", "bench"])
    parser.add_argument("--program", type=Path, default=Path("target/release/cryptorun"))
    parser.add_argument("--rounds", type=int, help="faults (default 100), or hand-overs (default 20)")
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    try:
        if options.part == "usage":
            usage.run(options.program)
        elif options.part == "fencing":
            fencing.run(options.program, options.rounds or 100, options.seed)
        else:
            bench.run(options.program, options.rounds or 20)
    except Failure as failure:
        sys.exit(f"FAIL  {failure}")


if __name__ == "__main__":
    main()
