"""The package's exceptions and warnings."""

import inspect
import warnings
from collections.abc import Iterable
from datetime import timedelta


class Error(Exception):
    """The base class of all errors of this package."""


class ConfigurationError(Error):
    """The context, the certificate files or the lease agent cannot be used."""


class Unavailable(Error):
    """No region responded in time. The message has each one's cause."""


class StreamTimeout(Error):
    """A stream had no event within its `timeout`. Iterate again to go on waiting; no event is lost."""


class Refused(Error):
    """The cluster refused the request. `name` identifies the problem, such as `unknown_symbol` or `not_allowed`."""

    def __init__(self, status: int, name: str, detail: str, retry_after_seconds: float = 0) -> None:
        super().__init__(status, name, detail, retry_after_seconds)
        self.status, self.name, self.detail, self.retry_after_seconds = status, name, detail, retry_after_seconds

    def __str__(self) -> str:
        return self.detail


class StaleData(Error):
    """Every region that responded has data older than `max_staleness`. `region` has the freshest."""

    def __init__(self, staleness: timedelta, max_staleness: timedelta, region: str) -> None:
        super().__init__(staleness, max_staleness, region)
        self.staleness, self.max_staleness, self.region = staleness, max_staleness, region

    def __str__(self) -> str:
        age, limit = self.staleness.total_seconds(), self.max_staleness.total_seconds()
        return f"the freshest data, in {self.region}, is {age:g} s old, and the limit is {limit:g} s"


class FetchFailed(Error):
    """A fetch was stopped, or a venue failed to deliver history that it offers."""


class LeaseTimeout(Error):
    """This region was not granted the lease in time."""


class LeaseLost(Error):
    """The lease has ended or moved, so the program must stop writing."""


class DataWarning(UserWarning):
    """A result covers less than was requested, or may mislead a backtest.

    For example, the requested range begins before the stored history, or before the universe was recorded.
    """


def warn(sentences: Iterable[str]) -> None:
    """Attributes each warning to the first caller outside this package."""
    frame, level = inspect.currentframe(), 1
    while frame and frame.f_globals.get("__name__", "").startswith("cryptorun."):
        frame, level = frame.f_back, level + 1
    for sentence in sentences:
        warnings.warn(sentence, DataWarning, stacklevel=level)
