"""What a user of `lease run` and `lease agent` meets: the manual's examples, mistakes, signals and crashes."""

import json
import signal
import socket
import time
from pathlib import Path
from typing import Any

from world import FOR_LEASES, REGIONS, SCOPE, Demo, Started, check, demo, example, wait_for

EAST, WEST, EUROPE = REGIONS
JOB_WAIT_S = 3
OPERATOR_COMMANDS = [
    "status --check",
    "slo",
    "cluster status --check",
    "warm digest",
    "hot gaps",
    "hot quotes",
    "hot feeds",
    "hot reconcile",
    "cold ls",
    "cold verify",
    "cold backfill",
    "data checks",
    "compliance residency",
    f"replication explain --tier {SCOPE} --target {WEST}",
    "audit verify",
]


def says(process: Started, text: str) -> None:
    wait_for(f"{text!r} in {process.log}", lambda: text in process.output())


def shell(world: Demo, script: str, *options: str) -> Started:
    return world.lease(EAST, "run", SCOPE, *options, "--", "sh", "-c", script)


def mistakes(world: Demo) -> None:
    def add_scope(config: dict[str, Any]) -> None:
        config["scopes"]["app/other"] = config["scopes"][SCOPE]
        config["services"]["app/other"] = ["other"]

    world.configure(add_scope)
    (world.folder / "plain").write_text("")
    service = f"scanner-{EAST}"
    worker = world.identity(service)["CRYPTORUN_WORKERS"].split(",")[0].split("=")[1]
    for command, identity, code, message in [
        ("lease run app/scaner -- true", service, 2, SCOPE),
        ("lease run app/other -- true", service, 3, "services"),
        ("lease run warm/global -- true", service, 2, "lease agent"),
        (f"lease run {SCOPE} -- true", "ana", 2, "service's certificate"),
        (f"lease run {SCOPE} -- no-such-program", service, 127, "no-such-program"),
        (f"lease run {SCOPE} -- ./plain", service, 126, "plain"),
        (f"lease agent {SCOPE} --listen 0.0.0.0:7420", service, 2, "loopback"),
        (f"warm get --symbol BTC/USD --worker {worker}", service, 3, "scanner"),
        ("status", service, 3, "scanner"),
        (f"lease run {SCOPE} --fence false --max-restarts 0 -- touch ran", service, 1, "fence command"),
    ]:
        done = world.attempt(*command.split(), by=identity)
        check(f"{command}: exit code {code}", done.returncode == code and message in done.stderr, done)
    check("no mistake leaves a lease held", world.holder() is None and not (world.folder / "ran").exists())


def exits_and_signals(world: Demo) -> None:
    check("exit code 0 passes through", shell(world, "true").wait(30) == 0)
    check("exit code 42 passes through", shell(world, "exit 42", "--max-restarts", "0").wait(30) == 42)
    script = "trap 'echo reloaded' HUP; trap 'exit 7' TERM; setsid sleep 99 & echo up; while :; do sleep 0.1; done"
    wrapper = shell(world, script, "--grace", "1s")
    says(wrapper, "up\n")
    wrapper.send_signal(signal.SIGHUP)
    says(wrapper, "reloaded\n")
    check("signals pass through, and no daemon is left", wrapper.stop() == 7 and not wrapper.family())
    check("a stopped wrapper releases the lease", world.holder() is None)


def crashes(world: Demo) -> None:
    wrapper = shell(world, "date +%s.%N >>starts; exit 9", "--max-restarts", "4")
    wait_for("crash in status", lambda: "exited with code 9" in world.run("status"))
    check("a crashing program ends the wrapper with its code", wrapper.wait(60) == 9)
    starts = [float(it) for it in (world.folder / "starts").read_text().split()]
    check("it was retried with backoff", len(starts) == 5 and starts[-1] - starts[0] > 2, starts)


def hand_over(world: Demo) -> None:
    (world.folder / "run.sh").write_text(example("run.sh"))
    slow = "(trap 'sleep 1; touch drained; exit' TERM; echo up; while :; do sleep 0.1; done) & wait"
    first = shell(world, slow)
    says(first, "up\n")
    second = world.lease(WEST, "run", SCOPE, "--", "sh", "-c", "test -e drained && echo after; sleep 600")
    third = world.start(["sh", "run.sh"], f"scanner-{EUROPE}")
    wait_for("healthy status", lambda: world.attempt("status", "--check").returncode == 0, 60)
    # A region that has just started is healthy while it still fetches the trades from before its first one.
    wait_for("complete coverage", lambda: world.attempt("data", "coverage").returncode == 0, 60)
    for command in OPERATOR_COMMANDS:
        world.run(*command.split())
    plan = world.run("replication", "switchover", "--tier", SCOPE, "--to", WEST)
    check("operator commands work while programs are connected, and loss is not tracked", "not tracked" in plan, plan)
    world.switchover(WEST)
    says(second, "after\n")
    check("a switchover waits for the whole process group", first.poll() is None)
    world.switchover(EUROPE)
    says(third, "running with token")
    world.switchover(EAST)
    for wrapper in (third, second, first):
        wrapper.stop()


