"""The faults. Each function draws one, whose `act` injects it and returns when it has healed."""

import sqlite3
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from random import Random
from subprocess import TimeoutExpired

from world import REGIONS, Failure, wait_for

from .reader import Unavailable
from .stage import NotPossible, Stage, flip
from .tables import files_of
from .truth import DAY, HOUR, MINUTE, SYMBOLS, VENUES, WINDOW_HOURS, Source, floor

# Each imported pair trades every 30 or 60 s: often enough for a live trade, and seldom enough for a quick import.
WITH_HISTORY = [Source("binance", "C006/USD"), Source("coinbase", "C007/USD"), Source("okx", "C007/USD")]
WITH_GAP, RARELY_TRADED = Source("kraken", "C007/USD"), Source("coinbase", "C006/USD")

ProcessAction = Callable[[Stage, str], None]


@dataclass
class Fault:
    text: str
    # In seconds; the schedule's zero is the start of a minute.
    start: int
    lasts: int
    act: Callable[[Stage], object]
    prepare: Callable[[Stage], object] = lambda _: None
    # Sources that readers should watch singly.
    sources: list[Source] = field(default_factory=list)
    # Faults that hold the same thing, such as a region's processes, do not overlap.
    holds: str = ""
    # No region receives the trades of `sources` meanwhile.
    drops: bool = False
    # No region can repair a gap at the venue meanwhile.
    blocks_rest: bool = False
    # Some region must reach the venue of `sources` meanwhile.
    needs_venue: bool = False
    # The second at which the venue stops listing the earlier trades of `sources`.
    forgets_at: int | None = None
    name: str = ""


class Draw(Random):
    """Prefers one source and the first holder's region, so that faults meet."""

    def __init__(self, seed: int, window: int) -> None:
        super().__init__(seed)
        self.window, self.favourite = window, Source(self.choice(VENUES), self.choice(SYMBOLS[:2]))

    def source(self) -> Source:
        return self.choice([self.favourite, Source(self.choice(VENUES), self.choice(SYMBOLS[:2]))])

    def region(self) -> str:
        return self.choice([REGIONS[0], *REGIONS])

    def span(self, shortest: int, longest: int) -> tuple[int, int]:
        lasts = self.randint(min(shortest, self.window), min(longest, self.window))
        return self.randint(0, self.window - lasts), lasts

    def fork(self) -> Random:
        """Returns a generator for choices that are made during the run."""
        return Random(self.random())


def of_venue(venue: str) -> list[Source]:
    return [Source(venue, it) for it in SYMBOLS]


def lasting(text: str, span: tuple[int, int], fault: str, **order: object) -> Fault:
    """Returns a fault that the venue ends by itself."""

    def act(stage: Stage) -> None:
        stage.venue(fault, ms=span[1] * 1000, **order)
        stage.sleep(span[1])

    return Fault(text, *span, act)


def silent_trades(draw: Draw) -> Fault:
    # It covers the end of a minute, and the batch that closes the candle.
    source, end = draw.source(), draw.randrange(MINUTE, draw.window - 24, MINUTE)
    start, until = end - draw.randint(20, 50), min(end + draw.randint(30, 50), draw.window)
    fault = lasting(str(source), (start, until - start), "pair", kind="silent_trades", **source._asdict())
    return replace(fault, sources=[source], drops=True)


def dropped_trades(draw: Draw) -> Fault:
    frames, region = draw.choice([1, 10, 100]), draw.choice([None, None, draw.region()])
    source, (start, _) = draw.source(), draw.span(30, 30)

    def act(stage: Stage) -> None:
        for it in [region] if region else REGIONS:
            stage.venue("drop", channel="trade", frames=frames, client=f"{it}/{source.venue}")
        stage.sleep(30)

    text = f"{frames} frames of {source.venue} in {region or 'all regions'}"
    return Fault(text, start, 30, act, sources=of_venue(source.venue), drops=not region)


def skipped_ids(draw: Draw) -> Fault:
    source, ids = draw.source(), draw.choice([1, 1, 45, 150, 2500])
    act = partial(Stage.venue, fault="skip_ids", ids=ids, **source._asdict())
    return Fault(f"{ids} of {source}", *draw.span(5, 5), act, sources=[source], holds=f"trading of {source.venue}")


