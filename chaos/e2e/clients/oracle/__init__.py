"""The reader's oracle: combinations of faults on a demo, with every read judged by the venues' own lists.

`rules` has verdicts (a), (b) and (e). Verdict (c): within `HEALED_WITHIN` of the last fault's end and without an operator,
every region serves every closed candle as complete, and its tables have the same rows as the others'.
`pages` has verdict (d).
"""

import shlex
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from itertools import cycle, islice, product
from pathlib import Path

from world import REGIONS, Failure, demo

from .faults import Fault
from .outage import draw_outage, operate
from .pages import Pages, start_pager
from .programs import ANY_REGION, PROGRAMS, Programs
from .reader import ROUTES, Follower, Poller, Unavailable
from .rules import Read, Rules
from .schedule import draw_schedule, losable
from .stage import NotPossible, Stage
from .tables import Tables
from .truth import MINUTE, SYMBOLS, ceil
from .wrong_rest import PAIRS, REST_FAULTS

# A quarantine ends a minute after the clock is right, and a venue's list of pairs is read once a minute.
HEALED_WITHIN = 180
# After an outage, a failover may have to finish, and the old holder to catch up.
OUTAGE_HEALED_WITHIN = 480
TABLES_EVERY = 15
EXIT_SKIPPED = 77


@dataclass
class Options:
    program: Path
    is_short: bool
    is_outage: bool
    faults: list[str] | None
    stops_early: bool
    only_prints: bool


def run(seeds: range, options: Options) -> None:
    failed, skipped = [], []
    for seed in seeds:
        schedule = draw_outage(seed) if options.is_outage else draw_schedule(seed, options.is_short, options.faults)
        print(f"seed {seed}")
        for it in schedule:
            print(f"  {it.start:3} to {it.start + it.lasts:3} s  {it.name:16} {it.text}", flush=True)
        try:
            if not options.only_prints:
                skipped += run_seed(schedule, options)
        except Failure as failure:
            failed.append(seed)
            print(f"FAIL  seed {seed}: {failure}\nreplay: {replay(seed, options)}", flush=True)
    if failed:
        raise Failure(f"seeds {failed}")
    # A refused switchover is a result of the other faults. A missing tool means that a fault was never tried.
    if skipped:
        print(f"SKIPPED on this machine: {', '.join(sorted(set(skipped)))}")
        sys.exit(EXIT_SKIPPED)


def replay(seed: int, options: Options) -> str:
    forced = [] if options.faults is None else ["--faults", ",".join(options.faults) or "none"]
    words = ["python3", sys.argv[0], "oracle", "--program", str(options.program), "--seed", str(seed), *forced]
    return shlex.join(words + ["--short"] * options.is_short + ["--outage"] * options.is_outage)


def run_seed(schedule: list[Fault], options: Options) -> list[str]:
    """Returns the faults that this machine cannot inject."""
    launched, cpu = time.time(), time.process_time()
    pairs = PAIRS if any(it.name in REST_FAULTS for it in schedule) else len(SYMBOLS)
    with demo(options.program, "--no-history", f"--pairs={pairs}", *["--app"] * options.is_outage) as world:
        world.set_notify_drivers({"pager": start_pager(world)})
        stage = Stage(world, launched)
        try:
            return Run(stage, schedule, options).play()
        finally:
            stage.unmount()
            stage.verdicts.say(
                f"took {time.time() - launched:.0f} s; the oracle used {time.process_time() - cpu:.0f} s of CPU"
            )