def health(world: Demo) -> None:
    script = "echo $$ >pid; echo up; kill -STOP $$"
    probe = "! grep -q stopped /proc/$(cat pid)/status"
    options = ["--health", probe, "--health-interval", "300ms", "--grace", "1s", "--max-restarts", "1"]
    wrapper = shell(world, script, *options)
    code = wrapper.wait(60)
    check("a hung program is restarted, then given up", (code, wrapper.output().count("up\n")) == (1, 2), code)
    daemon = "setsid sh -c 'trap \"touch told; exit\" TERM; echo up; while :; do sleep 0.1; done' & wait"
    wrapper = shell(world, daemon, "--health", "true", "--health-interval", "100ms")
    says(wrapper, "up\n")
    time.sleep(1)  # Several checks pass.
    wrapper.stop()
    check("a healthy program keeps running, and its daemon gets SIGTERM", (world.folder / "told").exists())


def job(world: Demo) -> None:
    runs = [run_period(world, period) for period in range(2)]
    check("a job runs once per period, and every region exits with 0", runs == [(1, [0, 0, 0])] * 2, runs)
    incidents = json.loads(world.run("status", "-o", "json")).get("incidents", [])
    check("an idle job is no incident", not [it for it in incidents if SCOPE in it["scopes"]], incidents)
    run_period(world, 2, exit_code=7)
    shown = world.run("status")
    check("status shows a failed job", "with exit code 7" in shown, shown)
    run_period(world, 3)
    check("its next success is recorded", world.scope()["last_run"]["exit_code"] == 0, world.scope())


def run_period(world: Demo, period: int, exit_code: int = 0) -> tuple[int, list[int]]:
    """Starts a job in every region, twice `--wait` after the last period. Returns its runs and the exit codes."""
    time.sleep(2 * JOB_WAIT_S)
    log = world.folder / f"period-{period}"
    log.write_text("")
    script = f"echo ran >>{log.name}; exit {exit_code}"
    command = ["run", SCOPE, "--once", "--wait", f"{JOB_WAIT_S}s", "--", "sh", "-c", script]
    wrappers = [world.lease(region, *command) for region in REGIONS]
    codes = [it.wait(60) for it in wrappers]
    printed = "".join(it.output() for it in wrappers if it.returncode == 0)
    check("a job's process that exits with 0 prints nothing", not printed, printed)
    return log.read_text().count("ran"), codes


def ask(path: Path) -> dict[str, Any]:
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(str(path))
        connection.sendall(b"GET /watch HTTP/1.0\r\n\r\n")
        return dict(json.loads(next(line for line in connection.makefile() if line.startswith("{"))))


def agents(world: Demo) -> None:
    (world.folder / "ask.py").write_text(example("ask.py"))
    sockets = {name: world.folder / f"{name}.sock" for name in ("west", "follower")}
    east = world.lease(EAST, "agent", SCOPE)
    west = world.lease(WEST, "agent", SCOPE, "--listen", str(sockets["west"]))
    follow = ["cryptorun", "lease", "agent", "warm/global", "--listen", str(sockets["follower"])]
    follower = world.start(follow, "ana")
    for agent in (east, west, follower):
        says(agent, "listening")
    says(world.start(["python3", "ask.py"], "ana"), "scanning with token")
    check("a standby agent does not hold", not ask(sockets["west"])["held"])
    world.switchover(WEST)
    wait_for("lease at the second agent", lambda: ask(sockets["west"])["held"])
    wait_for("primary at the follower", lambda: ask(sockets["follower"])["held"])
    world.run("lab", "freeze", f"node-{WEST}")
    world.run("lab", "freeze", f"node-{EUROPE}")
    time.sleep(2.5)  # The lease lasts two seconds.
    answers = [ask(path) for path in sockets.values()]
    world.run("lab", "thaw", f"node-{WEST}")
    world.run("lab", "thaw", f"node-{EUROPE}")
    check("without a quorum, no agent says that it holds", not any(it["held"] for it in answers), answers)
    wait_for("primary at the follower again", lambda: ask(sockets["follower"])["held"], 60)
    check("agents stop cleanly", [agent.stop() for agent in (east, west, follower)] == [0, 0, 0])


def run(program: Path) -> None:
    with demo(program, "--fast", *FOR_LEASES) as world:
        for part in (hand_over, mistakes, exits_and_signals, crashes, health, job, agents):
            part(world)
