"""Lets us-west-2 of a held demo keep its history in a bucket, reads it there with other people's tools, and takes
away objects, the store and the whole bucket while the other regions write on. At last that region writes itself.

    . DEMO/demo.env; python3 chaos/e2e/s3.py PROGRAM DEMO

PROGRAM was built with the feature s3, and so was the demo's. Needs deltalake, polars, and MinIO or moto[server]. Exits 1 where regions differ, and where something does not come back.
"""

import atexit
import datetime
import json
import os
import pathlib
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time

import boto3
import deltalake
import polars

BUCKET = "history"
REGION = "us-west-2"
WORKER = f"worker-{REGION}"
WITHIN = 100

# Keys that are no secret. With them, and without asking the cloud, nothing but the store below is ever reached.
KEYS = {"aws_access_key_id": "trial", "aws_secret_access_key": "no-secret"}
os.environ.update({name.upper(): value for name, value in KEYS.items()}, AWS_EC2_METADATA_DISABLED="true")


class Store:
    """A server with an empty bucket: MinIO where it is installed, or moto."""

    def __init__(self, log):
        with socket.create_server(("127.0.0.1", 0)) as free:
            self.port = free.getsockname()[1]
        self.endpoint, self.log = f"http://127.0.0.1:{self.port}", log
        self.begin()

    def begin(self):
        self.data = tempfile.mkdtemp()
        command = [pathlib.Path(sys.executable).with_name("moto_server"), "--host", "127.0.0.1", "--port", str(self.port)]
        if minio := shutil.which("minio"):
            listens = ["--address", f"127.0.0.1:{self.port}", "--console-address", "127.0.0.1:0"]
            command = [minio, "server", *listens, self.data]
        print(f"the store is {pathlib.Path(command[0]).name}")
        root = dict(zip(["MINIO_ROOT_USER", "MINIO_ROOT_PASSWORD"], KEYS.values()))
        alone = {"MINIO_UPDATE": "off", "MINIO_BROWSER": "off"}
        env = {**os.environ, **root, **alone}
        self.process = subprocess.Popen(command, stdout=self.log, stderr=self.log, env=env)
        atexit.register(self.end)
        until("the store listens", self.listens)
        self.client = boto3.client("s3", endpoint_url=self.endpoint, region_name="us-east-1", **KEYS)
        self.client.create_bucket(Bucket=BUCKET)

    def end(self):
        self.process.kill()
        self.process.wait()
        shutil.rmtree(self.data, ignore_errors=True)

    def listens(self):
        with socket.socket() as tried:
            return tried.connect_ex(("127.0.0.1", self.port)) == 0

    def get(self, name):
        return self.client.get_object(Bucket=BUCKET, Key=name)["Body"].read()

    def damage(self, name):
        bytes = bytearray(self.get(name))
        bytes[0] ^= 1
        self.client.put_object(Bucket=BUCKET, Key=name, Body=bytes)


def until(what, holds):
    ends = time.monotonic() + WITHIN
    while time.monotonic() < ends:
        if holds():
            return
        time.sleep(0.5)
    sys.exit(f"not within {WITHIN} s: {what}")


