"""The Python SDK."""

import re
import sys

import pytest

from support import builds, tools
from support.tools import ROOT, call

from . import runners

LIBRARY = ROOT / "client/python"


def test_the_linters_pass(work):
    programs = tools.venv(LIBRARY / "requirements.txt")
    call(programs / "ruff", "check", "--no-cache", cwd=LIBRARY)
    call(programs / "ruff", "format", "--check", "--no-cache", cwd=LIBRARY)
    call(programs / "mypy", "--cache-dir", work, "quorate", "tests", "examples", cwd=LIBRARY, PYTHONPATH="")


def test_its_own_tests_pass(work):
    runners.python(LIBRARY, work)


def test_the_tutorial_runs():
    builds.run_manual_test("the_tutorial_with_python", **runners.python_variables(LIBRARY))


def test_its_histories_are_valid_under_the_fault_harness(work):
    harness = builds.rust_artifact("jepsen-tests", "-p", "jepsen-tests")
    options = ["--workload=python", "--nemesis=kill-leader,partition-halves", "--time=15s", "--seed=2", "--workers=4"]
    call(harness, "run", *options, "--folder=run", cwd=work, **runners.python_variables(LIBRARY))


@pytest.mark.slow
@pytest.mark.timeout(2700)
@pytest.mark.parametrize("source", ["directory", "wheel", "commit"])
def test_a_new_installation_runs_the_manuals_first_example(source, cluster, work, monkeypatch):
    monkeypatch.delenv("PYTHONPATH")
    monkeypatch.setenv("CARGO_TARGET_DIR", str(tools.TARGET))
    call(sys.executable, "-m", "venv", work / "venv")
    python = work / "venv/bin/python"
    package = f"git+file://{ROOT}#subdirectory=client/python" if source == "commit" else LIBRARY
    if source == "wheel":
        call(python, "-m", "pip", "wheel", "--quiet", LIBRARY, cwd=work)
        (package,) = work.glob("quorate-*-cp310-abi3-*.whl")
    call(python, *tools.PIP_INSTALL, package)
    example = re.search(r"```python\n(.*?)```", (ROOT / "docs/develop/python.md").read_text(), re.DOTALL)[1]
    call(python, "-c", example.replace("7400", str(cluster.ports["client"][0])), cwd=work)
    cluster.cli.run("delete", "/greeting")
