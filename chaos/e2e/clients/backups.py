"""Backups of a running cluster under seeded faults, in a folder and in MinIO, and their cost at 5 GB."""

import json
import os
import random
import re
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import blake3
import boto3

from world import REGIONS, Demo, Failure, Started, check, demo, free_ports, wait_for

HOME, BUCKET_REGION = REGIONS[0], REGIONS[2]
BUCKET = "history"
# The test server's keys, which are no secret.
KEYS = {"aws_access_key_id": "trial", "aws_secret_access_key": "no-secret"}
DEMO_OPTIONS = ["--fast", "--pairs=2", "--no-history"]
IMPORTED, TRADES_PER_IMPORT, FIRST_DAY, DAY = "example:OLD/USD", 100, 20_000, 86_400
STEPS = ["import", "import", "backup", "backup", "backup", "killed backup", "damage", "damage", "verify"]
WIPES = 2
FILE_BYTES, DAILY_FILES, SIZES = 2_500_000, 10, [200, 2000]


@contextmanager
def minio() -> Iterator[tuple[str, Any]]:
    """Yields the URL of a server that has an empty bucket, and a client."""
    with tempfile.TemporaryDirectory() as folder:
        port, names = free_ports(), ["MINIO_ROOT_USER", "MINIO_ROOT_PASSWORD"]
        environment = {**os.environ, **dict(zip(names, KEYS.values())), "MINIO_UPDATE": "off", "MINIO_BROWSER": "off"}
        listens = [f"--address=127.0.0.1:{port}", f"--console-address=127.0.0.1:{port + 1}"]
        server = Started(["minio", "server", *listens, "data"], environment, Path(folder))
        try:
            wait_for("MinIO", lambda: "API:" in server.output(), 60)
            url = f"http://127.0.0.1:{port}"
            client = boto3.client("s3", endpoint_url=url, region_name="us-east-1", **KEYS)
            client.create_bucket(Bucket=BUCKET)
            yield url, client
        finally:
            server.destroy()


def bucket_settings(folder: Path, url: str, prefix: str) -> str:
    keys = folder / "keys"
    keys.write_text("[default]\n" + "".join(f"{name}={value}\n" for name, value in KEYS.items()))
    keys.chmod(0o600)
    return f"s3: {{ bucket: {BUCKET}, prefix: {prefix}, region: us-east-1, endpoint: '{url}', credentials: {keys} }}"


