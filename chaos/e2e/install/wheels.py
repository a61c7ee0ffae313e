"""Installs the wheels into a fresh virtual environment, starts a cluster with them, and reads a data frame.

    python3 chaos/e2e/install/wheels.py target/packages/*.whl

The client is also installed from the repository's last commit, by a git URL.
"""

import os
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[3]
READ = """
import cryptorun
market = cryptorun.connect()
df = market.candles(["BTC/USD", "ETH/USD"], "1h", since="30d").to_pandas()
print(len(df), df.symbol.nunique(), (df.close * 1.01).dtype, cryptorun.__file__)
"""
START_SECONDS = 60
HISTORY_SECONDS = 300


def install(folder: Path, *packages: str) -> Path:
    subprocess.run([sys.executable, "-m", "venv", folder], check=True)
    subprocess.run([folder / "bin/pip", "install", "--quiet", "--disable-pip-version-check", *packages], check=True)
    return folder / "bin"


def read_frame(programs: Path, home: Path, environment: dict[str, str]) -> None:
    """Reads until both pairs have candles. Every read must succeed."""
    deadline = time.monotonic() + HISTORY_SECONDS
    while True:
        output = subprocess.check_output([programs / "python", "-c", READ], cwd=home, env=environment, text=True)
        rows, symbols, kind, module = output.split()
        if symbols == "2":
            break
        if time.monotonic() > deadline:
            sys.exit(f"FAIL  no candles of both pairs within {HISTORY_SECONDS} s")
        time.sleep(1)
    if kind != "float64" or not Path(module).is_relative_to(programs.parent):
        sys.exit(f"FAIL  prices are {kind}, and the package is {module}")
    print(f"pass  {programs.parent.name}: a data frame of {rows} candles")


def main(*wheels: str) -> None:
    with tempfile.TemporaryDirectory() as name:
        home = Path(name)
        from_wheels = install(home / "wheels", *wheels)
        from_git = install(home / "git", f"git+{REPOSITORY.as_uri()}")
        # No compiler and no other copy of the program is on this path.
        environment, log = {"HOME": name, "PATH": str(from_wheels)}, home / "start.log"
        with log.open("w") as output:
            command = ["cryptorun", "start", "--simulated"]
            start = subprocess.Popen(command, cwd=home, env=environment, stdout=output, stderr=output)
        try:
            deadline = time.monotonic() + START_SECONDS
            while "warm scan" not in log.read_text():
                if start.poll() is not None or time.monotonic() > deadline:
                    sys.exit(f"FAIL  cryptorun start did not become ready:\n{log.read_text()}")
                time.sleep(0.2)
            for programs in (from_wheels, from_git):
                read_frame(programs, home, environment)
        finally:
            start.send_signal(signal.SIGINT)
            start.wait(START_SECONDS)


if __name__ == "__main__":
    main(*map(os.path.abspath, sys.argv[1:]))
