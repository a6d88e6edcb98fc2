"""Runs the tests in a library's directory, which may be a past release's, with the members that they expect."""

import os
import shutil
from pathlib import Path

from support import builds, omissions, tools
from support.cluster import Cluster, secured_member


def go(library: Path, work: Path) -> None:
    # Several tests wait for a lease to expire, so more of them run at once than there are cores. With many more,
    # connections miss their health checks on a busy machine.
    flags = ["-race", "-vet=off", "-count=1", "-parallel=6", "-timeout=15m", *tools.suite_flags()]
    with Cluster(3) as plain, secured_member(work / "pki", "--tls-client-auth=want") as secured:
        variables = {
            "TEST_MEMBERS": ",".join(plain.endpoints),
            "TEST_SECURE_MEMBER": secured.endpoints[0],
            "TEST_ADMIN": secured.admin_socket,
            "TEST_PKI": work / "pki",
        }
        tools.call("go", "test", "./...", *flags, cwd=library, **variables)


def java(library: Path) -> None:
    goals = ["test", "dependency:build-classpath", "-Dmdep.outputFile=target/classpath"]
    flags = ["--batch-mode", "--quiet", f"-DargLine={os.environ['MAVEN_OPTS']}", *tools.suite_flags()]
    # These tests use one endpoint, so further members would only slow them down. ../libraries tests failover.
    with tools.locked(library / "target/lock"), Cluster(1) as cluster:
        variables = {"QUORATE_ENDPOINTS": cluster.endpoints[0], "ADMIN_SOCKET": cluster.directory / "1/admin.sock"}
        tools.call("mvn", *goals, *flags, cwd=library, **variables)
        # This tells build-program.sh that the classes are current.
        (library / "target/classpath").touch()


def python_variables(library: Path) -> dict[str, str]:
    """Returns the variables with which `python` has this tree's SDK, and the packages that the library's tests need."""
    programs = tools.venv(library / "requirements.txt")
    return {"PATH": f"{programs}:{os.environ['PATH']}", "PYTHONPATH": str(builds.python_sdk())}


def python(library: Path, work: Path) -> None:
    # A past release's tests cannot import the package `support`, because they have a module of that name.
    shutil.copy(omissions.__file__, work)
    plugins = ["-pno:cacheprovider", "-pquorate.pytest_plugin", "-pomissions"]
    command = ["python", "-m", "pytest", "-q", *plugins, f"--basetemp={work}/tests", library / "tests"]
    variables = python_variables(library) | {"TOOLS": str(builds.rust_example("owners").parents[1])}
    tools.call(*command, *tools.suite_flags(), cwd=work, **variables)
