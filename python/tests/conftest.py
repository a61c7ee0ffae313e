"""Starts the cluster that the tests share. `CRYPTORUN_PROGRAM` names another binary than the release build."""

import os
from datetime import UTC, datetime
from pathlib import Path

import pytest

import cryptorun
from world import REPOSITORY, demo, wait_for


@pytest.fixture(scope="session")
def world(request):
    program = Path(os.environ.get("CRYPTORUN_PROGRAM", REPOSITORY / "target/release/cryptorun"))
    with demo(program, "--fast", "--app", "--pairs=4") as running:
        running.configure(lambda config: config["scopes"]["warm/global"].update(mode="auto"))
        # The demo only warns if it cannot import its history, and these tests need it. Stored rows are not added twice.
        wait_for("complete coverage", lambda: running.attempt("data", "coverage").returncode == 0, 120)
        running.ready_at = datetime.now(UTC)
        running.run("cold", "import", str(running.data / "simulated-history.csv"))
        yield running
        # A test's exception does not reach this fixture, and `demo` keeps its folder only after an exception.
        if request.session.testsfailed:
            pytest.fail(f"a test failed; the cluster's logs are in {running.data / 'logs'}", pytrace=False)


@pytest.fixture
def act_as(world, monkeypatch):
    def act(name):
        for key, value in world.identity(name).items():
            monkeypatch.setenv(key, value)
        # The client must find the workers by itself.
        monkeypatch.delenv("CRYPTORUN_WORKERS", raising=False)

    return act


@pytest.fixture
def market(act_as):
    act_as("ana")
    with cryptorun.connect(region="us-east-1") as connected:
        yield connected
