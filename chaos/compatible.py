"""Types the commands of the manual at a released program and at today's, each with three regions of its own, and tells
where exit codes or the shapes of their JSON differ. What is new in a shape is no difference.

    python3 chaos/compatible.py OLD_PROGRAM NEW_PROGRAM

Exits 1 where anything differs but the commands below that say why.
"""

import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import time

# Who types it ("nobody" has no certificate), then the command. $F is a folder, $D the demo's, $W the last minutes.
COMMANDS = [line.partition("  # ")[::2] for line in """
ana whoami
ana cluster status --check
ana cluster status --local
ana cluster nodes
ana cluster nodes --check
ana cluster certs
ana cluster certs --check 7d  # the demo's certificates last 30 days now
ana cluster transfer-leader --to us-west-2
ana cluster prefer-leader us-east-1 us-west-2
ana cluster upgrade
ana cluster snapshot --to $F/backup
ana cluster recover
ana config show
ana config show > $F/c.yaml
ana config diff $F/c.yaml
ana config check $F/c.yaml
ana config check $D/node-us-east-1.yaml $D/cluster.yaml
ana config check $D/worker-us-east-1.yaml
ana config explain --tier warm
ana config history
ana config apply $F/c.yaml
ana replication status
ana replication status --check
ana replication status --tier warm
ana replication status --tier warm --region us-east-1
ana replication status --region us-east
ana replication status --local
ana replication status --tier nonsense
ana replication explain --tier warm --target us-west-2
ana replication explain --tier warm --target us-west
ana replication failover --tier warm --promote us-east --demote eu-central --dry-run=false
ana replication failover --tier warm --promote us-west --demote us-east
ana replication failover --tier warm --promote us-west --demote us-east --dry-run=false --reason trial
ana replication cancel P-1
ana replication switchover --tier warm --to us-west-2
ana replication switchover --tier warm --to us-west-2 --execute --reason trial
ana replication approve
ana replication history P-2
ana replication approve P-2 --yes --reason mine
ben replication approve P-2
ben replication approve P-2 --yes --reason seen --wait --timeout 1m
ben replication approve P-2 --yes --reason again
ana replication status --check
ana replication history
ana replication history P-2
ana replication history P-99
ana replication emergency --tier warm --to us-east-1
ana replication emergency --tier warm --to us-east-1 --execute --reason trial
ana replication switchover --tier warm --to us-east-1 --execute --reason back
ben replication deny P-3 --reason no
ana replication switchover --tier warm --to us-east-1 --execute --reason back
ana replication approve P-4 --break-glass --yes --reason alone
eve replication approve P-4 --yes --reason seen --wait --timeout 1m
ana replication review P-4 --reason looked
ana replication pause --tier warm --for 2h --reason work
ana replication switchover --tier warm --to us-west-2
ana replication resume --tier warm
ben replication resume --tier warm  # is so already: no error any more
ana replication refusals --tier warm
ana replication forks list
ana replication watch --count 3 --from-index 1
ana replication watch --tier warm --count 1 --from-index 1
ana replication simulate --from us-west-2 --to us-east-1 --tier warm --window $W
ana replication simulate --from eu-central --to us-east --tier warm --window 2025-01-01T00:00:00Z/2025-01-01T06:00:00Z
ana replication incident --window $W --out $F/incident
ana audit list
ana audit list --from 3 --limit 2
ana audit list --subject P-2
ana audit verify
ana audit checkpoint > $F/kept.json
ana audit verify --checkpoint $F/kept.json
ana audit export --out $F/all.audit
ana audit verify $F/all.audit
ana audit report P-2
ana audit report P-2 --file $F/all.audit
ana audit who ana
ana audit who ana --file $F/all.audit
ana audit prove 3
ana audit prove 3 --out $F/three.json
ana audit prove 3 --proof $F/three.json --ca $D/pki/ana/ca.pem
ana reviews list
ana reviews claim 1
ana reviews decide 1 --reason seen
ana reconcile plan --tier warm
ana reconcile plan
ana reconcile report
ana reconcile apply --tier warm --yes --reason none
ana warm get --symbol BTC/USD
ana warm get --symbol BTC/USD --limit 3
ana warm get --symbol BTC/USD --region us-west-2
ana warm get --symbol NO/SUCH  # an unknown pair is an error now
ana warm digest
ana slo
ana slo --check
ana notify list
ana notify test
ana region drain us-east-1 --for 1h
ana region drain us-east-1 --for 1h --execute --reason kernel
ana replication history R-1
ben replication approve R-1 --yes --reason agreed
ana region drain us-east-1
ana region restore us-east-1 --wait --timeout 1m
ana config revert R-1
ana lab status
ana lab delay us-east-1 us-west-2 20
ana lab cut us-east-1 eu-west-1 --direction a-to-b
ana lab heal
ana lab venue --drop-trades 3
ana lab freeze worker-us-west-2
ana lab thaw worker-us-west-2
ana completions bash > $F/completions
nobody whoami
nobody cluster status
ana nonsense
ana replication switchover
""".strip().splitlines()]

