"""A reader, a stream and a lease while the cluster changes. These tests run last, because they move the scopes."""

import json
import signal
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from itertools import islice, pairwise, takewhile
from threading import Event

import pytest

import cryptorun
from world import SCOPE, example, wait_for

EAST, WEST, EUROPE = "us-east-1", "us-west-2", "eu-west-1"
PAIRS = ["BTC/USD", "ETH/USD"]
MINUTE = timedelta(minutes=1)


def minute_of(instant):
    return instant.replace(second=0, microsecond=0)


@pytest.mark.parametrize("is_reset", [False, True], ids=["hole", "reset"])
def test_a_stream_reads_the_trades_that_its_worker_did_not_send(market, is_reset):
    withheld = []

    def with_a_gap(messages):
        trades = (it for it in messages if it.get("event") == "trade")
        yield from islice(trades, 3)
        withheld.extend(json.loads(it["data"])["id"] for it in islice(trades, 5))
        if is_reset:
            yield {"event": "reset"}
            yield from trades
        yield next(trades)
        raise ConnectionError

    with market.stream("BTC/USD", venues="kraken", events="trades") as stream:
        stream._messages = with_a_gap(stream._messages)
        ids = [it.id for it in islice(stream, 20)]
    assert len(withheld) == 5 and set(withheld) < set(ids)
    assert len(set(ids)) == 20


def test_a_busy_worker_is_asked_again_after_the_wait_that_it_names(market, monkeypatch):
    pauses = []
    monkeypatch.setattr(time, "sleep", pauses.append)

    def request(_):
        if not pauses:
            raise cryptorun.Refused(429, "too_many_requests", "busy", 7)
        return "served"

    assert (market._regions.call(request), pauses) == ("served", [7])


def test_a_stream_starts_before_the_trades_that_wait_for_their_sync(market):
    with market.stream("BTC/USD", venues="kraken", events="trades") as stream:
        assert stream._started_at < datetime.now(UTC) - timedelta(seconds=1)


def test_a_stream_times_out_and_then_loses_nothing(market):
    ids, timeouts = [], 0
    with market.stream("BTC/USD", venues="kraken", events="trades", timeout="20ms") as stream:
        deadline = time.monotonic() + 60
        while (len(ids) < 20 or timeouts < 3) and time.monotonic() < deadline:
            try:
                ids.append(next(stream).id)
            except cryptorun.StreamTimeout:
                timeouts += 1
    assert timeouts >= 3 and sorted(ids) == list(range(min(ids), min(ids) + max(len(ids), 20)))


def test_a_stream_begins_in_the_past(world, market):
    since, until = world.ready_at, datetime.now(UTC) - timedelta(seconds=5)
    with market.stream("BTC/USD", venues="kraken", events="trades", since=since, timeout="30s") as stream:
        sent = {it.id for it in takewhile(lambda it: it.time < until, stream)}
    stored = market.trades("BTC/USD", venues="kraken", since=since, until=until).to_pandas().id
    assert len(stored) > 0 and set(stored) <= sent


def test_a_read_is_never_older_than_the_last_scan(act_as):
    act_as("ana")
    with cryptorun.connect(timeout="1s") as market, market.scans(PAIRS, since="2m", timeout="30s") as scans:
        end = next(scans).attrs["time"]
        assert (market.factors(PAIRS).to_pandas().as_of >= end).all()
        assert market.candles(PAIRS, since="5m", closed=True).to_pandas().closed.all()
        market._regions.finished_to += 3_600_000
        with pytest.raises(cryptorun.Unavailable, match="has not finished the minute"):
            market.candles(PAIRS)


def test_a_lease_is_held_in_one_region_and_ends_with_its_program(world, act_as):
    act_as("scanner-us-east-1")
    with pytest.raises(cryptorun.ConfigurationError, match="app/other"), cryptorun.lease("app/other"):
        pass
    with cryptorun.lease(SCOPE, timeout="30s") as first:
        assert first.check() > 0
        act_as("scanner-us-west-2")
        with pytest.raises(cryptorun.LeaseTimeout), cryptorun.lease(SCOPE, timeout="1s"):
            pass
        standby = world.start([sys.executable, "-u", "-c", example("lease.py", "python.md")], "scanner-us-west-2")
        world.switchover(WEST)
        with pytest.raises(cryptorun.LeaseLost):
            first.check()
    token = wait_for("the second holder", lambda: standby.output().partition("\n")[0]).split()[-1]
    assert int(token) > first.token
    standby.stop(signal.SIGKILL)
    wait_for("the end of its agent", lambda: not standby.family())


