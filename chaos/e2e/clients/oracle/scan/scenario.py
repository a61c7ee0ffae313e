"""Applies a plan's events to one host while the scanner reads.

(e) A right file is imported, and a file that contradicts the stored candles is refused.
"""

import random
import time
from collections.abc import Iterable

from world import Failure, Started

from ..host import Host
from ..rules import FACTORS, Read, Verdicts
from ..truth import DAY, HOUR, call, floor
from .files import RIGHT_FILES, file_content, import_options
from .membership import Change, Membership
from .plan import Event, Plan
from .rules import ScanRules
from .scanner import Scanner

# Past factors are read for the last day, and each needs 200 earlier hours.
LOOKBACK = "10d"
# The holder evaluates a rule every 30 s. The manual allows 90 s for a delisting.
CHANGE_SECONDS_MAX, DELISTING_SECONDS_MAX = 40, 90
SETTLE_SECONDS = 6
# A seed that compared fewer distinct values has shown nothing.
COMPARED_MIN = {"candles": 800, "mixed rankings": 8, **dict.fromkeys(FACTORS, 15)}
# These are estimates at the other venues, whose candles have no quote volume.
EXACT_ONLY_AT_BINANCE = ["vwap", "turnover_24h"]


class Scenario:
    def __init__(self, host: Host, plan: Plan) -> None:
        self.host, self.plan, self.draw = host, plan, random.Random(plan.seed)
        self.membership, self.verdicts = Membership(), Verdicts(time.time(), f"seed {plan.seed:<3}")
        self.rules = ScanRules(host.venue_control, plan.venue, self.membership, self.verdicts)
        self.scanner = Scanner(host, self.rules)

    def play(self) -> str:
        """Returns a summary of the comparisons."""
        self.start_following(self.plan.pairs)
        self.await_lookback()
        for event in self.plan.events:
            self.verdicts.say(event)
            self.apply(event)
        self.scanner.read_for(max(0, self.membership.changes[-1].due_at - self.host.now()) + SETTLE_SECONDS)
        return self.conclude()

    def apply(self, event: Event) -> None:
        pairs = self.membership.pairs
        symbol = self.draw.choice(sorted(pairs))
        match event:
            case "restart" | "crash" | "absence":
                self.host.stop(crashes=event == "crash")
                if event == "absence":
                    self.host.clock_offset_seconds += self.plan.absence_hours * HOUR + self.draw.randrange(HOUR)
                self.start()
                self.scanner.read_until("complete scan", self.scanner.has_every_factor)
            case "leave":
                self.host.stop()
                self.start_following(pairs - {symbol})
            case "right import":
                # A right file would conflict with the wrong one that the joining pair has.
                self.import_beside_candles(
                    self.plan.right_file, self.draw.choice(sorted(pairs - {self.plan.joining_pair}))
                )
            case "wrong import":
                self.import_beside_candles(self.plan.wrong_file, symbol)
            case "import and join":
                self.import_and_join(self.plan.early_file, self.plan.joining_pair)
            case "delisting":
                now = self.host.now()
                self.membership.changes.append(Change(pairs - {symbol}, now, now + DELISTING_SECONDS_MAX))
                call(self.host.venue_control, "/fault", {"fault": "delist", "symbols": [symbol]})

    def start(self, *options: str) -> None:
        self.host.start(*options)
        self.scanner.expect_start()
        self.scanner.read_until("start", self.host.is_ready)

    def start_following(self, pairs: Iterable[str]) -> None:
        change = Change(frozenset(pairs), self.host.now())
        self.membership.changes.append(change)
        # Each pattern matches one pair, so the oracle knows the rule's result without asking the cluster.
        names = [it.replace("/", "*/") if self.plan.uses_rule else it for it in sorted(change.pairs)]
        self.start(f"--venue={self.plan.venue}", f"--lookback={LOOKBACK}", f"--symbols={','.join(names)}")
        change.due_at = self.host.now() + CHANGE_SECONDS_MAX
        self.scanner.read_until("complete scan", self.scanner.has_every_factor)

    def command(self, *arguments: str) -> Started:
        process = self.host.spawn(self.host.program, *arguments)
        self.scanner.read_until(f"end of `{' '.join(arguments)}`", lambda: process.poll() is not None)
        return process

    def await_lookback(self) -> None:
        if (process := self.command("cold", "fetch", "--lookback")).returncode != 0:
            raise Failure(f"the look-back failed: {process.output()}")
        self.rules.with_history |= self.membership.pairs

    def draw_span(self) -> tuple[int, int]:
        """Returns a span around the start of the daily or the weekly return."""
        middle = floor(self.host.now(), HOUR) - self.draw.choice([DAY, 7 * DAY])
        return middle - 12 * HOUR, middle + 8 * HOUR

    def import_file(self, kind: str, symbol: str, span: tuple[int, int]) -> Started:
        file = self.host.write_csv(*file_content(kind, self.rules.lists(symbol), *span))
        venue = self.plan.venue.replace("binance", "binance.us")
        process = self.command("cold", "import", file.name, f"--source={venue}:{symbol}", *import_options(kind))
        errors = [it for it in process.output().splitlines() if it.startswith("error")]
        self.verdicts.say(f"the import of {symbol} ({kind}) exits with {process.returncode} {' '.join(errors)}")
        return process

    def read_span(self, symbol: str, span: tuple[int, int]) -> None:
        self.scanner.read_for(SETTLE_SECONDS)
        self.scanner.history(symbol)
        for interval in ("1m", "15m"):
            self.scanner.candles(symbol, interval, *span)

    def import_beside_candles(self, kind: str, symbol: str) -> None:
        span = self.draw_span()
        process = self.import_file(kind, symbol, span)
        if (process.returncode == 0) != (kind in RIGHT_FILES):
            finding = "right file is refused" if process.returncode else "wrong file is accepted"
            self.verdicts.fail("e", Read("home", "cold import", time.time()), finding, f"{kind}:\n{process.output()}")
        self.read_span(symbol, span)

    def import_and_join(self, kind: str, symbol: str) -> None:
        span = self.draw_span()
        if kind == "row numbers":
            self.rules.excused.add(symbol)
        # This also shows that the wrong files are readable, and are refused elsewhere only for their values.
        if (process := self.import_file(kind, symbol, span)).returncode != 0:
            raise Failure(f"a file that contradicts nothing is refused: {process.output()}")
        self.read_span(symbol, span)
        self.host.stop()
        self.start_following(self.membership.pairs | {symbol})
        self.await_lookback()
        self.rules.excused.clear()
        self.read_span(symbol, span)

    def conclude(self) -> str:
        if self.verdicts.findings:
            raise Failure(self.verdicts.summary())
        compared, optional = self.rules.compared, [] if self.plan.venue == "binance" else EXACT_ONLY_AT_BINANCE
        if few := {
            it: compared[it] for it, least in COMPARED_MIN.items() if compared[it] < least and it not in optional
        }:
            raise Failure(f"too few comparisons: {few}")
        return (
            f"{sum(compared[it] for it in FACTORS)} factors and {compared['candles']} candles equal the venue's; "
            f"{compared['mixed rankings']} rankings with rows that are not current; {time.time() - self.verdicts.zero:.0f} s"
        )