def restart_ids(draw: Draw) -> Fault:
    source, start = draw.source(), draw.randint(5, draw.window - 45)
    act = partial(Stage.venue, fault="pair", kind="restart_ids", ms=0, **source._asdict())
    forgets_at = None if source.venue == "kraken" else start
    return Fault(
        str(source), start, 1, act, sources=[source], holds=f"trading of {source.venue}", forgets_at=forgets_at
    )


def suspension(draw: Draw) -> Fault:
    source = draw.source()
    fault = lasting(str(source), draw.span(20, 80), "pair", kind="suspend", **source._asdict())
    return replace(fault, sources=[source], holds=f"trading of {source.venue}")


def unreachable(venues: list[str], span: tuple[int, int]) -> Fault:
    def act(stage: Stage) -> None:
        for venue in venues:
            until = time.time() + span[1]
            stage.venue("block", venue=venue, status=503, ms=span[1] * 1000, region=None)
            stage.truth.unreachable.append((venue, time.time(), until))
        stage.sleep(span[1])

    sources = [it for venue in venues for it in of_venue(venue)]
    return Fault(", ".join(venues), *span, act, sources=sources, drops=True, blocks_rest=True)


def outage(draw: Draw) -> Fault:
    return unreachable([draw.source().venue], draw.span(min(120, draw.window - 30), draw.window - 15))


def all_venues_down(draw: Draw) -> Fault:
    return unreachable(VENUES, draw.span(55, 130))


def lost_history(draw: Draw) -> Fault:
    source = draw.source()
    down = unreachable([source.venue], draw.span(20, 50))

    def act(stage: Stage) -> None:
        with ThreadPoolExecutor(1) as pool:
            ended = pool.submit(down.act, stage)
            stage.sleep(down.lasts - 5)
            stage.venue("pair", kind="forget_history", ms=0, **source._asdict())
        ended.result()

    holds, forgets_at = f"trading of {source.venue}", down.start + down.lasts - 5
    return replace(down, text=str(source), act=act, sources=[source, *down.sources], holds=holds, forgets_at=forgets_at)


def maintenance(draw: Draw) -> Fault:
    venue = draw.source().venue
    fault = lasting(venue, draw.span(30, 90), "maintenance", venue=venue)
    return replace(fault, sources=of_venue(venue), drops=True, blocks_rest=True)


def rest_down(draw: Draw) -> Fault:
    venue = draw.source().venue
    fault = lasting(venue, draw.span(40, 120), "block", venue=venue, status=503, region=None, rest_only=True)
    return replace(fault, sources=of_venue(venue), blocks_rest=True)


def rate_limit(draw: Draw) -> Fault:
    venue = draw.source().venue
    fault = lasting(venue, draw.span(30, 90), "rate_limit", venue=venue, ban=False)
    return replace(fault, sources=of_venue(venue), blocks_rest=True)


def blocked_region(draw: Draw) -> Fault:
    venue, region, status = draw.source().venue, draw.region(), draw.choice([403, 451])
    text = f"{venue} answers {status} to {region}"
    fault = lasting(text, draw.span(40, 120), "block", venue=venue, status=status, region=region)
    return replace(fault, sources=of_venue(venue))


def late_acks(draw: Draw) -> Fault:
    venue, (start, lasts) = draw.source().venue, draw.span(40, 70)

    def act(stage: Stage) -> None:
        stage.venue("late_acks", venue=venue, ms=(lasts - 15) * 1000, delay_ms=15_000)
        for region in REGIONS:
            stage.venue("disconnect", client=f"{region}/{venue}")
        stage.sleep(lasts)

    return Fault(f"{venue}, after a disconnect", start, lasts, act, sources=of_venue(venue), drops=True)


