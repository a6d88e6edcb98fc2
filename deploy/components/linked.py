"""Finds the crates that are linked into a program or library.

`cargo metadata` enables every feature that any member of the workspace uses, so by its graph the SDK would contain a
web server. Only `cargo tree` resolves the features as a build does.
"""

import re
import subprocess
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[2]

# The options with which each product is built. deploy/build.sh builds both programs together.
BUILDS = {
    "programs": ["--features", "quorate-server/kerberos"],
    "rust": ["--package", "quorate", "--all-features"],
    "python": ["--package", "quorate-python"],
}


class Crate(NamedTuple):
    name: str
    version: str


def cargo(*arguments: str) -> str:
    return subprocess.check_output(["cargo", *arguments, "--locked", "--quiet"], cwd=ROOT, encoding="utf-8")


def dependencies(build: str) -> dict[Crate, set[Crate]]:
    """Returns every crate of a build, with its direct dependencies."""
    tree = cargo("tree", *BUILDS[build], "--edges", "normal,no-proc-macro", "--prefix", "depth", "--color", "never")
    graph: dict[Crate, set[Crate]] = {}
    ancestors: list[Crate] = []
    for depth, name, version in re.findall(r"^(\d+)(\S+) v(\S+)", tree, re.MULTILINE):
        crate = Crate(name, version)
        graph.setdefault(crate, set())
        del ancestors[int(depth) :]
        if ancestors:
            graph[ancestors[-1]].add(crate)
        ancestors.append(crate)
    return graph
