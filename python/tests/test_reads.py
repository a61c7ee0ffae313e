"""Reads from a healthy cluster."""

import gzip
import io
import json
import pickle
import re
import shutil
import socket
import subprocess
import sys
import time
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from functools import partial
from urllib.parse import urlencode

import numpy
import pandas
import pyarrow.csv
import pyarrow.parquet
import pytest

import cryptorun
from world import REGIONS, REPOSITORY, example, wait_for

PAIRS = ["BTC/USD", "ETH/USD"]
# The end of the reads that are compared, which lies in the demo's history.
END = datetime.now(UTC).replace(minute=0, second=0, microsecond=0) - timedelta(hours=2)


@pytest.fixture
def ranked(act_as):
    """Waits until the imported history has reached the factors of every region, since a client may choose any."""

    def is_ranked(market):
        rows = market.factors(venues="kraken").to_pandas()
        is_usable = rows.quality.isin(["proven", "provisional"]) & rows.rsi.notna() & (rows.staleness < 60_000)
        return len(rows) == 4 and is_usable.all()

    act_as("ana")
    for region in REGIONS:
        with cryptorun.connect(region=region) as market:
            wait_for(f"factors in {region}", partial(is_ranked, market), 180)


def get(world, route, headers=None, **query):
    worker = world.identity("ana")["CRYPTORUN_WORKERS"].split(",")[0].split("=")[1]
    connection = world.connection(worker)
    connection.request("GET", f"/v1/data/{route}?{urlencode(query)}", headers=headers or {})
    response = connection.getresponse()
    assert response.status == 200, response.read()
    return response


def test_candles_are_a_data_frame_of_floats_with_their_quality(market):
    result = market.candles(PAIRS, "1h", venues="kraken", since="3d")
    frame = result.to_pandas()
    assert sorted(set(frame.symbol)) == PAIRS and len(frame) == len(result) > 100
    assert numpy.isfinite(numpy.log(frame.close * 1.01)).all()
    assert str(frame.time.dt.tz) == "UTC"
    assert (result.region, frame.attrs["quality"]) == ("us-east-1", result.quality)
    assert result.quality in ("proven", "provisional", "unknown") and result.staleness < timedelta(minutes=2)
    assert result.to_polars()["close"].to_list() == frame.close.tolist() == result.to_arrow()["close"].to_pylist()
    assert len(market.candles(PAIRS, since=1_000_000_000_000, until="2002-01-01").to_pandas().columns) == 19


@pytest.mark.parametrize(
    ("route", "query"),
    [("trades", {}), ("candles", {"interval": "5m"}), ("factors", {"every": "1h"})],
)
def test_every_format_has_the_same_values(world, market, route, query):
    query = {**query, "since": int((END - timedelta(days=1)).timestamp() * 1000), "until": END.isoformat()}
    arrow = pyarrow.ipc.open_stream(get(world, route, format="arrow", **query).read()).read_all()
    parquet = pyarrow.parquet.read_table(io.BytesIO(get(world, route, format="parquet", **query).read()))
    rows = arrow.to_pylist()
    assert len(rows) > 20 and parquet.to_pylist() == rows
    as_typed = pyarrow.csv.ConvertOptions(column_types=parquet.schema)
    assert pyarrow.csv.read_csv(get(world, route, format="csv", **query), convert_options=as_typed).to_pylist() == rows

    def parse(text, like):
        return {Decimal: Decimal, datetime: datetime.fromisoformat}.get(type(like), lambda it: it)(text)

    texts = json.load(get(world, route, **query))["rows"]
    assert [{key: parse(it[key], row[key]) for key in it} for it, row in zip(texts, rows, strict=True)] == rows
    floats = [{key: float(it) if isinstance(it, Decimal) else it for key, it in row.items()} for row in rows]
    query["until"] = END
    assert getattr(market, route)(**query).to_arrow().to_pylist() == floats