def import_trades(stage: Stage, source: Source, spans: list[tuple[float, float]]) -> None:
    trades = [it for span in spans for it in stage.truth[source].between(*span)]
    file = stage.world.folder / f"{source.venue}-{trades[0].id}.csv"
    lines = (f"{it.id},{it.us},{it.price:f},{it.quantity:f},{it.taker}\n" for it in trades)
    file.write_text("id,time,price,quantity,side\n" + "".join(lines))
    name = f"{source.venue.replace('binance', 'binance.us')}:{source.symbol}"
    insist(stage, ["cold", "import", str(file), "--source", name, "--unit", "us", "--side", "taker"])


def insist(stage: Stage, command: list[str]) -> None:
    """Follows the manual's advice for an import or a fetch that another fault interrupts: to run it again."""
    for _ in range(10):
        with suppress(TimeoutExpired):
            if (done := stage.world.attempt(*command)).returncode == 0 or stage.stop.is_set():
                return
            stage.verdicts.say(f"the {command[1]} exited with {done.returncode}: {done.stderr.strip()}")
        stage.sleep(20)
    raise Failure(f"`{' '.join(command)}` keeps failing")


def history(draw: Draw) -> Fault:
    source = draw.choice(WITH_HISTORY)

    def act(stage: Stage) -> None:
        since = stage.truth.imported[source] = floor(time.time(), HOUR) - (WINDOW_HOURS + 1) * HOUR
        import_trades(stage, source, [(since - HOUR, stage.truth.began + 1)])

    return Fault(
        f"{WINDOW_HOURS + 2} hours of {source}", *draw.span(draw.window - 20, draw.window), act, sources=[source]
    )


def history_gap(draw: Draw) -> Fault:
    is_inside = draw.random() < 0.5

    def act(stage: Stage) -> None:
        now = stage.truth.began
        stage.truth.gapped.add(WITH_GAP)
        import_trades(stage, WITH_GAP, [(now - 36 * HOUR, now - 6 * HOUR), *[(now - 3 * HOUR, now + 1)] * is_inside])

    text = f"36 hours of {WITH_GAP} without {'three in between' if is_inside else 'the last six'}"
    return Fault(text, *draw.span(draw.window - 20, draw.window), act, sources=[WITH_GAP])


def damage(draw: Draw, hit: Callable[[Stage, str, Random], str], needs_stop: bool = False) -> Fault:
    region, (start, lasts), random = draw.region(), draw.span(20, 20), draw.fork()

    def act(stage: Stage) -> None:
        if needs_stop:
            stage.kill(f"worker-{region}", cleanly=True)
        try:
            stage.verdicts.say(f"changed a bit in {region}: {hit(stage, region, random)}")
        finally:
            if needs_stop:
                stage.start(f"worker-{region}")

    return Fault(region, start, lasts, act, holds=region)


def flip_any(file: Path, random: Random, skip: int = 0) -> str:
    """Changes a bit of a byte that is not zero, because files are padded with zeros."""
    content = file.read_bytes().rstrip(b"\0")
    offset = random.choice([it for it in random.choices(range(skip, len(content)), k=1000) if content[it]])
    flip(file, offset, random.randrange(8))
    return f"byte {offset} of {file}"


def table_of(stage: Stage, region: str, table: str = "trades") -> Path:
    stage.damaged.add(region)
    folder = stage.folder(region) / "cold-global" / table
    return wait_for(f"table in {region}", lambda: folder if any(folder.glob("date=*/*.parquet")) else None, 120)


def delta_log_bit(draw: Draw) -> Fault:
    def hit(stage: Stage, region: str, random: Random) -> str:
        entries = sorted((table_of(stage, region) / "_delta_log").glob("*.json"), reverse=True)
        entry = next(it for it in entries if b'{"add"' in it.read_bytes())
        stage.damaged_versions.add(("trades", int(entry.stem)))
        # Readers ignore an action that they do not know, so the file's rows disappear without an error.
        flip(entry, entry.read_bytes().index(b'{"add"') + random.randint(2, 4), 1)
        return f"the word `add` in {entry}"

    return damage(draw, hit)


