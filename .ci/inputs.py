"""Finds the files that a long job uses, and hashes them into the job's key.

A job names crates and paths. A crate stands for its sources and those of the workspace crates that it depends on;
`CRATE+tests` adds its tests. The files that these sources include or import are added, and so are the shell functions
that the job calls and the files that they name. The prose of a Markdown page does not count, because no job reads it.
Nor does a source file's test module, unless the job names tests.
"""

import hashlib
import os
import re
import subprocess
import tomllib
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any

# They decide how every crate is built.
WORKSPACE_FILES = ["Cargo.toml", "Cargo.lock", ".cargo/config.toml", ".cargo/unoptimized-tests"]
SCRIPTS = [".ci/common", ".ci/jobs"]
TEST_FILE = re.compile(r"(^|/)tests/|[/_]tests\.rs$|/testkit(/|\.rs$)")
# The parts of a page that jobs read: code blocks, headings and the rows of tables.
PAGE_PARTS = re.compile(rb"^ *```.*?^ *```$|^[#|][^\n]*", re.MULTILINE | re.DOTALL)
TEST_MODULE = re.compile(rb"\n#\[cfg\(test\)\]\nmod tests \{\n.*?\n\}\n", re.DOTALL)


@dataclass(frozen=True)
class Job:
    name: str
    # Crates and paths.
    uses: list[str]
    # The commands that build and run it.
    commands: str


class Tree:
    """The tracked files of a checkout, as they are on the disk."""

    def __init__(self, root: Path) -> None:
        self.root = root
        listed = self.git("ls-files", "-z", "--cached", "--others", "--exclude-standard").split("\0")
        self.files = {it for it in listed if (root / it).is_file()}
        self.contents: dict[str, bytes] = {}
        self.references: dict[str, set[str]] = {}
        self.crate_inputs: dict[tuple[str, bool], set[str]] = {}
        self.digests: dict[tuple[str, bool], bytes] = {}

    def git(self, *arguments: str) -> str:
        return subprocess.check_output(["git", *arguments], cwd=self.root, text=True)

    def key(self, job: Job) -> str:
        digest = hashlib.sha256(self.definition(job).encode())
        with_tests = any(it.endswith("+tests") for it in job.uses)
        for file in sorted(self.inputs(job)):
            digest.update(file.encode() + self.digest(file, with_tests))
        return digest.hexdigest()[:12]

    def digest(self, file: str, with_tests: bool) -> bytes:
        """Hashes the parts of a file that can change a job's result."""
        if (file, with_tests) not in self.digests:
            content = self.read(file)
            if file.endswith(".md"):
                content = b"\n".join(PAGE_PARTS.findall(content))
            elif file.endswith(".rs") and not with_tests:
                content = TEST_MODULE.sub(b"", content)
            self.digests[file, with_tests] = hashlib.sha256(content).digest()
        return self.digests[file, with_tests]

    def inputs(self, job: Job) -> set[str]:
        todo = set(re.findall(r"[\w./-]+", self.definition(job))) & self.files
        for name in job.uses:
            crate = name.removesuffix("+tests")
            found = self.crate_files(crate, crate != name) if crate in self.crates else self.below(name)
            if not found:
                raise ValueError(f"the job {job.name} uses '{name}', which is neither a crate nor a path")
            todo |= found
        inputs: set[str] = set()
        while todo:
            inputs |= todo
            todo = {it for file in todo for it in self.referenced_by(file)} - inputs
        return inputs

    def uncommitted(self, job: Job) -> list[str]:
        """Returns the job's inputs that differ from the last commit."""
        entries = self.git("status", "--porcelain", "-z", "--no-renames", "--untracked-files=all").split("\0")
        return sorted({it[3:] for it in entries} & {*self.inputs(job), *SCRIPTS})

    def definition(self, job: Job) -> str:
        """Returns the job's commands, followed by every function that they call."""
        texts, called = [job.commands], set()
        for text in texts:
            for word in re.findall(r"(?<![\w/.-])\w+(?![\w/.-])", text):
                if word in self.functions and word not in called:
                    called.add(word)
                    texts.append(self.functions[word])
        return "\n".join(texts)

    def crate_files(self, name: str, with_tests: bool) -> set[str]:
        if (name, with_tests) in self.crate_inputs:
            return self.crate_inputs[name, with_tests]
        folder, manifest = self.crates[name]
        if folder:
            nested = [other + "/" for other, _ in self.crates.values() if other.startswith(folder + "/")]
            own = {it for it in self.below(folder) if not it.startswith(tuple(nested)) and not it.endswith(".patch")}
        else:
            own = {it for it in self.files if re.fullmatch(r"(src/)?\w+\.rs|tests/.*", it)}
        files = {it for it in own if with_tests or not TEST_FILE.search(it)} | set(WORKSPACE_FILES)
        tables = ["dependencies", "dev-dependencies"] if with_tests else ["dependencies"]
        for dependency in {it for table in tables for it in manifest.get(table, {})} & self.crates.keys():
            files |= self.crate_files(dependency, False)
        self.crate_inputs[name, with_tests] = files
        return files

    def referenced_by(self, file: str) -> set[str]:
        if file not in self.references:
            self.references[file] = {it for path in self.named_paths(file) for it in self.below(path)}
        return self.references[file]

    def named_paths(self, file: str) -> Iterator[str]:
        """Yields the paths that a source file may include, import or read."""
        folder = Path(file).parent
        if file.endswith(".rs"):
            crate = next(it for it in Path(file).parents if (self.root / it / "Cargo.toml").exists())
            for path in re.findall(r'"/?((?:\.\./)+\w[^"]*)"', self.read(file).decode()):
                yield from (os.path.normpath(base / path) for base in (folder, crate))
        elif file.endswith(".py"):
            source = self.read(file).decode()
            for module in re.findall(r"^(?:from|import) (\w+)", source, re.MULTILINE):
                yield from (f"{base}/{module}.py" for base in (folder, folder.parent, "chaos/e2e/clients"))
                yield f"python/{module}"
            for path in re.findall(r'"([\w/.-]+\.(?:md|json|ya?ml))"', source):
                yield from (path, f"docs/{path}")

    def below(self, path: str) -> set[str]:
        if (self.root / path).is_dir():
            return {it for it in self.files if it.startswith(path + "/")}
        return {path} & self.files

    def read(self, file: str) -> bytes:
        if file not in self.contents:
            self.contents[file] = (self.root / file).read_bytes()
        return self.contents[file]

    @cached_property
    def crates(self) -> dict[str, tuple[str, dict[str, Any]]]:
        """Each workspace crate's folder and manifest, by name."""
        folders = (os.path.dirname(it) for it in self.files if os.path.basename(it) == "Cargo.toml")
        manifests = ((it, tomllib.loads(self.read(os.path.join(it, "Cargo.toml")).decode())) for it in folders)
        return {manifest["package"]["name"]: (folder, manifest) for folder, manifest in manifests}

    @cached_property
    def functions(self) -> dict[str, str]:
        """The shell functions of the scripts without their comments, by name."""
        lines: Iterable[str] = (line for it in SCRIPTS for line in self.read(it).decode().splitlines(keepends=True))
        source = "".join(line for line in lines if not line.lstrip().startswith("#"))
        return dict(re.findall(r"^(\w+)\(\) \{\n(.*?)^\}", source, re.MULTILINE | re.DOTALL))
