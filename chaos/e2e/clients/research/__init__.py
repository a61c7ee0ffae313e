"""Checks the example backtest, vectorbt and freqtrade on one host whose pairs change over a week."""

from pathlib import Path

from oracle.host import one_host

from .backtest import check_backtest
from .libraries import check_freqtrade, check_vectorbt
from .week import Week


def run(program: Path) -> None:
    with one_host(program) as host:
        week = Week(host)
        week.play()
        check_backtest(week)
        check_vectorbt(week)
        check_freqtrade(week)
