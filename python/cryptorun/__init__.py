"""The Python client of cryptorun: market data as data frames, a resuming stream, and application leases.

import cryptorun

market = cryptorun.connect()
df = market.candles(["BTC/USD", "ETH/USD"], "1h", since="30d").to_pandas()
"""

from ._batches import Batches
from ._errors import (
    ConfigurationError,
    DataWarning,
    Error,
    FetchFailed,
    LeaseLost,
    LeaseTimeout,
    Refused,
    StaleData,
    StreamTimeout,
    Unavailable,
)
from ._events import Candle, Trade
from ._fetch import Fetch
from ._lease import Lease, lease
from ._market import Market, connect
from ._result import Result
from ._scans import Scans
from ._stream import Stream

__all__ = [
    "Batches",
    "Candle",
    "ConfigurationError",
    "DataWarning",
    "Error",
    "Fetch",
    "FetchFailed",
    "Lease",
    "LeaseLost",
    "LeaseTimeout",
    "Market",
    "Refused",
    "Result",
    "Scans",
    "StaleData",
    "Stream",
    "StreamTimeout",
    "Trade",
    "Unavailable",
    "connect",
    "lease",
]
