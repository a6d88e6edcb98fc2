"""A child command uses its parent's cluster only as a default, and hides no signal from it."""

import os
import shlex
import signal
import subprocess
from pathlib import Path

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


@pytest.mark.parametrize(
    "arguments",
    [
        "lock /taken -- true",
        "elect /taken -- true",
        "service register waiting a --port 80",
        "lock /free -- sh -c 'touch started; exec sleep 600'",
        "service register running a --port 80 -- sh -c 'touch started; exec sleep 600'",
    ],
)
def test_ctrl_c_stops_the_calling_script(cluster, work, stack, arguments):
    keyboard, terminal = os.openpty()
    stack.callback(os.close, keyboard)
    stack.callback(os.close, terminal)
    cluster.cli("put", "/taken/lock-0000000000", "")
    script = f"{shlex.join(map(str, cluster.cli.command))} {arguments}\ntouch went-on"
    shell = subprocess.Popen(["setsid", "--ctty", "bash", "-c", script], cwd=work, stdin=terminal, stdout=terminal)
    stack.enter_context(shell)
    stack.callback(shell.kill)
    if "started" in arguments:
        eventually((work / "started").exists)
    elif "/taken" in arguments:
        eventually(lambda: len(cluster.cli.run("ls", "/taken").split()), 2)
    else:
        assert b"registered" in os.read(keyboard, 100)
    os.write(keyboard, b"\x03")
    eventually(shell.poll, -signal.SIGINT)
    assert not (work / "went-on").exists()


def test_the_first_process_of_a_container_exits_with_130_after_ctrl_c(cluster, stack):
    if subprocess.run(["unshare", "--user", "--map-root-user", "--pid", "--fork", "true"], check=False).returncode:
        pytest.skip("this machine has no PID namespaces")
    cluster.cli("put", "/first/lock-0000000000", "")
    command = ["unshare", "--user", "--map-root-user", "--pid", "--fork", *cluster.cli.command, "lock", "/first", "--", "true"]
    container = stack.enter_context(subprocess.Popen(command))
    stack.callback(container.kill)
    eventually(lambda: len(cluster.cli.run("ls", "/first").split()), 2)
    first = Path(f"/proc/{container.pid}/task/{container.pid}/children").read_text()
    os.kill(int(first), signal.SIGINT)
    eventually(container.poll, 130)


@pytest.mark.parametrize(("content", "code"), [(b"\x7fELF" + bytes(60), 126), (b"exit 7\n", 7)])
def test_a_file_that_the_kernel_rejects_ends_as_in_a_shell(cluster, work, content, code):
    program = work / "program"
    program.write_bytes(content)
    program.chmod(0o755)
    result = cluster.cli.attempt("lock", "/executed", "--", program)
    assert (result.returncode, "Exec format error" in result.stderr) == (code, code == 126)


def test_a_named_cluster_wins_over_the_environment(cluster, other, work, monkeypatch):
    (work / "quorate").mkdir()
    (work / "quorate/config.toml").write_text(f'[clusters.test]\nendpoints = ["{cluster.endpoints[0]}"]\n')
    monkeypatch.setenv("XDG_CONFIG_HOME", str(work))
    monkeypatch.setenv("QUORATE_ENDPOINTS", other.endpoints[0])
    for prefix, path, written, untouched in (
        ("--cluster test", "/meant", cluster, other),
        ("--cluster test lock /lock -- quorate", "/locked", cluster, other),
        ("--cluster test elect /election -- quorate", "/elected", cluster, other),
        ("--cluster test service register named a --port 80 -- quorate", "/registered", cluster, other),
        # Without `--cluster`, the child inherits the environment unchanged.
        (f"--endpoints {cluster.endpoints[0]} lock /lock -- quorate", "/inherited", other, cluster),
    ):
        run(QUORATE, *prefix.split(), "create", path)
        written.cli.expect(0, "get", path)
        untouched.cli.expect(3, "get", path)
