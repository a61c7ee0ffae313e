"""Keeps .ci/record, the last result of each long job. A result counts while the job's key is the same.

.ci/full calls this program, and passes the jobs on standard input: a line for each, with its name, the crates and paths
that it uses, and its commands, separated by tabs.
"""

import argparse
import fcntl
import re
import sys
import time
from dataclasses import astuple, dataclass
from pathlib import Path

from inputs import Job, Tree

HEADER = "# Written by .ci/full: job, result, commit, key of its inputs, date, seconds, attempts with that key, note.\n"


@dataclass(frozen=True)
class Entry:
    result: str
    commit: str
    key: str
    date: str
    seconds: str
    attempts: str
    note: str = ""


class Record:
    def __init__(self, tree: Tree, jobs: dict[str, Job]) -> None:
        self.tree, self.jobs, self.path = tree, jobs, tree.root / ".ci/record"
        rows = (line.split(" ", 7) for line in self.path.read_text().splitlines() if not line.startswith("#"))
        stored = {name: Entry(*fields) for name, *fields in rows if name in jobs and len(fields) >= 6}
        self.valid = {name: it for name, it in stored.items() if it.key == tree.key(jobs[name])}

    def add(self, name: str, key: str, status: int, seconds: int, log: str) -> Entry:
        """Returns the entry of a run that began with `key`, and keeps it if it tested committed, unchanged inputs."""
        missed = re.findall(r"^missed: (.*)", log, re.MULTILINE)
        result = {0: "missed" if missed else "passed", 77: "skipped"}.get(status, "failed")
        notes = {"missed": missed, "skipped": re.findall(r"^SKIPPED [^:]*: (.*)", log, re.MULTILINE)}
        attempts = int(self.valid[name].attempts) + 1 if name in self.valid else 1
        commit, date = self.tree.git("rev-parse", "--short=8", "HEAD").strip(), time.strftime("%F", time.gmtime())
        entry = Entry(result, commit, key, date, str(seconds), str(attempts), "; ".join(notes.get(result, [])))
        if key != self.tree.key(self.jobs[name]):
            print(f"{name} is not recorded, because its inputs changed while it ran", file=sys.stderr)
        elif changed := self.tree.uncommitted(self.jobs[name]):
            print(f"{name} is not recorded, because {changed[0]} has uncommitted changes", file=sys.stderr)
        else:
            self.valid[name] = entry
        return entry

    def write(self) -> None:
        fields = {name: astuple(it) for name, it in self.valid.items()}
        lines = (" ".join([name, *fields.get(name, ["not-run"])]).rstrip() + "\n" for name in self.jobs)
        self.path.write_text(HEADER + "".join(lines))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    actions = parser.add_subparsers(dest="action", required=True)
    actions.add_parser("key", help="print a job's key").add_argument("job")
    actions.add_parser("inputs", help="print the files that a job uses").add_argument("job")
    actions.add_parser("results", help="print each job with its valid result and note")
    actions.add_parser("write", help="remove the results that are no longer valid")
    add = actions.add_parser("add", help="record a run, and print its result and note")
    for name, kind in [("job", str), ("key", str), ("status", int), ("seconds", int), ("log", Path)]:
        add.add_argument(name, type=kind)
    options = parser.parse_args()
    rows = (line.rstrip("\n").split("\t", 2) for line in sys.stdin)
    jobs = {name: Job(name, uses.split(), commands) for name, uses, commands in rows}
    tree = Tree(Path.cwd())
    # Jobs may run side by side. The lock ends with this process.
    lock = (tree.root / ".ci/record").open()
    fcntl.flock(lock, fcntl.LOCK_EX)
    if options.action == "key":
        print(tree.key(jobs[options.job]))
    elif options.action == "inputs":
        print(*sorted(tree.inputs(jobs[options.job])), sep="\n")
    elif options.action == "results":
        valid = Record(tree, jobs).valid
        for name in jobs:
            print(name, *((valid[name].result, valid[name].note) if name in valid else ["not-run"]))
    else:
        record = Record(tree, jobs)
        if options.action == "add":
            log = options.log.read_text(errors="replace")
            entry = record.add(options.job, options.key, options.status, options.seconds, log)
            print(entry.result, entry.note)
        record.write()


if __name__ == "__main__":
    try:
        main()
    except ValueError as error:
        sys.exit(str(error))
