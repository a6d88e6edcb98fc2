"""The example application of Rust and Python: a leader's job, a worker, a setting and a registered service."""

import subprocess
import time

import pytest

from support import builds
from support.cluster import Cluster, frozen
from support.polling import eventually
from support.tools import ROOT

from . import workload
from .driver import TTL


@pytest.mark.parametrize("language", ["python", "rust"])
def test_it_survives_an_expiry_and_an_outage(stack, language, monkeypatch):
    cluster = stack.enter_context(Cluster(1))
    cli = cluster.cli
    monkeypatch.setenv("QUORATE_ENDPOINTS", cluster.endpoints[0])
    if language == "rust":
        command = [builds.rust_example("application"), "a", cluster.endpoints[0]]
    else:
        command = [builds.python_program(ROOT / "client/python/examples/application.py"), "a"]
    process = stack.enter_context(subprocess.Popen(command))
    stack.callback(process.kill)

    def check(greeting):
        cli.run("config", "put", "greeter.greeting", greeting)
        eventually(lambda: greeting in cli.attempt("ls", "--data", "/greeter/done").stdout, interval=0.25)
        eventually(lambda: "passing" in cli.attempt("service", "show", "greeter").stdout)

    cli.run("create", "--sequential", "--parents", "/greeter/jobs/item-", "always/fails")
    check("first")
    with frozen(process):
        eventually(lambda: workload.sessions(cluster), [], interval=1)
    check("second")
    with frozen(*cluster.processes):
        # The client gives its session up.
        time.sleep(TTL + 1)
    check("third")
