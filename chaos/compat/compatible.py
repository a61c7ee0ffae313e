"""Checks that the commands of released programs keep their exit codes and the shapes of their output.

    PYTHONPATH=chaos/e2e/clients python3 chaos/compat/compatible.py target/released/cryptorun-COMMIT... NEW_PROGRAM

Each program runs `commands` against a demo of its own. New fields are compatible. A missing field, a field
that became null, a list that became empty and any other exit code must be listed in `differences.toml`.
The new program must also import into each release whose imports have ids.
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

from world import check, demo

RELEASED = Path(__file__).resolve().parent
COMMITS = (RELEASED / "commits").read_text().split()
# Long enough for a closed candle and a table version.
HISTORY_SECONDS = 80
# More than two batches.
IMPORTED_ROWS = 250_000
KINDS = {"int": "number", "float": "number"}

Result = subprocess.CompletedProcess[str]
Shape = dict[str, set[str]]


@dataclass(frozen=True)
class Command:
    line: int
    code: int
    typed: str


def main(*programs: str) -> int:
    *released, new = programs
    if not released or any(it[-7:] not in COMMITS for it in released):
        sys.exit(__doc__)
    today = answers(new, commands(COMMITS[-1]))
    problems = wrong_codes(today)
    for program in released:
        commit = program[-7:]
        problems += compare(commit, answers(program, commands(commit)), today)
        if any(it.typed.endswith(" cold imports") for it in commands(commit)):
            check_import(new, program)
    print(*problems, f"{len(today)} commands, {len(released)} releases, {len(problems)} problems", sep="\n")
    return 1 if problems else 0


def check_import(new: str, released: str) -> None:
    """Imports a file twice with the new program, into a released cluster."""
    with demo(Path(released), "--rtt=5/9/10") as world:
        file = world.folder / "OLDUSD.csv"
        rows = (f"{number + 1},{1_690_000_000 + number // 10},5.8,1\n" for number in range(IMPORTED_ROWS))
        file.write_text("id,time,price,quantity\n" + "".join(rows))
        command = [new, "cold", "import", str(file), "--source", "example", "-o", "json"]
        for count in ("new", "known"):
            (source,) = json.loads(subprocess.check_output(command, env=world.identity("ana"), timeout=300))["sources"]
            check(f"{released[-7:]} reports every imported row as {count}", source[count] == IMPORTED_ROWS, source)


def commands(commit: str) -> list[Command]:
    """Returns the commands that a release has."""
    found, since = [], ""
    for number, line in enumerate((RELEASED / "commands").read_text().splitlines(), 1):
        if line.startswith("["):
            since = line.strip("[]")
        elif not line.startswith("#") and COMMITS.index(since) <= COMMITS.index(commit):
            code, typed = line.split(" ", 1)
            found.append(Command(number, int(code), typed))
    return found


def wrong_codes(today: dict[Command, Result]) -> list[str]:
    return [
        f"line {it.line}, {it.typed}: exit {result.returncode}, not {it.code}\n    {result.stderr[-300:]}"
        for it, result in today.items()
        if result.returncode != it.code
    ]


def compare(commit: str, released: dict[Command, Result], today: dict[Command, Result]) -> list[str]:
    """Returns the differences that are not permitted."""
    permitted = tomllib.loads((RELEASED / "differences.toml").read_text())
    documented = "".join(it.read_text() for it in RELEASED.parents[1].glob("docs/openapi*.json"))
    problems = []
    for command, before in released.items():
        place = f"{commit}, line {command.line}, {command.typed}"
        changes = [it for it in permitted["changed"] if commit in it["releases"] and it["command"] == command.typed]
        if before.returncode not in [command.code, *(it.get("exit") for it in changes)]:
            problems.append(f"{place}: exit {before.returncode}, not {command.code}\n    {before.stderr[-300:]}")
        excused = [path for it in changes for path in it.get("paths", [])]
        now = shape(today[command].stdout)
        corrected = [path for it in changes if it.get("never_again") for path in it["paths"]]
        problems += [f"{place}: {path} is back" for path in corrected if now.get(path)]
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
    options = ["--rtt=5/9/10"]
    usage = subprocess.check_output([program, "demo", "--help"], text=True)
    # A released script meets a cluster without a roster, whose first rule change is R-1.
    if "--unsigned-approvals" in usage:
        options.append("--unsigned-approvals")
    if "--no-history" in usage:
        options += ["--no-history", "--pairs=8"]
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