def test_reads_and_a_stream_outlast_a_lost_region_a_switchover_and_a_new_configuration(world, market):
    stream, events, regions, stop = market.stream(PAIRS, venues="kraken", exact=True), [], set(), Event()
    begun, scanned = datetime.now(UTC), []
    last_scan = begun + 3 * MINUTE / 2

    def follow():
        with stream:
            for event in stream:
                events.append(event)
                if stop.is_set():
                    return

    def scan():
        with market.scans(PAIRS, venues="kraken", since="1m") as scans:
            for frame in scans:
                scanned.append(frame.attrs["time"])
                assert sorted(frame.symbol) == PAIRS
                if scanned[-1] + MINUTE > last_scan:
                    return

    def read():
        while not stop.wait(0.2):
            result = market.candles(PAIRS, "1h", venues="kraken", limit=24)
            assert len(result) == 48
            regions.add(result.region)

    def has_caught_up(to):
        assert not following.done(), following.result()
        latest = {it.symbol for it in events[-200:] if isinstance(it, cryptorun.Trade) and it.time > to}
        return len(latest) == len(PAIRS)

    def change(config):
        config["scopes"]["warm/global"].update(mode="approve")
        config["people"]["service:reports"] = {"grants": [{"role": "reader"}]}

    with ThreadPoolExecutor() as pool:
        following, reading, scanning = pool.submit(follow), pool.submit(read), pool.submit(scan)
        try:
            wait_for("trades", lambda: has_caught_up(begun))
            # A frozen region closes no connection, so only a timeout reveals its loss.
            world.run("lab", "freeze", EAST)
            wait_for("another region", lambda: stream.region != EAST, 60)
            wait_for("a failover", lambda: world.scope("warm/global")["holder"] not in (None, EAST), 90)
            world.run("lab", "thaw", EAST)
            world.switchover(EUROPE if world.scope("warm/global")["holder"] == WEST else WEST, "warm/global")
            world.configure(change)
            world.run("lab", "kill", f"worker-{stream.region}")
            end = datetime.now(UTC)
            # The minute in which the cluster began to record lacks its first trades, and never becomes complete.
            since = minute_of(max(begun, world.ready_at + MINUTE))
            query = {"venues": "kraken", "since": since, "until": max(minute_of(end), since + MINUTE), "exact": True}

            def proven_candles():
                rows = market.candles(PAIRS, **query).to_arrow().to_pylist()
                return all(it["complete"] for it in rows) and rows

            candles = wait_for("proven candles", proven_candles, 180)
            time.sleep(3)
            settled = datetime.now(UTC)
            wait_for("the last events", lambda: has_caught_up(settled))
        finally:
            stop.set()
        following.result()
        reading.result()
        scanning.result()

    assert {later - earlier for earlier, later in pairwise(scanned)} == {MINUTE}
    assert len(regions) > 1
    last_sent = {}
    for candle in (it for it in events if isinstance(it, cryptorun.Candle)):
        assert last_sent.get((candle.symbol, candle.time)) != candle
        last_sent[candle.symbol, candle.time] = candle
    # Only a candle that regains its proof may come again.
    assert [it for it, count in Counter(events).items() if count > 1 and not getattr(it, "complete", False)] == []
    for symbol in PAIRS:
        trades = {it.id: it for it in events if isinstance(it, cryptorun.Trade) and it.symbol == symbol}
        stored = market.trades(symbol, venues="kraken", since=begun, until=end, exact=True).to_arrow().to_pylist()
        # Kraken's ids are consecutive, so they show a missed trade without the cluster's help.
        ids = sorted(it["id"] for it in stored)
        assert len(ids) > 20 and ids == list(range(ids[0], ids[-1] + 1))
        assert [trades.get(it["id"]) for it in stored] == [cryptorun.Trade(**it) for it in stored]
    for row in candles:
        sent = last_sent[row["symbol"], row["time"]]
        assert (sent.close, sent.volume, sent.trades) == (row["close"], row["volume"], row["trades"])