KINDS = {"int": "number", "float": "number"}


def main(old, new):
    differ = 0
    for (command, why), before, after in zip(COMMANDS, answers(old, 21000), answers(new, 22000), strict=True):
        now = shape(after.stdout)
        # Nothing is known of what lies in an empty list or in a value that is not there yet.
        empty = {path for path, kinds in now.items() if path and not kinds}
        inside = tuple(path + step for path in empty for step in ".[")
        # Which variant of an enum occurs depends on the run's timing; those that occur in both runs are compared.
        variants = (re.match(r".*\.(turned_by\[\]\[\]|changes\[\]|actor)\.\w+", path) for path in shape(before.stdout))
        inside += tuple(variant[0] for variant in variants if variant and variant[0] not in now)
        lost = [f"{path or 'all of it'}: {kinds} before" for path, kinds in shape(before.stdout).items()
                if not kinds <= now.get(path, set()) and path not in empty and not path.startswith(inside)]
        if before.returncode == after.returncode and not lost:
            continue
        if command.endswith("replication status --check") and (before.returncode, after.returncode) == (1, 0):
            why = "the released programs report stalls of healthy writers"
        differ += not why
        print(f"{command}: exit {before.returncode} before, {after.returncode} now {why and f'({why})'}")
        if not why:
            print(*lost[:9], before.stderr[-300:], after.stderr[-300:], sep="\n    ")
    print(f"{len(COMMANDS)} commands, {differ} answered otherwise")
    return 1 if differ else 0


def answers(program, port):
    """What it says to each command, while its demo is held."""
    data, folder = tempfile.mkdtemp() + "/demo", tempfile.mkdtemp()
    held = subprocess.Popen([program, "demo", "--fast", "--hold", "--setup-only", "--base-port", str(port), "--data", data],
                            stdout=subprocess.DEVNULL)
    try:
        while not (os.path.exists(data + "/demo.json") and os.path.getsize(data + "/demo.json")):
            if held.poll() is not None:
                sys.exit(f"{program} demo ended with {held.returncode}")
            time.sleep(0.5)
        begun = time.time()
        time.sleep(20)  # Some history to look at.
        return [answer(program, typed, data, folder, begun) for typed, _ in COMMANDS]
    finally:
        held.send_signal(signal.SIGINT)
        held.wait()


def answer(program, typed, data, folder, begun):
    who, command = typed.split(" ", 1)
    command, _, to = command.partition(" > ")
    login = "" if who == "nobody" else f"set -a; . {data}/{who}.env; "
    output = "" if command.startswith("completions") or to.endswith(".yaml") else "-o json"
    window = "/".join(time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(at)) for at in (begun + 5, time.time() - 2))
    env = {"PATH": os.environ["PATH"], "HOME": folder, "F": folder, "D": data, "W": window, "NO_COLOR": "1"}
    line = f"{login}{program} {command} {output}" + (f" > {to}" if to else "")
    return subprocess.run(["bash", "-c", line], env=env, capture_output=True, text=True, stdin=subprocess.DEVNULL, timeout=300)


def shape(said):
    """Which kinds of values lie at which path, in one JSON document or one a line."""
    kinds = {}

    def walk(value, path):
        here = kinds.setdefault(path, set())
        if value is not None:
            kind = type(value).__name__
            here.add(KINDS.get(kind, kind))
        if value == []:
            kinds.setdefault(path + "[]", set())
        for key, inner in value.items() if isinstance(value, dict) else []:
            named = "-" in key or "/" in key or key in ("ana", "ben", "eve")  # By regions, scopes and people.
            walk(inner, f"{path}.{'*' if named else key}")
        for inner in value if isinstance(value, list) else []:
            walk(inner, path + "[]")

    try:
        documents = [json.loads(said)]
    except ValueError:
        try:
            documents = [json.loads(line) for line in said.splitlines()]
        except ValueError:
            return {"": {"text"}}
    for document in documents:
        walk(document, "")
    return kinds


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
