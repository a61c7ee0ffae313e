"""Follows the quick start at each venue, in a folder with an awkward name, and with reasons of two lines."""

import re
import shlex
import signal
from pathlib import Path

from oracle.host import COMMAND_SECONDS_MAX, Host, one_host
from oracle.truth import VENUES
from world import REPOSITORY, check, wait_for

FOLDER = "my data #1 "
FORGED = "approved  by eve"
REASON = shlex.quote(f"a test\n{FORGED}")
WITH_REASONS = [
    "cryptorun replication pause --tier cold --for 5m --reason REASON",
    "cryptorun region drain us-west-2 --execute --no-wait --reason REASON",
    "(. demo-data/ben.env && cryptorun replication deny R-N --reason REASON)",
    "cryptorun region drain eu-west-1 --execute --no-wait --reason REASON",
    "(. demo-data/ben.env && cryptorun replication approve R-N --yes --reason REASON)",
]
REPORTS = [
    *("status", "whoami", "doctor", "replication history", "replication show P-1", "replication show R-N"),
    *("audit list", "audit report P-1", "config history", "notify list", "reviews list", "region list"),
    *("replication switchover --tier cold --to us-west-2", "replication explain --tier cold --to us-west-2"),
    "replication switchover --tier cold --to us-west-2 --execute --no-wait --reason again",
]


def run(program: Path) -> None:
    for venue in VENUES:
        with one_host(program, FOLDER) as host:
            scan_the_market(host, venue)
    with one_host(program, FOLDER) as host:
        try_three_regions(host)


def commands_of(heading: str) -> list[str]:
    """Returns the commands of a section, without the explanations beside them."""
    section = (REPOSITORY / "docs/quick-start.md").read_text().split(f"# {heading}\n")[1].split("\n## ")[0]
    lines = "".join(re.findall(r"^```\w*\n(.*?)^```", section, re.MULTILINE | re.DOTALL)).splitlines()
    return [it.removeprefix("$ ").split("  ")[0] for it in lines if re.match(r"(\$ )?(cryptorun|\(?\.) ", it)]


def shell(host: Host, line: str) -> tuple[int, str]:
    process = host.spawn("bash", "-c", f"PATH={shlex.quote(str(host.program.parent))}:$PATH; {line}")
    return process.wait(COMMAND_SECONDS_MAX), process.output()


def wait_until(host: Host, line: str) -> None:
    wait_for(f"success of `{line}`", lambda: shell(host, f"sleep 1; {line}")[0] == 0, 180)


def scan_the_market(host: Host, venue: str) -> None:
    host.start("--venue", venue, "--top", "5", "--lookback", "2d")
    wait_for("start", host.is_ready, 120)
    wait_until(host, "cryptorun data coverage")
    wait_until(host, "cryptorun warm scan | grep BTC/USD")
    for line in commands_of("Scan the market")[1:]:
        code, output = shell(host, line)
        check(f"{venue}: {line}", code == 0 and "no rows" not in output, output)
    host.stop()


def try_three_regions(host: Host) -> None:
    start, log_in, *steps = commands_of("Try three regions")
    demo = host.spawn(host.program, *start.split()[1:], f"--base-port={host.port}")
    wait_until(host, f"{log_in} && cryptorun status --check")
    printed = ""
    for line in [*steps, *WITH_REASONS]:
        typed = f"{log_in} && " + re.sub(r'--reason ("[^"]*"|REASON)', lambda _: f"--reason {REASON}", line)
        if "--watch" in line:
            wait_until(host, typed.replace("--watch", "| grep 'LOST us-west-2'"))
        elif "coverage" in line:
            wait_until(host, typed)
        else:
            code, output = shell(host, with_last_rule(typed.replace("approve P-1", "approve P-1 --yes"), printed))
            # A request that waits for its approval exits with 6.
            check(line, code == 0 or (code == 6 and "--no-wait" in line), output)
            printed += output
    printed += "".join(shell(host, with_last_rule(f"{log_in} && cryptorun {it}", printed))[1] for it in REPORTS)
    forged = [it for it in printed.splitlines() if it.lstrip().startswith(FORGED)]
    check("no reason adds a line to a report", FORGED in printed and not forged, forged)
    demo.stop(signal.SIGINT)


def with_last_rule(line: str, printed: str) -> str:
    return line.replace("R-N", "".join(re.findall(r"\bR-\d+", printed)[-1:]))
