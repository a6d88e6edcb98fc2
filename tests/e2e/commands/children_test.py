"""A child command uses its parent's cluster only as a default, and hides no signal from it."""

import os
import signal
import subprocess

import pytest

from support.cluster import Cluster
from support.command_line import QUORATE, run
from support.polling import eventually

pytestmark = pytest.mark.cluster(1)


def test_a_child_with_its_own_endpoints_inherits_no_tls_files(cluster, work, monkeypatch):
    run(QUORATE, "tls", "create-ca", "--dir", work)
    run(QUORATE, "tls", "create-cert", "--dir", work, "member", "1", "--host", "127.0.0.1")
    files = [f"--tls-certificate={work}/member-1.pem", f"--tls-key={work}/member-1-key.pem"]
    with Cluster(1, "--client-tls=required", "--tls-client-auth=none", *files) as secured:
        (work / "quorate").mkdir()
        named = f'[clusters.prod]\nendpoints = "{secured.endpoints[0]}"\ntls_ca = "{work}/ca.pem"\n'
        (work / "quorate/config.toml").write_text(named)
        monkeypatch.setenv("XDG_CONFIG_HOME", str(work))
        run(QUORATE, "--cluster", "prod", "lock", "/lock", "--", *cluster.cli.command, "put", "/own", "value")
    assert cluster.cli.run("get", "/own") == "value"


def test_ctrl_c_ends_a_watch_whose_command_handles_it(cluster, work, stack):
    keyboard, terminal = os.openpty()
    stack.callback(os.close, keyboard)
    stack.callback(os.close, terminal)
    cluster.cli("create", "/watched")
    # The input arrives only once the watch supervises the command.
    handler = f"trap 'exit 0' INT; cat; touch {work}/started; while sleep 0.1; do :; done"
    command = ["setsid", "--ctty", *cluster.cli.command, "watch", "/watched", "--", "sh", "-c", handler]
    watch = stack.enter_context(subprocess.Popen(command, stdin=terminal, stdout=terminal))
    stack.callback(watch.kill)
    eventually(lambda: cluster.cli("set", "/watched", "value") and (work / "started").exists())
    os.write(keyboard, b"\x03")
    # A calling script stops only if the watch has died of the signal.
    eventually(watch.poll, -signal.SIGINT)


@pytest.mark.parametrize("subcommand", ["lock /lock-{}", "elect /election-{}", "service register web {} --port 80"])
def test_a_command_ends_if_quorate_is_killed_as_it_starts(cluster, work, stack, subcommand):
    # On one busy processor, a new command often runs before its parent continues.
    one_processor = ["taskset", "--cpu-list", str(min(os.sched_getaffinity(0)))]
    count = 20
    for index in range(count):
        script = f"trap 'touch ended-{index}; exit' TERM; kill -KILL $PPID; while [ -d {work} ]; do sleep 0.1; done"
        command = [*one_processor, *cluster.cli.command, *subcommand.format(index).split(), "--", "sh", "-c", script]
        stack.callback(subprocess.Popen(command, cwd=work).wait)
    eventually(lambda: len(list(work.glob("ended-*"))), count)
