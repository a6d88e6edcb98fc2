"""Builds programs from the checkout, once in each run. Call these functions in a fixture, which has no time limit."""

import os
import shlex
import shutil
import subprocess
import tempfile
from functools import cache
from pathlib import Path

from . import tools
from .tools import ROOT, TARGET, call


def new_directory() -> Path:
    return Path(tempfile.mkdtemp(dir=os.environ["WORK"]))


def rust_artifact(name: str, *selection: str, **variables: str) -> Path:
    """Returns a file of the debug build. $PREBUILT names a directory, such as target/debug, to take it from instead."""
    if prebuilt := os.environ.get("PREBUILT"):
        return Path(prebuilt, name).resolve(strict=True)
    call("cargo", "quick-build", "--locked", "--quiet", *selection, cwd=ROOT, **variables)
    return TARGET / "debug" / name


@cache
def rust_example(name: str) -> Path:
    return rust_artifact(f"examples/{name}", "-p", "quorate", "--example", name)


def run_manual_test(name: str, **variables: object) -> None:
    """Runs a page of the manual that the fault harness ignores, because it needs a program from here."""
    call("cargo", "cluster-test", "--locked", "--quiet", "--test=manual", "--", "--ignored", name, cwd=ROOT, **variables)


@cache
def python_sdk() -> Path:
    """Returns a directory with the SDK, from $WHEEL if that is set. The generated stubs have the same package name."""
    directory = new_directory()
    if wheel := os.environ.get("WHEEL"):
        call(tools.python(), *tools.PIP_INSTALL, "--target", directory, wheel)
    else:
        binding = rust_artifact("libquorate_python.so", "-p", "quorate-python", PYO3_BUILD_EXTENSION_MODULE="1")
        shutil.copytree(ROOT / "client/python/quorate", directory / "quorate")
        shutil.copy(binding, directory / "quorate/_native.abi3.so")
    return directory


@cache
def python_program(source: Path) -> Path:
    """Returns an executable that runs the source with the Python SDK and the tests' packages."""
    program = new_directory() / source.stem
    command = shlex.join(["env", f"PYTHONPATH={python_sdk()}", str(tools.python()), str(source)])
    program.write_text(f'#!/bin/sh\nexec {command} "$@"\n')
    program.chmod(0o755)
    return program


@cache
def go_program(package: Path) -> Path:
    program = new_directory() / package.name
    call("go", "build", "-o", program, ".", cwd=package)
    return program


@cache
def java_program(source: Path) -> Path:
    """Returns an executable that runs a source file with the Java library."""
    program = new_directory() / source.stem
    call(ROOT / "client/java/build-program.sh", source, program)
    return program


@cache
def release_commit() -> str:
    script = '. jepsen-tests/released/releases.sh && echo "$release_commit"'
    return subprocess.check_output(["bash", "-c", script], cwd=ROOT, text=True).strip()


def released_sources(*paths: str) -> Path:
    """Returns a directory with these paths as the last release has them."""
    commit = release_commit()

    def extract(directory: Path) -> None:
        directory.mkdir()
        archive = subprocess.check_output(["git", "archive", commit, *paths], cwd=ROOT)
        subprocess.run(["tar", "--extract"], input=archive, cwd=directory, check=True)

    return tools.install_once("sources", [commit, paths], extract)
