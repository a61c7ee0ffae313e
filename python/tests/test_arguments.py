"""Tests that need no cluster."""

import os
from datetime import UTC, date, datetime, timedelta, timezone

import numpy
import pandas
import pytest

import cryptorun
from cryptorun._arguments import format_amount, format_names, format_time, parse_span, to_milliseconds
from cryptorun._context import resolve
from cryptorun._events import Delivered

NOON = datetime(2026, 1, 10, 12, tzinfo=UTC)


@pytest.mark.parametrize(
    "time",
    [
        NOON,
        NOON.astimezone(timezone(timedelta(hours=-5))),
        pandas.Timestamp(NOON),
        1_768_046_400_000,
        1_768_046_400_000.0,
        numpy.int64(1_768_046_400_000),
    ],
)
def test_every_form_of_a_time_means_the_same_instant(time):
    assert datetime.fromisoformat(format_time("since", time)) == NOON
    assert to_milliseconds("since", time) == 1_768_046_400_000


def test_amounts_keep_their_fractions():
    amounts = [0.4, numpy.float64(1e-7), 250_000.0, 1e16, "10k"]
    assert [format_amount(it) for it in amounts] == ["0.4", "0.0000001", "250000", "10000000000000000", "10k"]


def test_days_and_spans():
    assert format_time("since", date(2026, 1, 10)) == "2026-01-10"
    assert format_time("since", timedelta(hours=1)) == "3600000ms"
    assert parse_span("timeout", "1h 30m") == timedelta(minutes=90)
    assert parse_span("since", "1y") == timedelta(days=365)
    assert to_milliseconds("since", "2026-01-10") == 1_768_003_200_000


@pytest.mark.parametrize(
    ("convert", "value", "cause"),
    [
        (format_time, NOON.replace(tzinfo=None), "no time zone"),
        (format_time, 1_768_046_400, "13 digits"),
        (parse_span, 90, "such as '90s'"),
        (format_names, [], "pass None"),
    ],
)
def test_ambiguous_values_are_refused_with_the_cause(convert, value, cause):
    with pytest.raises(ValueError, match=cause):
        convert("parameter", value)


def test_the_current_context_follows_its_link_to_a_bundle(tmp_path, monkeypatch):
    for name in [it for it in os.environ if it.startswith("CRYPTORUN_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    with pytest.raises(cryptorun.ConfigurationError, match="no current context"):
        cryptorun.connect()
    bundle, contexts = tmp_path / "bundle", tmp_path / "cryptorun/contexts"
    bundle.mkdir()
    contexts.mkdir(parents=True)
    text = "name: ana@prod\r\nendpoints: [east:7400]\r\nca: ca.pem\r\ncert: cert.pem\r\nkey: key.pem\r\n"
    (bundle / "context.yaml").write_text(text, encoding="utf-8-sig")
    (contexts / "ana@prod.yaml").symlink_to(bundle / "context.yaml")
    (tmp_path / "cryptorun/current-context").write_text("ana@prod\n")
    assert resolve(None) == resolve("ana@prod") == resolve(bundle)
    assert (resolve(None).endpoints, resolve(None).cert) == (["east:7400"], bundle / "cert.pem")
    with pytest.raises(cryptorun.ConfigurationError, match="known: ana@prod"):
        cryptorun.connect("ben@prod")
    with pytest.raises(cryptorun.ConfigurationError, match=r"cannot read .*ca\.pem"):
        cryptorun.connect()


def test_repeated_trades_are_recognized_in_any_order():
    def trade(number):
        return cryptorun.Trade("kraken", "BTC/USD", number, NOON + timedelta(seconds=number), 1.0, 1.0, "buy")

    delivered = Delivered()
    numbers = [5, 6, 9, 6, 3, 8, 5, 4, 9, 12]
    assert [it for it in numbers if delivered.add(trade(it))] == [5, 6, 9, 3, 8, 4, 12]
    assert [(before.second, after.second) for _, before, after in delivered.holes()] == [(6, 8), (9, 12)]


def test_a_candle_comes_again_only_if_it_is_new_or_regains_its_proof():
    def candle(quality):
        values = [1.0] * 7
        return cryptorun.Candle("kraken", "BTC/USD", "1m", NOON, *values, 3, quality == "proven", quality, "", "trades")

    delivered = Delivered()
    sent = ["provisional", "proven", "provisional", "proven", "unknown", "proven", "proven"]
    assert [it for it in sent if delivered.add(candle(it))] == ["provisional", "proven", "unknown", "proven"]


def test_a_context_in_a_mounted_secret_outlives_its_rotation(tmp_path):
    (tmp_path / "..first").mkdir()
    (tmp_path / "..first/context.yaml").write_text("{endpoints: [a:1], ca: ca.pem, cert: cert.pem, key: key.pem}")
    (tmp_path / "..data").symlink_to("..first")
    (tmp_path / "context.yaml").symlink_to("..data/context.yaml")
    assert resolve(tmp_path).key == tmp_path.resolve() / "key.pem"
