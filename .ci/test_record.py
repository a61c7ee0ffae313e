"""Tests that results stay valid exactly while their inputs are unchanged, in a copy of this checkout."""

import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

from inputs import Job, Tree

ROOT = Path(__file__).resolve().parents[1]
JOBS = """
quick() {
  cat target/output
  return "$(cat target/status)"
}
job quick docs/testing.md none quick
"""


class RecordTest(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.root = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        for file in Tree(ROOT).files:
            if not file.startswith("chaos/fuzz/corpus/") or file.endswith("0"):
                (cls.root / file).parent.mkdir(parents=True, exist_ok=True)
                shutil.copy(ROOT / file, cls.root / file)
        (cls.root / ".ci/jobs").write_text((ROOT / ".ci/jobs").read_text() + JOBS)
        (cls.root / "target").mkdir()
        commit = "git -c user.name=test -c user.email=test@localhost -c commit.gpgsign=false commit -qm copy"
        subprocess.run(f"git init -q && git add -A && {commit}", shell=True, cwd=cls.root, check=True)

    def tearDown(self):
        subprocess.run(["git", "checkout", "-q", "."], cwd=self.root, check=True)

    def full(self, *arguments):
        return subprocess.run([".ci/full", *arguments], cwd=self.root, capture_output=True, text=True, check=False)

    def run_quick(self, status, output=""):
        (self.root / "target/status").write_text(str(status))
        (self.root / "target/output").write_text(output)
        return self.full("quick").returncode

    def recorded(self):
        return (self.root / ".ci/record").read_text().splitlines()[-1].split(" ", 7)[1:]

    def edit(self, file, old="\n", new="\n\n"):
        text = (self.root / file).read_text()
        self.assertIn(old, text)
        (self.root / file).write_text(text.replace(old, new, 1))

    def test_jobs_use_their_crates_and_checks_and_no_others(self):
        for job, used, unused in [
            ("simulation-1", ["src/core/machine.rs", "chaos/sim/invariants.rs"], ["src/console/lib.rs", "src/main.rs"]),
            ("simulation-1", ["src/worker/lib.rs", "Cargo.lock"], ["src/worker/api/tests.rs", "README.md"]),
            ("bench-feed", ["chaos/bench/feed.rs", "src/ingest/lib.rs"], ["chaos/sim/invariants.rs"]),
            ("console", ["src/console/assets/console.css", "chaos/e2e/clients/browser.py"], ["chaos/e2e/s3.py"]),
            ("day-two", ["docs/runbooks/lost-region.md", "chaos/compat/commits"], ["docs/performance.md"]),
            ("trino", ["docs/read-data.md", "chaos/e2e/clients/world.py"], ["chaos/e2e/clients/phone.py"]),
            ("s3", ["chaos/e2e/s3.py", "src/worker/tiers/cold/tests.rs"], ["src/core/machine/tests/world.rs"]),
        ]:
            inputs = set(self.full("--inputs", job).stdout.split())
            self.assertEqual((set(used) - inputs, set(unused) & inputs), (set(), set()), job)

    def test_attempts_are_counted_and_a_miss_keeps_its_figure(self):
        self.assertEqual(self.run_quick(1), 1)
        self.assertEqual((self.recorded()[0], self.recorded()[5]), ("failed", "1"))
        self.assertEqual(self.run_quick(0, "missed: p99 ≤ 10 ms: 59.000\n"), 0)
        self.assertEqual([self.recorded()[0], *self.recorded()[5:]], ["missed", "2", "p99 ≤ 10 ms: 59.000"])

    def test_only_a_change_of_its_inputs_ends_a_result(self):
        self.run_quick(0)
        self.edit("src/console/lib.rs")
        self.edit(".ci/jobs", "promtool check rules", "promtool check  rules")
        self.edit("docs/testing.md", "The simulator runs", "The simulator starts")
        self.assertEqual(self.full("--status", "quick").returncode, 0)
        self.edit("docs/testing.md", "chaos explain 42", "chaos explain 43")
        self.assertEqual(self.full("--status", "quick").returncode, 1)
        self.run_quick(0)
        self.assertEqual(self.recorded(), ["not-run"], "uncommitted inputs are not recorded")

    def test_a_test_module_counts_only_for_jobs_that_name_tests(self):
        def keys():
            return [Tree(self.root).key(Job("job", [it], "")) for it in ("cryptorun-view", "cryptorun-view+tests")]

        before = keys()
        self.edit("src/view/render/readiness.rs", "#[test]", "#[test]\n")
        self.assertEqual([old == new for old, new in zip(before, keys(), strict=True)], [True, False])
        self.edit("src/view/render/readiness.rs")
        self.assertNotEqual(keys()[0], before[0])

    def test_a_changed_function_ends_the_result(self):
        self.run_quick(0)
        self.edit(".ci/jobs", "cat target/output", "true")
        self.assertEqual(self.full("--status", "quick").returncode, 1)