def main(program, demo):
    def run(*words, person=None):
        env = dict(os.environ)
        if person:
            lines = pathlib.Path(demo, f"{person}.env").read_text().splitlines()
            env.update(line.removeprefix("export ").replace("'", "").split("=", 1) for line in lines if "=" in line)
        return subprocess.run([program, *words, "-o", "json"], capture_output=True, text=True, env=env)

    def tables(*words, regions=3):
        """Once so many regions answer: a worker may be starting, or slow."""
        found = {}

        def answered():
            said = json.loads(run("cold", *words).stdout or "[]")
            found.update({it["region"]: it for it in said if it["table"] == "trades"})
            return len(found) == regions

        until(f"{regions} regions answer: cold {words[0]}", answered)
        return found

    def one(verb):
        return tables(verb, "--region", REGION, regions=1)[REGION]

    def versions(region):
        return tables("ls")[region]["versions"]

    def same_everywhere(when):
        """The same history in all regions, and the same rows for who reads it."""
        at = datetime.datetime.fromtimestamp(min(it["at"] for it in tables("ls").values()) / 1000, datetime.UTC)
        found = tables("verify", "--at", at.isoformat(timespec="milliseconds").replace("+00:00", "Z"))
        assert len({it["head"] for it in found.values()}) == 1, (when, found)
        assert all(it["missing"] == 0 for it in found.values()), (when, found)
        last = found[REGION]["versions"] - 1
        sums = {region: read(it["folder"], last) for region, it in found.items()}
        assert len(set(sums.values())) == 1, (when, last, sums)
        print(f"{when}: version {last} has {sums[REGION][0]} trades in each region")

    def read(folder, version):
        options = {**KEYS, "aws_region": "us-east-1", "aws_endpoint_url": store.endpoint, "aws_allow_http": "true"}
        options = options if folder.startswith("s3://") else None
        rows = polars.read_delta(folder, version=version, storage_options=options)
        assert deltalake.DeltaTable(folder, version=version, storage_options=options).count() == rows.height
        ids = rows.select("venue", "symbol", "id").n_unique()
        return rows.height, ids, str(rows["price"].sum()), str(rows["quantity"].sum())

    store = Store(open(pathlib.Path(demo, "store.log"), "w"))
    keys = pathlib.Path(demo, "s3-keys")
    keys.write_text("[default]\n" + "".join(f"{name} = {value}\n" for name, value in KEYS.items()))
    settings = pathlib.Path(demo, f"{WORKER}.yaml")
    text = settings.read_text()
    bucket = f"s3: {{ bucket: {BUCKET}, prefix: {REGION}, endpoint: '{store.endpoint}', credentials: {keys} }}"
    assert text.count("\ncold: { ") == 1
    run("lab", "kill", WORKER, "--keep-down", "--term")
    settings.write_text(text.replace("\ncold: { ", f"\ncold: {{ {bucket}, "))
    run("lab", "start", WORKER)
    there = f"s3://{BUCKET}/{REGION}/cold-global/trades"
    until("the bucket has the table", lambda: one("ls")["folder"] == there and one("ls")["files"] > 0)
    same_everywhere("moved into a bucket")

    # A wrong byte in one of the newest files, and the others are gone.
    files = deltalake.DeltaTable(tables("ls")["us-east-1"]["folder"]).file_uris()
    names = [f"{REGION}/cold-global/trades/" + "/".join(file.split("/")[-2:]) for file in files]
    for name in names[1:]:
        store.client.delete_object(Bucket=BUCKET, Key=name)
    one("backfill")
    intact = store.get(names[0])
    store.damage(names[0])
    one("verify")  # It may fetch nothing: the worker's periodic validation can find the damage first.
    assert store.get(names[0]) == intact, "a damaged object was not replaced"
    same_everywhere(f"{len(names)} objects were deleted or damaged")

    # A store that gives no answer.
    store.process.send_signal(signal.SIGSTOP)
    before = versions("us-east-1")
    until("history goes on elsewhere", lambda: versions("us-east-1") > before + 3)
    store.process.send_signal(signal.SIGCONT)
    until("the region catches up", lambda: versions(REGION) > before + 3)
    same_everywhere("the store was silent")

    store.end()
    time.sleep(3)
    store.begin()
    until("the bucket is full again", lambda: one("backfill")["missing"] == 0)
    same_everywhere("the bucket was lost")

    asked = run("replication", "switchover", "--tier", "cold", "--to", REGION, "--execute", "--reason", "a trial")
    promotion = re.search(r"P-\d+", asked.stdout)
    assert promotion, asked
    words = ["--yes", "--reason", "a trial", "--wait", "--timeout", "2m"]
    approved = run("replication", "approve", promotion[0], *words, person="ben")
    assert approved.returncode == 0, approved
    before = versions(REGION)
    until("history is written in the bucket", lambda: min(it["versions"] for it in tables("ls").values()) > before + 1)
    same_everywhere("written in the bucket")
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1], sys.argv[2]))
