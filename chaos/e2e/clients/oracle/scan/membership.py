"""The oracle's own record of which pairs the host was told to follow, and when."""

import math
from dataclasses import dataclass


@dataclass
class Change:
    pairs: frozenset[str]
    requested_at: float
    # Until this time, the cluster may still follow the earlier pairs.
    due_at: float = math.inf


class Membership:
    def __init__(self) -> None:
        self.changes: list[Change] = []

    @property
    def pairs(self) -> frozenset[str]:
        return self.changes[-1].pairs

    def follows(self, symbol: str, at: float) -> bool | None:
        """Returns `None` before the first start, and while a change of this pair is not due yet."""
        possible = {True, False}
        for change in self.changes:
            if change.due_at <= at:
                possible.clear()
            if change.requested_at <= at:
                possible.add(symbol in change.pairs)
        return possible.pop() if len(possible) == 1 else None
