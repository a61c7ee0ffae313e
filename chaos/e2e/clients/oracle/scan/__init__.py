"""The reader's oracle on one host: the scan through restarts, absences, changes of the universe and imports."""

import sys
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from world import Failure

from ..host import one_host
from .plan import draw_plan
from .scenario import Scenario


def run(program: Path, seeds: range, parallel: int, only_prints: bool) -> None:
    for seed in seeds:
        print(f"seed {seed}: {draw_plan(seed)}", flush=True)
    if only_prints:
        return
    with ThreadPoolExecutor(parallel) as pool:
        results = list(pool.map(partial(passes, program), seeds))
    if failed := [seed for seed, has_passed in zip(seeds, results, strict=True) if not has_passed]:
        raise Failure(f"seeds {failed}")


def passes(program: Path, seed: int) -> bool:
    try:
        with one_host(program) as host:
            print(f"pass  seed {seed}: {Scenario(host, draw_plan(seed)).play()}", flush=True)
    except Failure as failure:
        replay = f"{sys.executable} {sys.argv[0]} scan-oracle --program {program} --seed {seed}"
        print(f"FAIL  seed {seed}: {failure}\nreplay: {replay}", flush=True)
        return False
    return True
