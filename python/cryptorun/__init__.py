"""The Python client of cryptorun: market data as data frames, a resuming stream, and application leases.

import cryptorun

market = cryptorun.connect()
df = market.candles(["BTC/USD", "ETH/USD"], "1h", since="30d").to_pandas()
"""

from ._errors import ConfigurationError, Error, LeaseLost, LeaseTimeout, Refused, StaleData, Unavailable
from ._events import Candle, Trade
from ._lease import Lease, lease
from ._market import Market, connect
from ._result import Result
from ._stream import Stream

__all__ = [
    "Candle",
    "ConfigurationError",
    "Error",
    "Lease",
    "LeaseLost",
    "LeaseTimeout",
    "Market",
    "Refused",
    "Result",
    "StaleData",
    "Stream",
    "Trade",
    "Unavailable",
    "connect",
    "lease",
]
