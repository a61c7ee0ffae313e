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

    @property
    def machine(self) -> str:
        return f"{self.user}.desk" if self.user else "desk"


def section(page: str, heading: str) -> str:
    parts = (DOCS / page).read_text().split(f"\n## {heading}\n")
    if len(parts) != 2:
        raise Failure(f"{page} has no section '{heading}'")
    return parts[1].split("\n## ")[0]


def commands(page: str, heading: str, swap: bool = False) -> list[Command]:
    """Returns a section's commands. With `swap`, ben and eve exchange their parts."""
    found: list[Command] = []
    text = section(page, heading)
    if swap:
        text = re.sub(r"\b(ben|eve)\b", lambda name: "eve" if name[0] == "ben" else "ben", text)
    for user, block in re.findall(r"```console(?: as (\w+))?\n(.*?)```", text, re.DOTALL):
        for line in block.splitlines():
            if line.startswith("$ "):
                typed, _, code = line[2:].partition(" # exit ")
                found.append(Command(user, typed, int(code or 0), []))
            else:
                found[-1].expected.append(line.strip())
    if not found:
        raise Failure(f"{page}, {heading}: no commands")
    return found


class Operator:
    """Types each command on its user's machine. `RULE` and `INVITATION` are the last ones that were printed."""

    def __init__(self, machines: Machines) -> None:
        self.machines = machines
        self.variables: dict[str, str] = {}

    def follow(self, page: str, heading: str, swap: bool = False, **variables: str) -> None:
        self.variables.update(variables)
        typed = commands(page, heading, swap)
        remaining = iter(typed)
        for command in remaining:
            if command.text.startswith("cryptorun user invite"):
                self.invite(command, next(remaining))
            else:
                self.compare(command, *self.machines.run(command.machine, command.text, self.variables))
        print(f"pass  {page}, {heading}: {len(typed)} commands did what is written", flush=True)

    def invite(self, invite: Command, join: Command) -> None:
        """Runs both commands at once on terminals, and compares the fingerprints as the two users would."""
        admin = self.machines.open_terminal(invite.machine, invite.text, self.variables)
        self.variables["INVITATION"] = admin.expect(r"\n(invitation1\.\S+)\n")
        user = self.machines.open_terminal(join.machine, join.text, self.variables)
        told, shown = (terminal.expect(r"(SHA256:\S+)\n") for terminal in (user, admin))
        if told != shown:
            raise Failure(f"{join.user} has the key {told}, but the admin is shown {shown}")
        admin.expect(r"(same fingerprint\?)")
        admin.type("y")
        for command, terminal in ((invite, admin), (join, user)):
            code, output = terminal.finish()
            self.machines.record(command.machine, command.text, code, output)
            self.compare(command, code, output)

    def compare(self, command: Command, code: int, output: str) -> None:
        pieces = [" ".join(piece.split()) for line in command.expected for piece in line.split("…")]
        matches = re.search(".*?".join(map(re.escape, pieces)), " ".join(output.split()))
        if code != command.exit_code or not matches:
            wanted = f"expected exit {command.exit_code} and {command.expected}"
            raise Failure(f"$ {command.text}\n{wanted}, got exit {code}:\n{output[-3000:]}")
        for rule in re.findall(r"\bR-\d+(?= waits)|(?<=replication approve )R-\d+", output):
            self.variables["RULE"] = rule

    def edit(self, old: str, new: str) -> None:
        file = self.machines.path("desk", "deploy.yaml")
        text = file.read_text()
        if old not in text:
            raise Failure(f"deploy.yaml has no '{old}'")
        file.write_text(text.replace(old, new, 1))