def test_text_is_compressed_on_request(world):
    query = {"format": "csv", "since": "2d", "until": END.isoformat(), "interval": "1d", "symbols": "BTC/USD"}
    response = get(world, "candles", {"Accept-Encoding": "gzip"}, **query)
    assert response.headers["content-encoding"] == "gzip"
    assert gzip.decompress(response.read()).startswith(b"venue,symbol,interval")
    assert json.loads(gzip.decompress(get(world, "coverage", {"Accept-Encoding": "gzip"}).read()))
    assert "content-encoding" not in get(world, "candles", **query).headers


def test_coverage_has_a_row_for_each_scope_and_source(world, market):
    rows = market.coverage().to_pandas()
    listed = json.load(get(world, "coverage"))
    assert list(zip(rows.scope, rows.venue, rows.symbol, strict=True)) == [
        (it["scope"], it["venue"], it["symbol"]) for it in listed
    ]
    assert rows.lost_trades.sum() == 0


def test_factors_take_filters(ranked, market):
    assert len(market.factors(PAIRS, venues="kraken", min_turnover=1.5, traded_within="1h", max_staleness="5m")) == 2
    assert len(market.factors(PAIRS, venues="kraken", min_turnover=1e15)) == 0


def test_past_factors_are_a_wide_frame_of_the_requested_times(market):
    wide = market.factors(PAIRS, venues="kraken", since=END - timedelta(hours=6), until=END).wide("price")
    assert list(wide.columns) == PAIRS and wide.notna().all(axis=None) and wide.index.freq == timedelta(hours=1)
    assert list(wide.index) == [END - timedelta(hours=it) for it in range(6, 0, -1)]


def test_batches_and_a_pickled_client_give_the_same_rows(market):
    query = {"venues": "kraken", "since": END - timedelta(days=1), "until": END}
    whole = market.candles(PAIRS, "1h", **query).to_arrow().to_pylist()
    # An abandoned response must not leave its rest on a connection that is used again.
    next(market.batches(1).trades(**query))
    batches = [it.to_arrow().to_pylist() for it in market.batches(20).candles(PAIRS, "1h", **query)]
    assert batches == [whole[:20], whole[20:40], whole[40:]]
    with pickle.loads(pickle.dumps(market)) as copy:
        assert pickle.loads(pickle.dumps(copy.candles(PAIRS, "1h", **query))).to_arrow().to_pylist() == whole


def test_a_range_before_the_stored_history_warns(market):
    with pytest.warns(cryptorun.DataWarning, match="fetch"):
        market.candles(PAIRS, "1d", venues="kraken", since="1y")
    assert market.candles(PAIRS, "1h", venues="kraken", since="1d").warnings == []


def test_liquidity_has_a_row_for_each_book(market):
    def measured():
        rows = market.liquidity(PAIRS, venues="kraken").to_arrow().to_pylist()
        return all(it["time"] and it["spread_bps"] and it["bid_depth_2"] for it in rows) and rows

    assert [it["symbol"] for it in wait_for("verified books", measured, 120)] == PAIRS
    with pytest.raises(cryptorun.Refused):
        market.liquidity("NONE/USD")


def test_a_scope_without_a_rule_says_why_its_universe_is_empty(market):
    with pytest.warns(cryptorun.DataWarning, match="no rule"):
        assert market.universe().to_pandas().symbol.empty


def test_a_fetch_finds_the_holder_and_waits_for_its_candles(world, act_as):
    act_as("ana")
    other = next(it for it in REGIONS if it != world.scope("cold/global")["holder"])
    query = {"venues": "binance", "since": END - timedelta(days=20, hours=3), "until": END - timedelta(days=20)}
    with cryptorun.connect(region=other) as market:
        assert market.fetch("C003/USD", "1h", dry_run=True, **query).state == "planned"
        fetch = market.fetch("C003/USD", "1h", **query)
        assert (fetch.state, fetch.rows) == ("done", 3)
        assert market.candles("C003/USD", "1h", **query).to_pandas().origin.tolist() == ["venue"] * 3


def test_a_stopped_start_is_named_as_the_cause(world, tmp_path):
    bundle = shutil.copytree(world.data / "pki/ana", tmp_path / "deploy/users/ana")
    (tmp_path / "start.lock").touch()
    with socket.socket() as not_listening:
        not_listening.bind(("127.0.0.1", 0))
        context = {it: f"{it}.pem" for it in ("ca", "cert", "key")}
        context["endpoints"] = f"127.0.0.1:{not_listening.getsockname()[1]}"
        (bundle / "context.yaml").write_text(json.dumps(context))
        with pytest.raises(cryptorun.Unavailable, match="run `cryptorun start`"):
            cryptorun.connect(bundle, timeout="1ms").factors()


