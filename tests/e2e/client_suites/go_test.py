"""The Go library."""

import os
import shutil
from pathlib import Path

import pytest

from support.command_line import run
from support.tools import ROOT, call

from . import runners

LIBRARY = ROOT / "client/go"


def test_the_stubs_are_current():
    call(LIBRARY / "generate.sh", "--check")


def test_the_linters_pass():
    assert run("gofmt", "-d", LIBRARY) == ""
    call("go", "vet", "./...", cwd=LIBRARY)


@pytest.mark.timeout(1800)
def test_its_own_tests_pass(work):
    runners.go(LIBRARY, work)


def test_the_example_works_with_the_library_from_a_module_proxy(work):
    """GO_PROXY_DIR names a proxy, such as a release's, to use instead of packaging the checkout."""
    proxy = Path(os.environ.get("GO_PROXY_DIR", work / "proxy")).resolve()
    if "GO_PROXY_DIR" not in os.environ:
        call(LIBRARY / "package.sh", "0.0.1", proxy)
    example = shutil.copytree(ROOT / "client/examples/go/counter", work / "counter")
    call("go", "mod", "init", "example.com/counter", cwd=example)

    # Go assumes that a version never changes, so the library must stay out of the usual module cache.
    cache, usual_proxies = run("go", "env", "GOMODCACHE", "GOPROXY").splitlines()
    proxies = f"file://{proxy},file://{cache}/cache/download,{usual_proxies}"
    variables = {"GOPROXY": proxies, "GONOSUMDB": "quorate.invalid", "GOMODCACHE": work / "modules"}
    call("go", "get", "-modcacherw", "-t", ".", cwd=example, **variables)
    # The dependencies still come from there, or gRPC would be compiled again.
    (downloaded,) = work.glob("modules/quorate.invalid/quorate@*")
    downloaded.rename(work / "library")
    call("go", "mod", "edit", f"-replace=quorate.invalid/quorate={work}/library", cwd=example)
    call("go", "test", "-vet=all", ".", cwd=example)
