"""The package's exceptions."""

from datetime import timedelta


class Error(Exception):
    """The base class of all errors of this package."""


class ConfigurationError(Error):
    """The context, the certificate files or the lease agent cannot be used."""


class Unavailable(Error):
    """No region responded in time. The message has each one's cause."""


class Refused(Error):
    """The cluster refused the request. `name` identifies the problem, such as `unknown_symbol` or `not_allowed`."""

    def __init__(self, status: int, name: str, detail: str) -> None:
        super().__init__(status, name, detail)
        self.status, self.name, self.detail = status, name, detail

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


class LeaseTimeout(Error):
    """This region was not granted the lease in time."""


class LeaseLost(Error):
    """The lease has ended or moved, so the program must stop writing."""