def checkpoint_bit(draw: Draw) -> Fault:
    def checkpoints(stage: Stage, region: str) -> list[Path]:
        return sorted((stage.folder(region) / "cold-global/trades/_delta_log").glob("*.checkpoint.parquet"))

    def prepare(stage: Stage) -> None:
        # Every 32nd version has a checkpoint, and each import adds versions.
        until = stage.truth.began - 2 * DAY
        while not checkpoints(stage, REGIONS[0]):
            import_trades(stage, RARELY_TRADED, [(until - 4 * DAY, until)])
            until -= 4 * DAY

    def hit(stage: Stage, region: str, random: Random) -> str:
        stage.damaged.add(region)
        file = wait_for(f"checkpoint in {region}", lambda: checkpoints(stage, region), 120)[-1]
        stage.damaged_versions.add(("trades", int(file.name.partition(".")[0])))
        return flip_any(file, random)

    return replace(damage(draw, hit), prepare=prepare)


def parquet_bit(draw: Draw) -> Fault:
    def hit(stage: Stage, region: str, random: Random) -> str:
        try:
            return flip_any(random.choice(sorted(files_of(table_of(stage, region)))), random)
        except (Unavailable, FileNotFoundError) as error:
            raise NotPossible(error) from error

    return damage(draw, hit)


def sqlite_bit(draw: Draw, name: str, columns: list[tuple[str, str]]) -> Fault:
    """Changes a bit of a value in one of these tables and columns, or of any page."""
    chosen = draw.choice([*columns, None])

    def hit(stage: Stage, region: str, random: Random) -> str:
        file = stage.folder(region) / name
        with closing(sqlite3.connect(file, isolation_level=None)) as database:
            database.execute("PRAGMA wal_checkpoint(TRUNCATE)")
            page_bytes = database.execute("PRAGMA page_size").fetchone()[0]
            if chosen:
                table, column = chosen
                values = [it for (it,) in database.execute(f"SELECT {column} FROM {table} ORDER BY 1") if it]
                if not values:
                    raise NotPossible(f"the table {table} of {name} is empty")
                changed = bytearray(value := random.choice(values))
                changed[offset := random.randrange(len(changed))] ^= 1 << random.randrange(8)
                database.execute(f"UPDATE {table} SET {column} = ? WHERE {column} = ?", [changed, value])
                return f"byte {offset} of {len(value)} in {table}.{column} of {name}"
        return flip_any(file, random, page_bytes)

    return damage(draw, hit, needs_stop=True)


def versions_bit(draw: Draw) -> Fault:
    return sqlite_bit(draw, "cold-global/versions.sqlite", [("ids", "ids"), ("version", "entry"), ("file", "hash")])


def candles_bit(draw: Draw) -> Fault:
    return sqlite_bit(draw, "warm-global/candles.sqlite", [("candle", "row"), ("ids", "ids")])


def event_log_bit(draw: Draw) -> Fault:
    def hit(stage: Stage, region: str, random: Random) -> str:
        return flip_any(min((stage.folder(region) / "queue").glob("*.seg")), random)

    return damage(draw, hit, needs_stop=draw.random() < 0.5)


def full_disk(draw: Draw) -> Fault:
    region, (start, lasts) = draw.region(), draw.span(30, 80)

    def act(stage: Stage) -> None:
        filler = stage.folder(region) / "filler"
        with suppress(OSError), filler.open("wb", buffering=0) as file:
            while file.write(bytes(1 << 16)):
                pass
        stage.sleep(lasts)
        filler.unlink()

    return Fault(region, start, lasts, act, prepare=lambda stage: stage.mount_small_disk(region), holds=region)


def wrong_clock(draw: Draw, roles: list[str]) -> Fault:
    region, offset, (start, lasts) = draw.region(), draw.choice([3, -3, 30, -30, 30, -90, 8 * HOUR]), draw.span(50, 100)
    names = [f"{it}-{region}" for it in roles]

    def act(stage: Stage) -> None:
        for it in names:
            stage.set_clock(it, offset)
        stage.sleep(lasts)
        for it in names:
            stage.set_clock(it, 0)

    def prepare(stage: Stage) -> None:
        for it in names:
            stage.fake_clock(it)

    return Fault(f"{region} by {offset:+} s", start, lasts, act, prepare, holds="clock")


