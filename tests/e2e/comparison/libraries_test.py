"""Puts this tree's libraries into a copy of the last release, and runs that release's tests."""

import re
import shutil
from pathlib import Path

import pytest

from e2e.client_suites import runners
from support import builds, omissions
from support.tools import ROOT

pytestmark = pytest.mark.timeout(1800)


def released_library(work, language):
    """Returns the library's directory in a new copy of the release, without the tests that no longer apply."""
    copy = shutil.copytree(builds.released_sources(".", ":!jepsen-tests"), work / "release")
    for line in Path(__file__).with_name("omitted-tests.txt").read_text().splitlines():
        if line.startswith(f"client/{language}/"):
            test, reason = line.split(" # ")
            omissions.record("skipped", test, reason)
            file, _, method = test.partition("::")
            if method and language != "java":
                (copy / file).write_text(re.sub(rf"(func|def) {method}\(", r"\1 _(", (copy / file).read_text()))
            elif method:
                (copy / file).write_text(re.sub(rf"@Test(?=\s+void {method}\()", "", (copy / file).read_text()))
            else:
                (copy / file).unlink()
    return copy / "client" / language


def test_go_passes_the_last_releases_tests(work):
    library = released_library(work, "go")
    # No user can import these packages, so they are free to change.
    shutil.rmtree(library / "internal")
    for file in list(library.rglob("*.go")):
        if not file.name.endswith("_test.go"):
            file.unlink()
    shutil.copytree(ROOT / "client/go", library, ignore=shutil.ignore_patterns("*_test.go"), dirs_exist_ok=True)
    runners.go(library, work)


def test_java_passes_the_last_releases_tests(work):
    library = released_library(work, "java")
    for part in ("src/main", "../../proto/proto"):
        shutil.rmtree(library / part)
        shutil.copytree(ROOT / "client/java" / part, library / part)
    shutil.copy(ROOT / "client/java/pom.xml", library)
    runners.java(library)


def test_python_passes_the_last_releases_tests(work):
    library = released_library(work, "python")
    shutil.rmtree(library / "quorate")
    runners.python(library, work)
