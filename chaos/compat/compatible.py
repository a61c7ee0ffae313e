"""Checks that the commands of the last release keep their exit codes and the shapes of their output.

    PYTHONPATH=chaos/e2e/clients python3 chaos/compat/compatible.py target/released/cryptorun-COMMIT NEW_PROGRAM

Each program runs `commands` against a demo of its own. New fields are compatible. A missing field, a field
that became null, a list that became empty and any other exit code must be listed in `differences.toml`.
"""

import json
import os
import re
import subprocess
import sys
import time
import tomllib
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from world import demo

RELEASED = Path(__file__).resolve().parent
# Long enough for a closed candle and a table version.
HISTORY_SECONDS = 80
KINDS = {"int": "number", "float": "number"}

Result = subprocess.CompletedProcess[str]
Shape = dict[str, set[str]]


@dataclass(frozen=True)
class Command:
    line: int
    code: int
    typed: str


def main(released: str, new: str) -> int:
    today = answers(new, commands())
    problems = wrong_codes(today) + compare(answers(released, commands()), today)
    print(*problems, f"{len(today)} commands, {len(problems)} problems", sep="\n")
    return 1 if problems else 0


def commands() -> list[Command]:
    lines = enumerate((RELEASED / "commands").read_text().splitlines(), 1)
    return [Command(number, int(line[0]), line[2:]) for number, line in lines if not line.startswith("#")]


def wrong_codes(today: dict[Command, Result]) -> list[str]:
    return [
        f"line {it.line}, {it.typed}: exit {result.returncode}, not {it.code}\n    {result.stderr[-300:]}"
        for it, result in today.items()
        if result.returncode != it.code
    ]


def compare(released: dict[Command, Result], today: dict[Command, Result]) -> list[str]:
    """Returns the differences that are not permitted."""
    permitted = tomllib.loads((RELEASED / "differences.toml").read_text())
    documented = "".join(it.read_text() for it in RELEASED.parents[1].glob("docs/openapi*.json"))
    problems = []
    for command, before in released.items():
        place = f"line {command.line}, {command.typed}"
        changes = [it for it in permitted["changed"] if it["command"] == command.typed]
        if before.returncode not in [command.code, *(it.get("exit") for it in changes)]:
            problems.append(f"{place}: exit {before.returncode}, not {command.code}\n    {before.stderr[-300:]}")
        excused = [path for it in changes for path in it.get("paths", [])]
        now = shape(today[command].stdout)
        for it in permitted["varying"]:
            if any(command.typed.split(" ", 1)[1].startswith(start) for start in it["commands"]):
                # A field that this run lacks must at least still be in today's API.
                excused += [path for path in it["paths"] if path in now or f'"{last_name(path)}"' in documented]
        for path, change in lost(shape(before.stdout), now).items():
            if not any(is_within(path, it) for it in excused):
                problems.append(f"{place}: {path or 'the output'} {change}")
    return problems


def lost(before: Shape, now: Shape) -> dict[str, str]:
    """Returns the outermost paths that no longer have each kind of value that they had."""
    found: dict[str, str] = {}
    for path, kinds in before.items():
        if (path not in now or not kinds <= now[path]) and not any(is_within(path, it) for it in found):
            absent = "null" if path in now else "absent"
            found[path] = f"was {sorted(kinds) or 'null'}, is {sorted(now.get(path, [])) or absent}"
    return found


def last_name(path: str) -> str:
    return str(re.findall(r"[a-z_]+", path)[-1])


def is_within(path: str, outer: str) -> bool:
    return path == outer or path.startswith((outer + ".", outer + "["))


def answers(program: str, wanted: list[Command]) -> dict[Command, Result]:
    """Runs the commands while the program's demo is held."""
    # With the shipped timers, a busy machine causes no election or failover that would change the results.
    # Without a roster, the first rule change is R-1.
    options = ["--rtt=5/9/10", "--unsigned-approvals", "--no-history", "--pairs=8"]
    with demo(Path(program), *options) as world:
        trades = "id,time,price,quantity\n1,1690000000,5.8,1\n2,1690000070,5.9,3\n"
        (world.folder / "OLDUSD.csv").write_text(trades)
        begun = time.time()
        time.sleep(HISTORY_SECONDS)
        return {it: answer(program, it.typed, str(world.data), str(world.folder), begun) for it in wanted}


def answer(program: str, typed: str, data: str, folder: str, begun: float) -> Result:
    who, command = typed.split(" ", 1)
    command, _, to = command.partition(" > ")
    login = "" if who == "nobody" else f"set -a; . {data}/{who}.env; "
    output = "" if command.startswith("completions") or to.endswith(".yaml") else "-o json"
    window = "/".join(time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(at)) for at in (begun + 5, time.time() - 2))
    env = {"PATH": os.environ["PATH"], "HOME": folder, "F": folder, "D": data, "W": window, "NO_COLOR": "1"}
    line = f"set -o pipefail; {login}{program} {command} {output}" + (f" | tee {to}" if to else "")
    return subprocess.run(
        ["bash", "-c", line],
        check=False,
        env=env,
        capture_output=True,
        text=True,
        stdin=subprocess.DEVNULL,
        timeout=300,
    )


def shape(output: str) -> Shape:
    """Returns the kinds of values at each path of a JSON document, of JSON lines, or of a CSV file's header."""
    kinds: Shape = {}

    def walk(value: Any, path: str) -> None:
        here = kinds.setdefault(path, set())
        if value is not None:
            kind = type(value).__name__
            here.add(KINDS.get(kind, kind))
        for key, inner in value.items() if isinstance(value, dict) else []:
            named = "-" in key or "/" in key or key in ("ana", "ben", "eve")  # By regions, scopes and users.
            walk(inner, f"{path}.{'*' if named else key}")
        for inner in value if isinstance(value, list) else []:
            walk(inner, path + "[]")

    lines = output.splitlines()
    try:
        documents = [json.loads(output)]
    except ValueError:
        try:
            documents = [json.loads(line) for line in lines]
        except ValueError:
            columns = lines[0].split(",") if re.fullmatch(r"\w+(,\w+)+", lines[0]) and lines[1:] else []
            return {"": {"text"}} | {f".{name}": {f"column {at}"} for at, name in enumerate(columns, 1)}
    for document in documents:
        walk(document, "")
    return kinds


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