def stopped(draw: Draw, stop: ProcessAction, resume: ProcessAction, longest: int) -> Fault:
    region, span = draw.region(), draw.span(1, longest)
    names = [f"{it}-{region}" for it in draw.choice([["worker"], ["worker"], ["node"], ["worker", "node"]])]
    return replace(down(names, span, stop, resume), holds=region)


def down(names: list[str], span: tuple[int, int], stop: ProcessAction, resume: ProcessAction) -> Fault:
    def act(stage: Stage) -> None:
        for it in names:
            stop(stage, it)
        stage.sleep(span[1])
        for it in names:
            resume(stage, it)

    return Fault(" and ".join(names), *span, act)


def kill(draw: Draw) -> Fault:
    return stopped(draw, Stage.kill, Stage.start, 50)


def restart(draw: Draw) -> Fault:
    return stopped(draw, partial(Stage.kill, cleanly=True), Stage.start, 5)


def freeze(draw: Draw) -> Fault:
    return stopped(draw, partial(Stage.freeze, is_frozen=True), partial(Stage.freeze, is_frozen=False), 50)


def switchover(draw: Draw) -> Fault:
    scope, to = draw.choice(["warm/global", "cold/global"]), draw.choice(REGIONS[1:])

    def act(stage: Stage) -> None:
        try:
            stage.world.switchover(to, scope)
        except Failure as refusal:
            raise NotPossible(refusal) from refusal

    return Fault(f"{scope} to {to}", *draw.span(30, 30), act, holds=REGIONS[0])


def failover(draw: Draw) -> Fault:
    (start, lasts), region = draw.span(100, 100), REGIONS[0]
    names = [f"{it}-{region}" for it in ("worker", "node")]

    def approve(stage: Stage) -> bool:
        stage.sleep(3)
        command = ["region", "failover", region, "--execute", "--reason", "oracle"]
        stage.world.attempt(*command, "--no-wait")
        done = stage.world.attempt(*command, "--wait", "--timeout", "20s", by="ben")
        return stage.stop.is_set() or (done.returncode == 0 and "warm/global" in done.stdout)

    def act(stage: Stage) -> None:
        for it in names:
            stage.kill(it)
        try:
            stage.sleep(MINUTE)  # The detection time.
            wait_for("approved failover", lambda: approve(stage), 45)
            stage.verdicts.say("the failover is done")
            stage.sleep(20)
        except Failure as refusal:
            raise NotPossible(refusal) from refusal
        finally:
            for it in names:
                stage.start(it)

    return Fault(f"{region} is lost", start, lasts, act, holds=region)


def link_cut(draw: Draw) -> Fault:
    a, span, direction = draw.region(), draw.span(15, 90), draw.choice(["both", "both", "a_to_b", "b_to_a"])
    return cut(a, draw.choice([None, *(it for it in REGIONS if it != a)]), direction, span)


def cut(a: str, b: str | None, direction: str, span: tuple[int, int]) -> Fault:
    def act(stage: Stage) -> None:
        stage.lab("link", act="cut", a=a, b=b, direction=direction)
        stage.sleep(span[1])
        stage.lab("link", act="heal", a=a, b=b, direction=direction)

    return Fault(f"{a} and {b or 'all others'}, {direction}", *span, act)


def worker_clock(draw: Draw) -> Fault:
    return wrong_clock(draw, ["worker"])


def host_clock(draw: Draw) -> Fault:
    return wrong_clock(draw, ["worker", "node"])


# Seed N always has the Nth of these, and seeds 1 to 20 have them all.
FAULTS: dict[str, Callable[[Draw], Fault]] = {
    it.__name__.replace("_", "-"): it
    for it in (
        *(silent_trades, restart_ids, all_venues_down, history_gap, delta_log_bit),
        *(worker_clock, failover, skipped_ids, versions_bit, outage, history, full_disk, host_clock, lost_history),
        *(event_log_bit, candles_bit, checkpoint_bit, parquet_bit, late_acks, switchover, link_cut, kill, freeze),
        *(dropped_trades, rest_down, rate_limit, blocked_region, suspension, maintenance, restart),
    )
}
