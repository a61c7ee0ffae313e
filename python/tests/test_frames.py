"""Wide frames, filled intervals and batches, on responses that the tests make up."""

import io
import json
import random
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from types import SimpleNamespace

import pandas
import pyarrow
import pytest

import cryptorun
from cryptorun._regions import Attempt, Worker

START, MINUTE = datetime(2026, 1, 10, tzinfo=UTC), timedelta(minutes=1)
NUMBERS = ["open", "high", "low", "close", "volume", "quote_volume", "taker_buy_volume"]
# A pair's minutes are written as letters. `T`, `V`, `F` and `U` have a candle, and so has `B`, a price break.
QUALITIES = {"proven": "TVB.", "provisional": "F,", "unknown": "U?"}
ORIGINS = {"T": "trades", "V": "venue", "F": "file", "U": "trades", "B": "trades"}


def quality_of(letters):
    return [name for name, own in QUALITIES.items() if set(own) & set(letters)][-1]


class FakeWorker:
    """Serves candles whose close is the number of their minute."""

    def __init__(self, sources, **header):
        self.sources, self.header, self.bodies = sources, header, []
        self.after_request = lambda: None
        attempt = Attempt(Worker("home", ""), 1, False)
        self.market = cryptorun.Market(
            SimpleNamespace(https=self, finished_to=0, call=lambda it: it(attempt)), "global"
        )
        self.span = {"since": START, "until": START + max(map(len, sources.values())) * MINUTE}

    def candles(self, **options):
        return self.market.candles(**self.span, **options)

    @contextmanager
    def request(self, _address, _path, query, _silence_seconds):
        table, body = self.table(query), io.BytesIO()
        with pyarrow.ipc.new_stream(body, table.schema) as writer:
            writer.write_table(table, max_chunksize=7)
        body.seek(0)
        self.bodies.append(body)
        self.after_request()
        yield body

    def table(self, query):
        first, end = ((datetime.fromisoformat(query[it]) - START) // MINUTE for it in ("since", "until"))
        rows, selected = [], ""
        for source, letters in self.sources.items():
            venue, symbol = source.split(":")
            if query["venues"] in (None, venue) and query["symbols"] in (None, symbol):
                selected += letters[first:end]
                rows += [
                    {"venue": venue, "symbol": symbol, "interval": "1m", "time": START + n * MINUTE, "trades": 3}
                    | {"quality": quality_of(it), "complete": it in "TVB", "origin": ORIGINS[it]}
                    | dict.fromkeys(NUMBERS, n + 1)
                    | {"close": n, "price_break": it == "B"}
                    for n, it in enumerate(letters[first:end], first)
                    if it in ORIGINS
                ]
        number = pyarrow.decimal128(38, 18) if query["numbers"] == "exact" else pyarrow.float64()
        text = pyarrow.dictionary(pyarrow.int32(), pyarrow.string())
        types = dict.fromkeys(["venue", "symbol", "interval", "quality", "origin"], text)
        types |= {"time": pyarrow.timestamp("us", "UTC"), "trades": pyarrow.int64(), "complete": pyarrow.bool_()}
        types |= {"price_break": pyarrow.bool_()}
        header = json.dumps({"region": "home", "quality": quality_of(selected), **self.header})
        schema = pyarrow.schema(types | dict.fromkeys(NUMBERS, number), {"cryptorun": header})
        return pyarrow.Table.from_pylist(rows, schema)


def digits(series):
    return "".join("-" if pandas.isna(it) else str(int(it)) for it in series)


@pytest.mark.parametrize(
    ("minutes", "closes"),
    [
        ("T..V..", "000333"),
        ("T.B.T.", "00-244"),
        ("..T.T?", "--224-"),
        ("V.?.V.", "00--44"),
        ("T.U.T.", "00--44"),
        ("F,,F,F", "0--3-5"),
        ("T,T,V,", "002-4-"),
        ("T??T??", "0--3--"),
    ],
)
def test_only_proven_quiet_intervals_after_a_proven_close_are_filled(minutes, closes):
    wide = FakeWorker({"kraken:A": minutes, "kraken:B": "TTUTTT"}).candles(fill=True).wide()
    assert (digits(wide.A), digits(wide.B), wide.index.freq) == (closes, "01-345", MINUTE)


@pytest.mark.parametrize("seed", range(10))
def test_filling_equals_a_walk_through_every_minute(seed):
    minutes = "T" + "".join(random.Random(seed).choices("TVFU.?", [3, 3, 1, 1, 20, 1], k=150))
    expected, close = {}, None
    for n, letter in enumerate(minutes):
        close = n if letter in "TV" else close if letter == "." else None
        if letter == "." and close is not None:
            expected[START + n * MINUTE] = close
    worker = FakeWorker({"kraken:A": minutes}, proven_to=int((START + 15 * seed * MINUTE).timestamp() * 1000))
    frame = worker.candles(fill=True).to_pandas(time_index=True)
    assert frame[frame.filled].close.to_dict() == expected


def test_a_filled_candle_is_flat_and_has_no_volume():
    frame = FakeWorker({"kraken:A": "TT."}).candles(fill=True, exact=True).to_pandas(time_index=True)
    assert frame[[*NUMBERS, "trades"]].iloc[-1].tolist() == [1, 1, 1, 1, 0, 0, 0, 0]
    assert isinstance(frame.close.iloc[-1], Decimal) and frame.index.freq == MINUTE


def test_a_gap_that_is_repaired_during_the_read_is_not_taken_for_quiet():
    worker = FakeWorker({"kraken:A": "T???T"})
    worker.after_request = lambda: worker.sources.update({"kraken:A": "T.T.T"})
    assert digits(worker.candles(fill=True).wide().A) == "00--4"


def test_a_long_unknown_span_takes_few_requests():
    worker = FakeWorker({"kraken:A": "T." + "?" * 5000 + "T."})
    assert len(worker.candles(fill=True)) == 4 and len(worker.bodies) < 30


def test_a_symbol_at_two_venues_needs_a_choice():
    result = FakeWorker({"kraken:A": "T.T", "okx:A": "..T"}).candles()
    with pytest.raises(ValueError, match=r"A has rows of kraken, okx.*by_venue=True"):
        result.wide()
    assert digits(result.wide(by_venue=True)["okx", "A"]) == "--2"
    assert digits(result.wide(["close", "volume"], by_venue=True)["volume", "kraken", "A"]) == "1-3"
    assert result.to_pandas().index.tolist() == [0, 1, 2]
    assert result.to_pandas(time_index=True).venue.tolist() == ["kraken", "kraken", "okx"]


def test_an_empty_result_gives_empty_frames():
    result = FakeWorker({"kraken:A": "??"}).candles(fill=True)
    assert result.wide().empty and result.to_pandas(time_index=True).empty


def test_a_warning_is_issued_once_at_the_callers_line():
    with pytest.warns(cryptorun.DataWarning) as caught:
        result = FakeWorker({"kraken:A": "T.?T"}, warnings=["history begins later"]).candles(fill=True)
    assert [(str(it.message), it.filename) for it in caught] == [(result.warnings[0], __file__)]


def test_batches_are_read_on_demand_and_a_broken_response_is_an_error():
    worker = FakeWorker({"kraken:A": "T" * 205})
    assert [len(it) for it in worker.market.batches(100).candles(**worker.span)] == [100, 100, 5]
    batches = worker.market.batches(10).candles(**worker.span)
    assert digits(next(batches).wide().A) == "0123456789"
    worker.bodies[-1].truncate()
    with pytest.raises(cryptorun.Unavailable, match="after 10 rows"):
        next(batches)
