"""Checks and measures the clients of a cluster: leases, the read API, imports, Trino, the console and the dashboard.

`fencing` needs Debian's postgresql, `lease-bench` its etcd-server and etcd-client, and `dashboard` its prometheus. The
parts about data and the console need the packages that `.ci/full` installs. `oracle` needs deltalake and pyarrow, and
for some faults libfaketime and root. `paging` needs the same, and Debian's prometheus-alertmanager. `scan-oracle`,
`research`, `past-universe`, `five-years` and `outside-ca` always need libfaketime.
`backups`, `backup-bench` and `recovery` need MinIO, boto3, blake3 and a program with
the feature `s3`. `failover-bench` needs etcd, PostgreSQL and Patroni.
"""

import argparse
import importlib
import sys
from pathlib import Path

from world import Failure

# Each part's module and function, and its default size if it has one.
PARTS: dict[str, tuple[str, str, list[int]]] = {
    "leases": ("leases", "run", []),
    "jobs": ("jobs", "run", []),
    "one-admin": ("authority", "run_routes", []),
    "unlisted-worker": ("authority", "run_workers", []),
    "copied-deployment": ("team", "run_copy", []),
    "five-years": ("team", "run_years", []),
    "outside-ca": ("team", "run_outside_ca", []),
    "paging": ("paging", "run", []),
    "fencing": ("fencing", "run", [100]),
    "lease-bench": ("lease_bench", "run", [20]),
    "reads": ("reads", "run", []),
    "history": ("history", "run", []),
    "quick-start": ("quick_start", "run", []),
    "research": ("research", "run", []),
    "funding": ("funding", "run", []),
    "past-universe": ("past_universe", "run", []),
    "trino": ("trino", "run", []),
    "recovery": ("backups", "run_runbooks", []),
    "backup-bench": ("backups", "bench", []),
    "factor-bench": ("read_bench", "factors", [1_000]),
    "crash-bench": ("crash_bench", "run", [3_000]),
    "failover-bench": ("failover_bench", "run", [3]),
    "bulk-bench": ("bulk_bench", "run", [30_000_000]),
    "minute-bench": ("minute_bench", "run", [200]),
    "research-bench": ("research_bench", "run", [40]),
    "sparse-bench": ("read_bench", "sparse", [200]),
    "console": ("console", "run", []),
    "market-page": ("market_page", "run", []),
    "operations-pages": ("operations_pages", "run", []),
    "phone": ("phone", "run", []),
    "console-bench": ("console_bench", "run", [1000]),
    "screenshot": ("console", "screenshot", []),
    "market-screenshot": ("market_page", "screenshot", []),
    "readme": ("readme", "run", []),
    "dashboard": ("dashboard", "run", []),
}


def seeds(text: str) -> range:
    first, _, last = text.partition("-")
    return range(int(first), int(last or first) + 1)


def run_oracle(options: argparse.Namespace) -> None:
    import oracle

    faults = None if options.faults is None else [it for it in options.faults.split(",") if it != "none"]
    chosen = oracle.Options(options.program, options.short, options.outage, faults, options.stop_early, options.plan)
    oracle.run(options.seed, chosen)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("part", choices=[*PARTS, "oracle", "scan-oracle", "backups"])
    parser.add_argument("--program", type=Path, default=Path("target/release/cryptorun"))
    parser.add_argument("--size", type=int, help="the number of faults, hand-overs, rows or symbols")
    oracle = parser.add_argument_group("oracle")
    oracle.add_argument("--seed", type=seeds, default="1", help="a seed, or a range such as 1-20; also for other parts")
    oracle.add_argument("--short", action="store_true", help="inject faults for 85 s instead of 175 s")
    oracle.add_argument("--outage", action="store_true", help="inject one or two long faults, and follow the advice")
    oracle.add_argument("--faults", metavar="NAME,...", help="inject these faults instead of drawn ones, or `none`")
    oracle.add_argument("--stop-early", action="store_true", help="end a seed at its first failure")
    oracle.add_argument("--plan", action="store_true", help="only print the schedules")
    oracle.add_argument("--parallel", type=int, default=5, help="the seeds of scan-oracle that run side by side")
    options = parser.parse_args()
    if options.outage and (options.short or options.faults):
        parser.error("--outage draws its own faults, so it excludes --short and --faults")
    try:
        if options.part == "oracle":
            return run_oracle(options)
        if options.part == "scan-oracle":
            from oracle import scan

            return scan.run(options.program, options.seed, options.parallel, options.plan)
        if options.part == "backups":
            importlib.import_module(options.part).run(options.program, options.seed)
            return None
        module, function, sizes = PARTS[options.part]
        getattr(importlib.import_module(module), function)(options.program, *[options.size or it for it in sizes])
    except Failure as failure:
        sys.exit(f"FAIL  {failure}")


if __name__ == "__main__":
    main()