def test_errors_have_their_own_types(market, act_as):
    with pytest.raises(cryptorun.Refused, match="no data of NONE/USD") as refused:
        market.trades("NONE/USD")
    assert refused.value.name == "unknown_symbol"
    with pytest.raises(cryptorun.StaleData) as stale:
        market.candles(PAIRS, max_staleness="0s")
    assert stale.value.staleness > timedelta(0)
    act_as("scanner-us-east-1")
    with pytest.raises(cryptorun.Refused) as refused:
        cryptorun.connect().candles(PAIRS)
    assert refused.value.status == 403


def test_a_worker_with_a_revoked_certificate_is_not_read(world, market, tmp_path, monkeypatch):
    authority = shutil.copytree(world.data / "pki/authority", tmp_path / "ca")
    world.run("pki", "revoke", str(authority), str(world.data / "pki/worker-us-east-1/cert.pem"))
    assert market.candles(PAIRS).region == "us-east-1"
    monkeypatch.setenv("CRYPTORUN_CRL", str(authority / "crl.pem"))
    with cryptorun.connect(region="us-east-1") as careful:
        assert careful.candles(PAIRS).region != "us-east-1"


def test_the_examples_and_the_manual_run(ranked):
    for arguments, expected in [
        ([REPOSITORY / "examples/scanner.py", "1"], "BTC/USD"),
        ([REPOSITORY / "examples/backtest.py"], "momentum after fees"),
        (["-c", example("frames.py", "python.md")], "ETH/USD"),
        (["-c", example("wide.py", "python.md")], "ETH/USD"),
        (["-c", example("batches.py", "python.md")], "BTC"),
        (["-c", example("scans.py", "python.md")], "/USD"),
        (["-c", example("stream.py", "python.md")], "BTC/USD"),
    ]:
        output = subprocess.check_output([sys.executable, *arguments], text=True, timeout=60)
        assert expected in output and "nan" not in output


def test_a_price_break_is_never_booked_in_silence(world, market, tmp_path):
    first, file = (int(time.time()) // 3600 - 100) * 3600, tmp_path / "zzz.csv"
    prices = {hour: 2 + hour / 100 if hour < 50 else 2500 for hour in [*range(50), *range(51, 96)]}
    lines = [f"{first + hour * 3600},{it},{it},{it},{it},1000\n" for hour, it in prices.items()]
    file.write_text("time,open,high,low,close,volume\n" + "".join(lines))
    world.run("cold", "import", str(file), "--source", "kraken:ZZZ/USD")
    [found] = wait_for("break", lambda: market.breaks("ZZZ/USD").to_arrow().to_pylist())
    assert (found["time"].timestamp(), found["price_after"]) == (first + 51 * 3600, 2500)
    with pytest.warns(cryptorun.DataWarning, match="price break.*ZZZ/USD"):
        close = market.candles("ZZZ/USD", "4h", since="5d").wide("close")
    assert close.pct_change(fill_method=None).max().item() < 0.1

    export = ["cold", "export", "--symbol", "ZZZ/USD", "--interval", "1h"]
    assert "price break" in world.attempt(*export).stderr
    world.run(*export, "--format", "freqtrade", "--out", str(tmp_path))
    assert set(pandas.read_feather(tmp_path / "kraken/ZZZ_USD-1h.feather").close) == {2500}
    # The example reads from any region, and takes the venue with the most pairs.
    for region in REGIONS:
        with cryptorun.connect(region=region) as there:
            wait_for("its factors", lambda it=there: "ZZZ/USD" in it.factors().to_arrow()["symbol"].to_pylist())
    printed = subprocess.check_output([sys.executable, REPOSITORY / "examples/backtest.py"], text=True, timeout=60)
    assert "price break" in printed and all(abs(float(it)) < 100 for it in re.findall(r"([-+][\d.]+)%", printed))
