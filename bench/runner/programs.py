"""Finds the servers, and builds the clients. Each function returns a path or a command line."""

import os
import shutil
import subprocess
import sys
from functools import cache
from pathlib import Path

from .run import BenchmarkError

BENCH = Path(__file__).resolve().parents[1]
ROOT = BENCH.parent
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
# The clients and the results.
WORK = TARGET / "bench"

CURATOR = "org.apache.curator:curator-recipes:5.9.0"
KAZOO = "kazoo==2.11.0"

Command = list[str | Path]


def quorated() -> Path:
    server = Path(os.environ.get("QUORATED", TARGET / "shipped/quorated")).resolve()
    if not server.is_file():
        raise BenchmarkError(f"cannot find {server}: run deploy/build.sh, or set QUORATED")
    return server


@cache
def peers() -> Path:
    """Returns the directory with ZooKeeper, etcd and Consul."""
    if given := os.environ.get("PEERS"):
        return Path(given).resolve()
    if not (TARGET / "peers/consul.version").exists():
        output_of(BENCH / "install-peers.sh")
    return TARGET / "peers"


@cache
def rust() -> Command:
    if given := os.environ.get("RUST_CLIENT"):
        return [Path(given).resolve()]
    output_of("cargo", "build", "--locked", "--profile", "dist", "-p", "quorate-bench")
    return [TARGET / "dist/quorate-bench"]


@cache
def go() -> Command:
    output_of("go", "build", "-C", BENCH / "go", "-o", WORK / "go", ".")
    return [WORK / "go"]


@cache
def java() -> Command:
    library = ROOT / "client/java"
    goals = ["compile", "dependency:build-classpath", "-DincludeScope=runtime", f"-Dmdep.outputFile={WORK}/classpath"]
    output_of("mvn", "--batch-mode", "--quiet", "--file", library, *goals)
    curator = output_of(ROOT / "tests/support/maven.sh", CURATOR)
    classpath = f"{WORK}/java:{library}/target/classes:{(WORK / 'classpath').read_text()}:{curator}"
    output_of("javac", "-cp", classpath, "-d", WORK / "java", *BENCH.glob("java/*.java"))
    return ["java", "-cp", classpath, "Main"]


@cache
def python() -> Command:
    packages = WORK / "python"
    shutil.rmtree(packages, ignore_errors=True)
    sdk = Path(os.environ.get("WHEEL", ROOT / "client/python")).resolve()
    output_of(sys.executable, "-m", "pip", "install", "--disable-pip-version-check", "--target", packages, sdk, KAZOO)
    return ["env", f"PYTHONPATH={packages}", sys.executable, BENCH / "python/main.py"]


@cache
def command_line() -> Command:
    """Runs the `quorate` beside the server, or etcdctl."""
    tools = [f"QUORATE={quorated().with_name('quorate')}", f"ETCDCTL={peers() / 'etcdctl'}"]
    return ["env", *tools, sys.executable, BENCH / "python/command_line.py"]


def output_of(*command: str | Path) -> str:
    """Runs a command that must succeed."""
    result = subprocess.run(command, cwd=ROOT, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True, check=False)
    if result.returncode != 0:
        raise BenchmarkError(f"{command[0]} has failed with status {result.returncode}\n{result.stdout}")
    return result.stdout.strip()


def tied_to_runner(command: Command) -> Command:
    """Returns a command whose process ends with this thread even after `kill -9`, where util-linux can arrange that."""
    return ["setpriv", "--pdeathsig", "KILL", *command] if shutil.which("setpriv") else command


def environment() -> dict[str, str]:
    """Returns the variables for members and clients, without a contributor's own settings for a real cluster."""
    return {name: value for name, value in os.environ.items() if not name.startswith(("QUORATE_", "ETCD_"))}
