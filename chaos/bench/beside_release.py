"""Runs a benchmark in turns with the last release, and fails if one of its figures has become worse.

    beside_release.py RELEASED CURRENT COMMAND...

RELEASED and CURRENT are folders of programs. They replace `{}` in the command, which prints a line for each figure:
`VERDICT: NAME: VALUE`. Lower is better, unless the name has a `≥`.
"""

import re
import statistics
import subprocess
import sys
from collections import defaultdict

FIGURE = re.compile(r"(holds|missed|measured|FAILED)[^:]*: (.+): (\S+)")
# Runs of one program differ by a tenth or more on a virtual machine. A figure has regressed if even its best run is
# this many times as bad as the release's worst.
RATIO_MAX = 1.2
# Figures are printed with three decimals.
ROUNDING = 0.001

Figures = dict[str, list[tuple[float, str]]]


def run(label: str, command: list[str], figures: Figures) -> int:
    """Adds a run's values and verdicts to `figures`, and returns its exit code."""
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
        for line in process.stdout or []:
            print(f"{label} | {line}", end="", flush=True)
            if found := FIGURE.fullmatch(line.strip()):
                figures[found[2]].append((float(found[3]), found[1]))
    return process.returncode


def regression(name: str, released: list[float], current: list[float]) -> float:
    """Returns how many times as bad the best current run is as the release's worst."""
    if "≥" in name:
        return min(released) / (max(current) + ROUNDING)
    return min(current) / (max(released) + ROUNDING)


def main(released_folder: str, current_folder: str, *command: str) -> int:
    released: Figures = defaultdict(list)
    current: Figures = defaultdict(list)
    turns = [("release", released_folder, released), ("current", current_folder, current)]
    problems = []
    for label, folder, figures in turns + turns[::-1]:
        # The release may miss a limit. If it measures nothing, its figures are missing below.
        if run(label, [it.replace("{}", folder) for it in command], figures) != 0 and figures is current:
            problems.append("a run of the current program failed")
    for name, runs in current.items():
        before, now = [it for it, _ in released[name]], [it for it, _ in runs]
        verdict = "missed" if any(it == "missed" for _, it in runs) else runs[0][1]
        print(f"{verdict}: {name}: {statistics.median(now):.3f}")
        if not before:
            print("    the release has no such figure")
            continue
        print(f"    {statistics.median(now) / (statistics.median(before) or ROUNDING):.2f} times the release's")
        if not regression(name, before, now) <= RATIO_MAX:
            problems.append(f"{name}: {now}, and the release {before}")
    if not any(released[name] for name in current):
        problems.append("no figure was compared")
    for problem in problems:
        print(f"FAIL  {problem}")
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]) if len(sys.argv) > 3 else __doc__)