class Trial:
    """One seed. Odd seeds keep the backups in a folder. Even seeds keep them, and one region's tables, in the bucket."""

    def __init__(self, world: Demo, seed: int, url: str, client: Any) -> None:
        self.world, self.draw, self.client = world, random.Random(seed), client
        self.prefix, self.vault = f"backups-{seed}" if seed % 2 == 0 else None, world.folder / "vault"
        self.config = world.folder / "backup.yaml"
        self.vault.mkdir()
        place = bucket_settings(world.folder, url, self.prefix) if self.prefix else f"folder: {self.vault}"
        settings = (world.data / f"worker-{HOME}.yaml").read_text()
        self.config.write_text(f"{settings}backup: {{ keep: 2, {place} }}\n")
        if self.prefix:
            file, tables = (
                world.data / f"worker-{BUCKET_REGION}.yaml",
                bucket_settings(world.folder, url, f"tables-{seed}"),
            )
            file.write_text(file.read_text().replace("cold: {", f"cold: {{ {tables},"))
            world.run("lab", "kill", f"worker-{BUCKET_REGION}", "--term")
        self.days = iter(range(FIRST_DAY, FIRST_DAY + 1000))
        # The days of the imports that the cluster has, and of those that the last complete backup has.
        self.imported: set[int] = set()
        self.saved: set[int] = set()
        self.last: dict[str, Any] = {}
        self.damaged: set[str] = set()

    def backup(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        return self.world.attempt("backup", *arguments, "--config", str(self.config), "-o", "json")

    def until(self, *arguments: str, by: str = "ana") -> str:
        def attempt() -> str | None:
            done = self.world.attempt(*arguments, by=by)
            time.sleep(1 if done.returncode else 0)
            return None if done.returncode else done.stdout or " "

        return wait_for(" ".join(arguments), attempt, 120)

    def trades(self) -> set[tuple[str, str, int]]:
        header, *rows = (it.split(",") for it in self.until("cold", "export").splitlines())
        venue, symbol, number = map(header.index, ["venue", "symbol", "id"])
        return {(it[venue], it[symbol], int(it[number])) for it in rows}

    def play(self) -> None:
        for _ in range(WIPES):
            steps = ["import", "backup", *self.draw.sample(STEPS, len(STEPS)), "import"]
            print("     ", ", ".join(steps), flush=True)
            for step in steps:
                getattr(self, "do_" + step.replace(" ", "_"))()
            self.wipe_and_restore()

    def do_import(self) -> None:
        day = next(self.days)
        rows = "".join(f"{day * DAY + it},{day * 1000 + it},100,1,buy\n" for it in range(TRADES_PER_IMPORT))
        (self.world.folder / "old.csv").write_text(f"time,id,price,quantity,side\n{rows}")
        self.until("cold", "import", "--source", IMPORTED, "old.csv")
        self.imported.add(day)

    def do_backup(self) -> None:
        done = self.backup("create")
        check("a backup is complete", done.returncode == 0, done.stdout + done.stderr)
        self.last, self.saved, self.damaged = json.loads(done.stdout), set(self.imported), set()
        verified = self.backup("verify")
        check("it is intact, whatever was damaged before", verified.returncode == 0, verified.stdout)

    def do_killed_backup(self) -> None:
        process = self.world.start(["cryptorun", "backup", "create", "--config", str(self.config)], "ana")
        time.sleep(self.draw.uniform(0.02, 0.4))
        process.destroy()
        newest = [it for it in json.loads(self.backup("list").stdout) if it["complete"]][-1]
        if newest["name"] != self.last["name"]:
            self.last, self.saved, self.damaged = newest, set(self.imported), set()

    def objects(self) -> list[str]:
        if not self.prefix:
            return sorted(str(it) for it in self.vault.rglob("*") if it.is_file())
        pages = self.client.get_paginator("list_objects_v2").paginate(Bucket=BUCKET, Prefix=f"{self.prefix}/")
        return [it["Key"] for page in pages for it in page["Contents"]]

    def read(self, name: str) -> bytes:
        return (
            bytes(self.client.get_object(Bucket=BUCKET, Key=name)["Body"].read())
            if self.prefix
            else Path(name).read_bytes()
        )

    def do_damage(self) -> None:
        """Damages the manifest of the last backup, or a chunk of a file of a drawn kind."""
        objects = [it for it in self.objects() if "/spares/" not in it]
        manifest = next(it for it in self.objects() if it.endswith(f"spares/backups/{self.last['name']}.json"))
        files = json.loads(self.read(manifest).splitlines()[0])["files"]
        kind = self.draw.choice(
            [
                "trades/date=2024",
                "trades/date=2024",
                "versions.sqlite",
                "candles.sqlite",
                "queue/",
                "cluster.backup",
                "",
            ]
        )
        file = self.draw.choice([it for it in files if kind in it["path"] and it["chunks"]])
        wanted = self.draw.choice(file["chunks"]) if kind else f"{self.last['name']}.json"
        if not (name := next((it for it in objects if it.endswith(wanted)), None)):
            return
        print(f"      damaging {file['path'] if kind else wanted}", flush=True)
        self.damaged.update(it["path"] for it in files if wanted in it["chunks"])
        changed = b"\xa5" + self.read(name)[1:-1]
        if kind and self.draw.random() < 0.5:
            self.client.delete_object(Bucket=BUCKET, Key=name) if self.prefix else Path(name).unlink()
        else:
            self.client.put_object(Bucket=BUCKET, Key=name, Body=changed) if self.prefix else Path(name).write_bytes(
                changed
            )

    def do_verify(self) -> None:
        done = self.backup("verify")
        named = {it["path"] for it in json.loads(done.stdout)["damaged"]}
        check("verify names the damaged files", (named, done.returncode) == (self.damaged, int(bool(named))), named)

    def wipe_and_restore(self) -> None:
        world = self.world
        self.until("cold", "verify")
        live = {it for it in self.trades() if it[0] != "example"}
        for region in REGIONS:
            world.run("lab", "kill", region, "--keep-down")
        wait_for(
            "stopped processes",
            lambda: not any(it["pid"] for it in world.processes() if it["role"] in ("node", "worker")),
        )
        for region in REGIONS:
            for role in ("node", "worker"):
                shutil.rmtree(world.data / f"{role}-{region}")
            world.run("lab", "start", f"node-{region}")
        world.run("lab", "start", f"worker-{HOME}")
        wait_for("an empty worker", (world.data / f"worker-{HOME}/cold-global/versions.sqlite").exists)
        for _ in range(3):
            check("a backup of the empty host fails", self.backup("create", "--data-only").returncode == 1)
        world.run("lab", "kill", f"worker-{HOME}", "--keep-down")
        wait_for("a stopped worker", lambda: not any(it["pid"] for it in world.processes() if it["role"] == "worker"))

        done = self.backup("restore", "--replace")
        restored = json.loads(done.stdout or "{}")
        check(
            "the last complete backup is restored", restored.get("name") == self.last["name"], done.stdout + done.stderr
        )
        is_partial = bool(restored["damaged"] or restored["from_earlier_backups"])
        check("only a partial restore fails", done.returncode == int(is_partial), done.stderr)
        check("only damaged files are left out", set(restored["damaged"]) <= self.damaged, restored["damaged"])
        self.restore_cluster()
        if self.prefix:
            wait_for("the fork", lambda: "wait in a fork" in world.attempt("data", "checks").stdout, 120)
            wait_for("the fork's trades in the possible loss", lambda: self.possible_loss() >= TRADES_PER_IMPORT)
            self.until("reconcile", "apply", "--tier", "cold", "--yes", "--reason", "trial")
        else:
            lost = [it.split("/", 2)[2] for it in restored["damaged"] if it.startswith("cold-global/trades/")]
            self.imported = {it for it in self.saved if not any(date(it) in file for file in lost)}
            for file in lost:
                wait_for(f"a report of {file}", lambda file=file: file in world.attempt("cold", "verify").stdout, 60)  # type: ignore[misc]
                mark = ["cold", "mark-lost", file, "--yes", "--reason", "trial"]
                world.approve("R", wait_for("a request", lambda mark=mark: world.attempt(*mark).stdout))  # type: ignore[misc]
                self.until(*mark)
        old = {("example", "OLD/USD", day * 1000 + it) for day in self.imported for it in range(TRADES_PER_IMPORT)}
        wait_for("every trade that a readable copy held", lambda: live | old <= self.trades(), 120)
        print(
            f"pass  {len(live)} live and {len(old)} imported trades are back; left out: {restored['damaged']}",
            flush=True,
        )
        self.until("cold", "verify")

    def possible_loss(self) -> int:
        """Returns the trades that a move to a replica without a bucket could lose."""
        return int((self.world.scope("cold/global")["regions"][REGIONS[1]]["behind"] or {"rows": 0})["rows"])

    def restore_cluster(self) -> None:
        world, state = self.world, self.world.data / f"worker-{HOME}/cluster.backup"
        self.until("whoami")
        requested = world.attempt("cluster", "restore", "--from", str(state), "--expect", "3")
        rule = re.findall(r"R-\d+", requested.stdout + requested.stderr)[0]
        self.until("replication", "approve", rule, "--yes", "--reason", "trial", by="ben")
        for region in REGIONS:
            world.run("lab", "start", f"worker-{region}")
        wait_for(
            "a writer of the tables",
            lambda: re.search(r"cold/global +\w+ +active", world.attempt("status").stdout),
            120,
        )


def date(day: int) -> str:
    return time.strftime("%F", time.gmtime(day * DAY))


def run(program: Path, seeds: range) -> None:
    with minio() as (url, client):
        for seed in seeds:
            print(f"seed {seed}", flush=True)
            with demo(program, *DEMO_OPTIONS) as world:
                Trial(world, seed, url, client).play()


def run_runbooks(program: Path) -> None:
    """Runs the scenarios of the recovery runbooks with a bucket and a scheduled job."""
    cases = "lost-|restore-backup|day-two adopt-data|day-two replace-node|playbooks|incidents|diverged-nodes"
    with minio() as (url, _):
        for scenario in (["day-two", "--only", cases], ["history", "--quick"]):
            command = [
                str(program.with_name("cryptorun-scenarios")),
                *scenario,
                f"--program={program}",
                f"--bucket={url}",
            ]
            check(f"{scenario[0]} passes with a bucket", subprocess.call(command) == 0)


def measure(program: Path, config: Path, *arguments: str) -> tuple[float, int, dict[str, Any]]:
    """Returns the seconds, the peak memory in MB and the output of a backup command."""
    begun = time.perf_counter()
    with subprocess.Popen(
        [program, "backup", *arguments, "--config", config, "-o", "json"], stdout=subprocess.PIPE
    ) as it:
        output = it.stdout.read() if it.stdout else b""
        _, status, usage = os.wait4(it.pid, 0)
    if status:
        raise Failure(f"backup {' '.join(arguments)} failed: {output!r}")
    return time.perf_counter() - begun, usage.ru_maxrss // 1000, json.loads(output)


def add_table_files(data: Path, count: int, day: int) -> None:
    """Adds files of random bytes, which a backup cannot tell from compressed tables."""
    for number in range(count):
        folder, content = data / f"cold-global/trades/date={date(day + number // DAILY_FILES)}", os.urandom(FILE_BYTES)
        folder.mkdir(exist_ok=True)
        (folder / f"{blake3.blake3(content).hexdigest()}.parquet").write_bytes(content)


def bench(program: Path) -> None:
    with tempfile.TemporaryDirectory() as name, minio() as (url, _):
        folder = Path(name)
        with demo(program, *DEMO_OPTIONS) as world:
            wait_for("a table", (world.data / f"worker-{HOME}/cold-global/trades").exists, 60)
            world.run("lab", "kill", f"worker-{HOME}", "--term", "--keep-down")
            wait_for(
                "a stopped worker",
                lambda: sum(bool(it["pid"]) for it in world.processes() if it["role"] == "worker") == 2,
            )
            shutil.copytree(world.data, folder / "demo")
            settings = (world.data / f"worker-{HOME}.yaml").read_text().replace(str(world.data), str(folder / "demo"))
        data, config, restored = folder / f"demo/worker-{HOME}", folder / "worker.yaml", folder / "restored.yaml"
        daily: dict[str, list[float]] = {"a folder": [], "MinIO": []}
        for size, before in zip(SIZES, [0, *SIZES], strict=False):
            add_table_files(data, size - before, 10_000 + before)
            for place, times in daily.items():
                (vault := folder / "vault").mkdir()
                where = f"folder: {vault}" if place == "a folder" else bucket_settings(folder, url, f"bench-{size}")
                config.write_text(f"{settings}backup: {{ {where} }}\n")
                restored.write_text(re.sub(r"(?m)^data: .*", f"data: {folder / 'new'}", config.read_text()))
                seconds, memory, made = measure(program, config, "create", "--data-only")
                print(f"{made['bytes'] / 1e9:.1f} GB in {place}: first backup {seconds:.1f} s, {memory} MB", end="")
                runs = []
                for day in range(3):
                    add_table_files(data, DAILY_FILES, 19_000 + day)
                    seconds, _, made = measure(program, config, "create", "--data-only")
                    runs.append(seconds)
                times.append(sorted(runs)[1])
                print(f"; daily {times[-1]:.2f} s, verifying {made['verified_bytes'] // 10**6} MB", end="")
                for verb, file in [("verify", config), ("restore", restored)]:
                    seconds, memory, result = measure(program, file, verb)
                    if result["damaged"]:
                        raise Failure(f"{verb} finds damage: {result['damaged']}")
                    print(f"; {verb} {seconds:.1f} s, {memory} MB", end="")
                print(flush=True)
                shutil.rmtree(vault)
                shutil.rmtree(folder / "new")
        for place, (small, large) in daily.items():
            check(
                f"ten times the data in {place} costs a daily backup {large / small:.2f} times the time",
                large <= 2 * small,
            )