class Run:
    def __init__(self, stage: Stage, schedule: list[Fault], options: Options) -> None:
        self.stage, self.schedule, self.options, self.verdicts = stage, schedule, options, stage.verdicts
        self.rules = rules = Rules(stage.truth, stage.verdicts)
        self.followers = [Follower(stage.world, *it) for it in zip(REGIONS, cycle([rules]), ["1m", "1m", "5m"])]
        self.tables = [Tables(stage.world, it, rules) for it in REGIONS]
        self.pages = Pages(stage, len(schedule), options.is_outage)
        self.readers: list[Future[None]] = []
        self.skipped: list[str] = []

    def play(self) -> list[str]:
        stage, prepared = self.stage, [it for it in self.schedule if self.attempt(it, it.prepare)]
        zero = self.verdicts.zero = ceil(time.time())
        stage.truth.losable = [(source, zero + start, zero + end) for source, start, end in losable(prepared)]
        focus = list(dict.fromkeys(it.sources[0] for it in prepared if it.sources))
        with ThreadPoolExecutor(len(prepared) + 2 * len(REGIONS) + 4) as pool:
            try:
                for region, follower in zip(REGIONS, self.followers, strict=True):
                    self.readers.append(pool.submit(Poller(stage.world, region, self.rules).run, focus, stage.stop))
                    self.readers.append(pool.submit(follower.run, stage.stop))
                self.readers += [pool.submit(self.sample_tables), pool.submit(self.pages.run)]
                self.readers.append(pool.submit(Programs(stage.world, self.rules).run, focus, stage.stop))
                faults = [pool.submit(self.inject, it) for it in prepared]
                if self.options.is_outage:
                    faults.append(pool.submit(operate, stage, self.pages))
                # Even without faults, a whole minute is judged.
                while time.time() < zero + MINUTE or not all(it.done() for it in faults):
                    self.supervise()
                for fault in faults:
                    fault.result()
                self.judge_healing()
            finally:
                stage.stop.set()
        self.conclude()
        return [it.name for it in self.schedule if it not in prepared]

    def attempt(self, fault: Fault, step: Callable[[Stage], object]) -> bool:
        try:
            step(self.stage)
        except NotPossible as reason:
            self.skipped.append(fault.name)
            self.verdicts.say(f"SKIPPED {fault.name}: {reason}")
            return False
        return True

    def inject(self, fault: Fault) -> None:
        if not self.stage.stop.wait(self.verdicts.zero + fault.start - time.time()):
            self.verdicts.say(f"{fault.name} begins: {fault.text}")
            if self.attempt(fault, fault.act):
                self.verdicts.say(f"{fault.name} is over")

    def sample_tables(self) -> None:
        for tables in cycle(self.tables):
            if self.stage.stop.wait(TABLES_EVERY):
                return
            if tables.region not in self.stage.damaged:
                with suppress(Unavailable):
                    tables.sample()

    def supervise(self) -> None:
        """Waits a second. A reader that has crashed ends the run, because it judges nothing any more."""
        time.sleep(1)
        self.stage.restart_exited()
        for reader in self.readers:
            if reader.done():
                reader.result()
        if self.options.stops_early and self.verdicts.findings:
            raise Failure(self.verdicts.summary())

    def judge_healing(self) -> None:
        healed = time.time()
        # A short run judges the minutes that have ended; a full one also the minute in which the last fault ended.
        until = healed if self.options.is_short else ceil(healed)
        pollers = [Poller(self.stage.world, it, self.rules) for it in REGIONS]
        while time.time() < until + 10:
            self.supervise()
        awaited = ""
        while True:
            is_last = time.time() > healed + (OUTAGE_HEALED_WITHIN if self.options.is_outage else HEALED_WITHIN)
            # Only the last round reads on after the first problem.
            problems = list(islice(self.unhealed(pollers, until), 20 if is_last else 1))
            if not problems:
                self.verdicts.say(f"everything is complete, {time.time() - healed:.0f} s after the last fault")
                return
            if is_last:
                break
            if awaited != (awaited := ": ".join(problems[0])):
                self.verdicts.say(f"waiting for {awaited}")
            for _ in range(3):
                self.supervise()
        for region, problem in problems:
            self.verdicts.fail("c", Read(region, problem.partition(" ")[0], time.time()), "not healed", problem)
        for check in ("data coverage", "data checks", "replication status --check"):
            self.verdicts.say(f"`{check}` exits with {self.stage.world.attempt(*check.split()).returncode}")

    def unhealed(self, pollers: list[Poller], until: float) -> Iterator[tuple[str, str]]:
        """Yields each region with a problem that it still has. The cheapest checks come first."""
        # A short run does not wait for incidents to close.
        if not self.options.is_short:
            yield from (("all regions", it) for it in self.pages.unhealed())
        contents: dict[str, dict[str, set[object]]] = {it: {} for it in REGIONS}
        versions = sorted(self.stage.damaged_versions)
        for checks in (
            [it.unhealed(until) for it in self.followers],
            [it.unhealed(until) for it in pollers],
            [it.unhealed(until, versions, contents[it.region]) for it in self.tables],
        ):
            for region, check in zip(REGIONS, checks, strict=True):
                try:
                    yield from ((region, it) for it in check)
                except Unavailable as error:
                    yield region, str(error)
        for region in REGIONS[1:]:
            for name, rows in contents[region].items():
                if differing := rows ^ contents[REGIONS[0]].get(name, rows):
                    yield region, f"{name} and that of {REGIONS[0]} differ in {len(differing)} rows: {differing.pop()}"
        done = self.stage.world.attempt("data", "coverage")
        if done.returncode != 0 and not (self.stage.truth.losable and done.returncode == 1):
            yield "all regions", f"`data coverage` exits with {done.returncode}:\n{done.stdout}{done.stderr}"

    def conclude(self) -> None:
        compared, routes = self.verdicts.compared, [*ROUTES, "table trades", "table candles"]
        if self.verdicts.findings:
            raise Failure(self.verdicts.summary())
        if unjudged := [it for it in [*product(REGIONS, routes), *product([ANY_REGION], PROGRAMS)] if not compared[it]]:
            raise Failure(f"nothing was compared for {unjudged}")
        if self.skipped and self.options.faults:
            raise Failure(f"forced faults were skipped: {', '.join(self.skipped)}")
        resumes = sum(it.resumes for it in self.followers)
        skipped = f"; SKIPPED {', '.join(self.skipped)}" if self.skipped else ""
        print(f"pass  {compared.total()} rows equal the venues'; {resumes} streams were resumed{skipped}")
