"""Compares each period of `examples/backtest.py` with a calculation that uses neither the cluster nor pandas."""

import json
import math
import sys

from oracle.truth import DAY
from world import REPOSITORY, check

from .week import PERIOD, Week

HELD, FEE = 5, 0.0026
# The example prints only rounded totals.
WITH_PERIODS = "import runpy, sys; print(runpy.run_path(sys.argv[1])['strategy'].tolist())"


def check_backtest(week: Week) -> None:
    *lines, periods = week.host.run(
        sys.executable, "-c", WITH_PERIODS, REPOSITORY / "examples/backtest.py"
    ).splitlines()
    print(printed := "\n".join(lines))
    holdings = {at: choose(week, at) for at in range(week.end - 7 * DAY + PERIOD, week.end, PERIOD)}
    expected, reported = {at: net_return(week, holdings, at) for at in holdings}, json.loads(periods)
    held = {symbol for it in holdings.values() for symbol in it}
    holds_all = held >= week.imported.keys() and week.delisted in holdings[week.end - PERIOD]
    check("the strategy holds the pairs that are listed and delisted", holds_all, held)
    check("it loses a fifth in the collapse", expected[week.collapse_at] < -0.15, expected[week.collapse_at])
    check(f"the example has {len(expected)} periods", len(reported) == len(expected), len(reported))
    pairs = zip(expected.items(), reported, strict=True)
    wrong = [(at, it, true) for (at, true), it in pairs if not math.isclose(it, true, abs_tol=1e-9)]
    check("each equals the independent calculation", not wrong, wrong)
    total = math.prod(1 + it for it in expected.values()) - 1
    check("so does the printed result", f"momentum after fees {total:+7.2%}" in printed, total)
    check("it says that the universe is reconstructed", "is reconstructed" in printed, printed)


def change(week: Week, symbol: str, since: int, until: int) -> float:
    return (week.last_price(symbol, until) or math.nan) / (week.last_price(symbol, since) or math.nan) - 1


def choose(week: Week, at: int) -> dict[str, float]:
    """Returns the weight of each pair that is held from `at` on."""
    candidates = [it for it in week.tradable(at) if week.last_price(it, at - DAY)]
    chosen = sorted(candidates, key=lambda it: (-change(week, it, at - DAY, at), it))[:HELD]
    return {it: 1 / len(chosen) for it in chosen}


def net_return(week: Week, holdings: dict[int, dict[str, float]], at: int) -> float:
    before, weights = holdings.get(at - PERIOD, {}), holdings[at]
    traded = sum(abs(weights.get(it, 0) - before.get(it, 0)) for it in before | weights)
    return sum(weight * change(week, it, at, at + PERIOD) for it, weight in weights.items()) - FEE * traded
