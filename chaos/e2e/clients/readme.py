"""Rewrites the README's two transcripts from real runs."""

import re
import shlex
import signal
import subprocess
import tempfile
import textwrap
import time
from pathlib import Path

from world import REGIONS, REPOSITORY, Started, check, demo, free_ports, wait_for

SCAN = "cryptorun warm scan --limit 4 --columns 1h,4h,24h,rsi,turnover,spread"
STATUS = "cryptorun status"
# Longer lines would scroll sideways.
WIDTH_MAX = 110


def transcript(command: str, output: str, prompt: str = "$") -> str:
    lines = [
        textwrap.fill(it, WIDTH_MAX, subsequent_indent="    ", break_on_hyphens=False) for it in output.splitlines()
    ]
    return "\n".join([f"{prompt} {command}", *lines]) + "\n"


def scan(program: Path) -> str:
    with tempfile.TemporaryDirectory() as home:
        environment = {"HOME": home, "PATH": str(program.resolve().parent)}
        options = ["--simulated", "--top=20", f"--port={free_ports()}"]
        started = Started(["cryptorun", "start", *options], environment, Path(home))

        def whole_table() -> str:
            time.sleep(2)
            done = subprocess.run(SCAN.split(), env=environment, capture_output=True, text=True, check=False)
            return done.stdout if done.stdout.count("/USD") == 4 and "–" not in done.stdout else ""

        try:
            return transcript(SCAN, wait_for("scan with every factor", whole_table, 300))
        finally:
            started.stop(signal.SIGINT)


def failover(program: Path) -> str:
    with demo(program, "--no-history") as world:
        wait_for("healthy cluster", lambda: world.attempt("status", "--check").returncode == 0, 120)
        world.run("lab", "freeze", REGIONS[0])
        command = f"cryptorun region failover {REGIONS[0]}"
        wait_for("advice to fail over", lambda: command in world.attempt("status").stdout, 180)
        text = transcript(STATUS, world.attempt("status").stdout.split("\n\n")[0], "ana$")
        for user, options, code in (("ana", "'power failure'", 6), ("ben", "confirmed --wait", 0)):
            typed = f"{command} --execute --reason {options}"
            text += transcript(typed, world.run(*shlex.split(typed)[1:], by=user, codes=(code,)), f"{user}$")
        world.run("lab", "thaw", REGIONS[0])
        return text


def run(program: Path) -> None:
    readme = REPOSITORY / "README.md"
    for name, text in (("scan", scan(program)), ("failover", failover(program))):
        block = rf"(?s)(?<=<!-- generated: {name} -->\n\n```text\n).*?(?=```)"
        before, *rest = re.split(block, readme.read_text(), maxsplit=1)
        check(f"the README has a block for the {name}", rest)
        readme.write_text(before + text + rest[0])
