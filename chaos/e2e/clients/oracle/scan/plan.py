"""Draws a seed's venue, pairs and events. Twenty seeds in a row combine each wrong file with each venue."""

import random
from dataclasses import dataclass
from typing import Literal

from .files import RIGHT_FILES, WRONG_FILES

Event = Literal["absence", "leave", "crash", "restart", "right import", "wrong import", "import and join", "delisting"]
VENUES = ["kraken", "binance", "kraken", "coinbase"]
# These trade a few times a minute at every venue, so the trades of two weeks are repaired in minutes.
PAIRS = [f"{it}/USD" for it in ("ONDO", "GRT", "STX", "LDO", "XTZ", "SAND", "MANA", "SNX")]
# These have many minutes without a trade.
THIN_PAIRS = ["DAVIA/USD", "DULIS/USD", "DOTON/USD", "DILUM/USD"]
ABSENCE_HOURS = [17, 336, 3, 72, 30, 336, 190]


@dataclass(frozen=True)
class Plan:
    seed: int
    venue: str
    pairs: list[str]
    joining_pair: str
    uses_rule: bool
    absence_hours: int
    right_file: str
    wrong_file: str
    # Imported before the cluster has any candle of `joining_pair` to compare the file with.
    early_file: str
    events: list[Event]

    def __str__(self) -> str:
        details = {
            "absence": f" of {self.absence_hours} h",
            "right import": f" ({self.right_file})",
            "wrong import": f" ({self.wrong_file})",
            "import and join": f" ({self.early_file}, {self.joining_pair})",
        }
        events = ", ".join(it + details.get(it, "") for it in self.events)
        return f"{' '.join(self.pairs)} at {self.venue}, by {'a rule' if self.uses_rule else 'name'}; {events}"


def draw_plan(seed: int) -> Plan:
    draw = random.Random(seed)
    joining_pair, *pairs = draw.sample(PAIRS, 3)
    events: list[Event] = ["absence", "leave", "crash", "right import", "wrong import", "import and join"]
    draw.shuffle(events)
    events.append("restart")
    # A delisting comes last, because the simulated venue forgets it in a restart.
    if seed % 3 == 0:
        events.append("delisting")
    return Plan(
        seed=seed,
        venue=VENUES[seed % len(VENUES)],
        pairs=[*pairs, draw.choice(THIN_PAIRS)],
        joining_pair=joining_pair,
        uses_rule=draw.random() < 0.6,
        absence_hours=ABSENCE_HOURS[(seed - 1) % len(ABSENCE_HOURS)],
        right_file=draw.choice(RIGHT_FILES),
        wrong_file=WRONG_FILES[seed % len(WRONG_FILES)],
        early_file=WRONG_FILES[(seed + 2) % len(WRONG_FILES)],
        events=events,
    )
