"""Types the `console` blocks of the manual, in the notation of `chaos/e2e/scenarios/runbook.rs`."""

import re
from dataclasses import dataclass
from pathlib import Path

from machines import Failure, Machines

DOCS = Path(__file__).resolve().parents[3] / "docs"


@dataclass
class Command:
    user: str
    text: str
    exit_code: int
    expected: list[str]


def section(page: str, heading: str) -> str:
    parts = (DOCS / page).read_text().split(f"\n## {heading}\n")
    if len(parts) != 2:
        raise Failure(f"{page} has no section '{heading}'")
    return parts[1].split("\n## ")[0]


def commands(page: str, heading: str) -> list[Command]:
    found: list[Command] = []
    for user, block in re.findall(r"```console(?: as (\w+))?\n(.*?)```", section(page, heading), re.DOTALL):
        for line in block.splitlines():
            if line.startswith("$ "):
                text, _, code = line[2:].partition(" # exit ")
                found.append(Command(user, text, int(code or 0), []))
            else:
                found[-1].expected.append(line.strip())
    if not found:
        raise Failure(f"{page}, {heading}: no commands")
    return found


class Operator:
    """Works at the desk. `RULE` is the last rule change that a command printed."""

    def __init__(self, machines: Machines) -> None:
        self.machines = machines
        self.variables: dict[str, str] = {}

    def follow(self, page: str, heading: str, **variables: str) -> None:
        self.variables.update(variables)
        typed = commands(page, heading)
        for command in typed:
            self.type(command)
        print(f"pass  {page}, {heading}: {len(typed)} commands did what is written", flush=True)

    def type(self, command: Command) -> None:
        context = {"CRYPTORUN_CONTEXT": f"{command.user}@prod"} if command.user else {}
        code, output = self.machines.run("desk", command.text, self.variables | context)
        pieces = [" ".join(piece.split()) for line in command.expected for piece in line.split("…")]
        matches = re.search(".*?".join(map(re.escape, pieces)), " ".join(output.split()))
        if code != command.exit_code or not matches:
            wanted = f"expected exit {command.exit_code} and {command.expected}"
            raise Failure(f"$ {command.text}\n{wanted}, got exit {code}:\n{output[-3000:]}")
        for rule in re.findall(r"\b(R-\d+) waits", output):
            self.variables["RULE"] = rule

    def edit(self, old: str, new: str) -> None:
        file = self.machines.path("desk", "deploy.yaml")
        text = file.read_text()
        if old not in text:
            raise Failure(f"deploy.yaml has no '{old}'")
        file.write_text(text.replace(old, new, 1))
