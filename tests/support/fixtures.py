"""The fixtures and options of all suites."""

import os
import tempfile
from contextlib import ExitStack
from pathlib import Path
from unittest.mock import patch
from urllib.request import Request, urlopen

import pytest

from . import builds, environment, tools
from .cluster import Cluster, Servers, tails
from .ports import free_port


def is_too_slow(item: pytest.Item) -> bool:
    return item.get_closest_marker("slow") is not None and not item.config.getoption("slow")


def build_server(session: pytest.Session) -> None:
    """Makes the README's quick build, unless a test of this run needs a feature that it leaves out."""
    running = (item for item in session.items if not is_too_slow(item))
    environment.build_server(has_all_features=any(item.get_closest_marker("all_features") for item in running))


@pytest.fixture(scope="session", autouse=True)
def built_server(request):
    build_server(request.session)


@pytest.fixture(scope="module", autouse=True)
def restored_variables():
    """Undoes what a module and its fixtures change in os.environ."""
    with patch.dict(os.environ):
        yield


@pytest.fixture(scope="module")
def cluster(request):
    """The cluster that a module's tests share: three members, or what the module's `cluster` mark says."""
    mark = request.node.get_closest_marker("cluster", pytest.mark.cluster(3).mark)
    options = dict(mark.kwargs)
    kind = options.pop("kind", Cluster)
    with kind(*mark.args, **options) as started:
        yield started


@pytest.fixture(scope="session")
def released():
    """The directory with the last release's programs."""
    directory = Path(os.environ.get("QUORATE_RELEASED", tools.TARGET / "released"), builds.release_commit())
    if (directory / "quorated").exists():
        return directory
    packed = directory / f"binaries-{os.uname().machine}.tar.xz"
    if not packed.exists():
        pytest.skip(f"{directory} has no programs; jepsen-tests/released/build.sh builds them")
    unpacked = builds.new_directory()
    tools.call("tar", "--extract", "--file", packed, "--directory", unpacked)
    return unpacked


@pytest.fixture
def stack():
    """Closes what a test enters into it, such as a cluster of its own, when the test ends."""
    with ExitStack() as entered:
        yield entered


@pytest.fixture
def work(stack):
    """A test's directory. Unlike `tmp_path`, it is short enough for Unix sockets, and a failure shows its logs."""
    return Path(stack.enter_context(tempfile.TemporaryDirectory(dir=os.environ["WORK"])))


@pytest.fixture
def bucket(stack, monkeypatch):
    """Runs moto's S3 with the bucket `backups`, directs programs to it, and returns a function for requests."""
    moto, port = Servers(), free_port()
    server = tools.venv(tools.ROOT / "tests/requirements-moto.txt") / "moto_server"
    moto.commands.append([server, "--host=127.0.0.1", f"--port={port}"])
    moto.probes.append((port, "/"))
    stack.enter_context(moto)
    endpoint = f"http://127.0.0.1:{port}"
    settings = {"ENDPOINT": endpoint, "ALLOW_HTTP": "true", "ACCESS_KEY_ID": "key", "SECRET_ACCESS_KEY": "secret"}
    for name, value in settings.items():
        monkeypatch.setenv(f"AWS_{name}", value)

    def request(path, method="GET", body=None):
        # moto requires a signature, but does not verify it.
        signature = {"Authorization": "AWS4-HMAC-SHA256 Credential=key/20270101/us-east-1/s3/aws4_request"}
        headers = {**signature, "Content-Type": "application/octet-stream"}
        with urlopen(Request(f"{endpoint}/backups{path}", body, headers, method=method)) as response:
            return response.read()

    request("", "PUT")
    return request


@pytest.fixture(scope="module")
def recent_patroni():
    """Puts a Patroni that supports Consul's API on PATH. Debian's is too old."""
    tools.require("postgresql python3-venv", "/usr/lib/postgresql", "/usr/bin/python3")
    # It runs as the user postgres, who may be unable to read the checkout, or a Python in a home directory.
    with tempfile.TemporaryDirectory() as name:
        home = Path(name)
        home.chmod(0o755)
        tools.call("/usr/bin/python3", "-m", "venv", home / "venv")
        tools.call(home / "venv/bin/python", *tools.PIP_INSTALL, "patroni[consul,psycopg2-binary]==4.1.6")
        for program in ("patroni", "patronictl"):
            (home / program).symlink_to(home / "venv/bin" / program)
        tools.add_to_path(home)
        yield


def pytest_addoption(parser):
    parser.addoption("--slow", action="store_true", help="also run the tests that are marked as slow")


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item):
    if is_too_slow(item):
        pytest.skip("needs --slow")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    """Adds the servers' logs to a failure. A fixture cannot, because it does not see the test's exception."""
    report = yield
    if report.failed:
        logs = [log for servers in Servers.running for log in servers.directory.glob("*.log")]
        if "work" in item.funcargs:
            logs += item.funcargs["work"].rglob("*.log")
        report.sections.append(("logs", tails(logs)))
    return report
