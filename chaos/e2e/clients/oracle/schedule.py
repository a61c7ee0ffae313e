"""Draws a seed's faults and their times."""

from dataclasses import replace

from world import Failure

from . import misleading
from .faults import FAULTS, Draw, Fault
from .lateness import LATENESS_FAULTS
from .truth import Source
from .wrong_rest import REST_FAULTS, of_seed

# The seconds in which faults happen.
WINDOW, SHORT_WINDOW = 175, 85
# These take too long for a short run, or their healing does.
SLOW = {"failover", "worker-clock", "host-clock", "checkpoint-bit", "history", "suspension"}
# After a fault, a process needs this long to serve again, and a feed this long to reconnect and repair its gaps.
PROCESS_RECOVERY, FEED_RECOVERY = 8, 45
DRAWS_MAX = 200


def draw_schedule(seed: int, is_short: bool, forced: list[str] | None) -> list[Fault]:
    draw, names = Draw(seed, SHORT_WINDOW if is_short else WINDOW), list(FAULTS)
    known, schedule = FAULTS | REST_FAULTS | LATENESS_FAULTS | misleading.MISLEADING_FAULTS, list[Fault]()
    if unknown := set(forced or ()) - set(known):
        raise Failure(f"unknown faults {sorted(unknown)}; known: {', '.join(known)}")
    first = [names[(seed - 1 + it) % len(names)] for it in (0, 20)]
    drawn = [it for it in dict.fromkeys(first + draw.sample(names, len(names))) if not (is_short and it in SLOW)]
    wanted = draw.randint(4, 6)

    def add(name: str) -> bool:
        candidates = (replace(known[name](draw), name=name) for _ in range(DRAWS_MAX))
        if fault := next((it for it in candidates if not any(collide(it, other) for other in schedule)), None):
            schedule.append(fault)
        return fault is not None

    # These come first, because they fit beside few others.
    for name in misleading.of_seed(seed) if forced is None and not is_short else []:
        wanted += add(name)
    for name in drawn if forced is None else []:
        if add(name) and len(schedule) == wanted:
            break
    for name in [*of_seed(seed), *LATENESS_FAULTS] if forced is None else forced:
        if not add(name):
            raise Failure(f"{name} does not fit beside the other faults; try another seed")
    return sorted(schedule, key=lambda it: it.start)


def collide(a: Fault, b: Fault) -> bool:
    is_apart = a.start > b.start + b.lasts + PROCESS_RECOVERY or b.start > a.start + a.lasts + PROCESS_RECOVERY
    hides = any(x.needs_venue and y.blocks_rest and x.sources[0] in y.sources for x, y in ((a, b), (b, a)))
    return (hides or (bool(a.holds) and a.holds == b.holds)) and not is_apart


def losable(schedule: list[Fault]) -> list[tuple[Source, int, int]]:
    """Returns the spans that a venue stops listing while their trades may not have reached any region."""
    spans = []
    for fault in schedule:
        if (at := fault.forgets_at) is None:
            continue
        source = fault.sources[0]
        earlier = [it for it in schedule if source in it.sources and it.start <= at + PROCESS_RECOVERY]
        is_repair_blocked = any(it.blocks_rest for it in earlier)
        for drop in (it for it in earlier if it.drops):
            if is_repair_blocked or drop.start + drop.lasts + FEED_RECOVERY >= at:
                # The loss lies between two trades, which are a few seconds apart.
                spans.append((source, min(drop.start, at) - 10, at + 10))
    return spans
