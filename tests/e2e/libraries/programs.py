"""Builds the drivers and the counter examples, each once in a run."""

import shlex
import shutil
from functools import cache
from pathlib import Path

from support import builds
from support.tools import ROOT, call

HERE = Path(__file__).parent
LIBRARY_PATHS = ("client/go", "client/java", "proto/proto")


@cache
def driver(name: str) -> Path:
    """Returns a client's driver. generations_test.py explains the names that end in `-released` or `-rebuilt`."""
    match name.split("-"):
        case ["rust"]:
            return builds.rust_example("driver")
        case ["python"]:
            return builds.python_program(HERE / "python/main.py")
        case ["kazoo"]:
            return builds.python_program(HERE.parent / "recovery/kazoo_driver.py")
        case [language, "released" | "rebuilt" as generation]:
            old = builds.released_sources(*LIBRARY_PATHS, "tests/e2e/libraries")
            return build(language, old / "tests/e2e/libraries", ROOT if generation == "rebuilt" else old)
        case _:
            return build(name, HERE, ROOT)


def build(language: str, drivers: Path, tree: Path) -> Path:
    """Builds a driver from the directory `drivers` with the library in `tree`."""
    if language == "go":
        return build_go(drivers / "go", ".", tree)
    program = builds.new_directory() / language
    call(tree / "client/java/build-program.sh", drivers / "java/Driver.java", program)
    return program


def build_go(directory: Path, package: str, tree: Path) -> Path:
    program = builds.new_directory() / "program"
    # A copy of the module's files can name another library, and take up that library's requirements.
    for name in "go.mod", "go.sum":
        shutil.copy(directory / name, program.parent)
    module = program.parent / "go.mod"
    call("go", "mod", "edit", f"-replace=quorate.invalid/quorate={tree}/client/go", module)
    call("go", "build", "-mod=mod", f"-modfile={module}", "-o", program, package, cwd=directory)
    return program


@cache
def counter(language: str) -> Path:
    if language == "rust":
        return builds.rust_example("sharded_counter")
    if language == "go":
        return build_go(ROOT / "client/examples/go", "./counter", ROOT)
    # Building the driver compiles the library.
    driver("java")
    target = ROOT / "client/java/target"
    classes = builds.new_directory()
    classpath = f"{classes}:{target}/classes:{(target / 'classpath').read_text().strip()}"
    sources = ROOT.glob("client/examples/java/counter/src/main/java/*/*.java")
    call("javac", "-J-XX:TieredStopAtLevel=1", "-cp", classpath, "-d", classes, *sources)
    command = shlex.join(["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", classpath, "example.Main"])
    program = classes / "counter"
    program.write_text(f'#!/bin/sh\nexec {command} "$@"\n')
    program.chmod(0o755)
    return program
