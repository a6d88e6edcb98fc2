"""Commands act on the nodes that their user means, and ignore no input."""

import fcntl
import json
import os
import signal
import struct
import subprocess
import termios

import pytest

from support.cluster import Cluster
from support.command_line import QUORATE, Quorate, attempt, run
from support.polling import eventually

pytestmark = pytest.mark.cluster(1, frontends=["zookeeper"])


def on_terminal(cli, *arguments, typed=b""):
    """Returns the short output of a command on a terminal of 60 columns."""
    ours, theirs = os.openpty()
    fcntl.ioctl(theirs, termios.TIOCSWINSZ, struct.pack("4H", 24, 60, 0, 0))
    os.write(ours, typed)
    environment = os.environ | {"NO_COLOR": "1"}
    subprocess.run([*cli.command, *arguments], stdin=theirs, stdout=theirs, stderr=theirs, env=environment, check=False)
    os.write(theirs, b"\0")
    output = b""
    while not output.endswith(b"\0"):
        output += os.read(ours, 4096)
    os.close(ours)
    os.close(theirs)
    return output.decode().replace("\x1b[2K", "")


def test_a_chroot_applies_to_arguments_and_results(cluster):
    root, staging = cluster.cli, Quorate([cluster.endpoints[0] + "/staging"])
    root("create", "-p", "/config/db", "production")
    since = root("sync")["zxid"]
    assert staging("create", "-p", "/config/db", "one")["path"] == "/config/db"
    assert "/staging" not in staging.run("txn", "-", stdin="set /config/db two\ncreate /config/n- -s")
    staging.run("cp", "/config", "/copy")
    assert root.run("get", "/staging/copy/db") == staging.run("get", "/config/db") == "two"
    assert staging.run("find", "/", "--name", "db").split() == ["/config/db", "/copy/db"]
    assert staging("du", "/config")["nodes"] == 3
    assert staging.run("find", "/copy", "--kind", "persistent", "--name", "db") == "/copy/db\n"
    assert staging("watch", "/config/db", "--since", since, "-n", 1)["path"] == "/config/db"
    assert "/staging/job" in staging.run("lock", "/job", "--", *root.command, "locks")
    staging("config", "set", "shared", "on")
    assert root.run("config", "get", "shared").strip() == "on"
    assert "chroot" in staging.attempt("quota", "delete", "/config").stderr
    staging("delete", "-r", "/config")
    assert root.run("get", "/config/db") == "production"


def test_put_creates_or_sets_any_text(cluster):
    for text in ("@ann", "-", "--help", ""):
        cluster.cli("put", "/any/text", "--text", text)
        assert cluster.cli.run("get", "/any/text") == text


def test_get_prints_any_bytes_unchanged(cluster, connect):
    value = bytes(range(256)) + b"\n\n"
    connect(cluster).create("/bytes", value)
    assert subprocess.check_output([*cluster.cli.command, "get", "/bytes"]) == value


@pytest.mark.parametrize(
    ("encoding", "newline"), [("utf-8", "\n"), ("utf-8-sig", "\n"), ("utf-8", "\r\n"), ("utf-8", "\r"), ("utf-16", "\n")]
)
def test_scripts_work_as_editors_save_them(cluster, encoding, newline):
    def run_script(command, *lines):
        subprocess.run([*cluster.cli.command, *command], input=newline.join([*lines, ""]).encode(encoding), check=True)

    run_script(["txn", "-"], "# two nodes", "create /saved ä", "create /saved/below")
    assert (cluster.cli.run("get", "/saved"), cluster.cli.run("ls", "/saved")) == ("ä", "below\n")
    run_script(["shell"], "delete -r /saved")
    cluster.cli.expect(3, "get", "/saved")


def test_an_empty_transaction_and_a_missing_argument_are_usage_errors(cluster):
    assert cluster.cli.attempt("txn", "-", stdin="# nothing\n").returncode == 2
    assert json.loads(cluster.cli.attempt("-o", "json", "get").stderr)["error"]["kind"] == "usage"


def test_piped_input_that_would_not_be_stored_is_a_usage_error(cluster):
    # The command waits only briefly for input, so the pipe is filled before it starts.
    reader, writer = os.pipe()
    os.write(writer, b"x")
    os.close(writer)
    with open(reader) as pipe:
        command = [*cluster.cli.command, "create", "/piped"]
        result = subprocess.run(command, stdin=pipe, capture_output=True, check=False)
    assert result.returncode == 2
    assert b"create /piped -" in result.stderr
    cluster.cli.expect(3, "get", "/piped")
    assert cluster.cli.attempt("create", "/empty").stderr == ""


def test_rm_rejects_a_missing_name_and_asks_on_a_terminal(cluster):
    cluster.cli("create", "-p", "/app/a/b")
    assert "trailing slash" in cluster.cli.attempt("rm", "-r", "/app/").stderr
    assert "trailing slash" in cluster.cli.attempt("shell", stdin="rm -r app/").stderr
    assert "nothing was deleted" in on_terminal(cluster.cli, "rm", "-r", "/app", typed=b"\n")
    assert "Delete /app (3 nodes)?" in on_terminal(cluster.cli, "rm", "-r", "/app", typed=b"y\n")
    assert cluster.cli.attempt("get", "/app").returncode == 3


def test_one_long_cell_does_not_widen_a_table(cluster):
    cluster.cli("create", "-p", "/wide/" + "n" * 200, "x")
    assert max(map(len, on_terminal(cluster.cli, "ls", "--data", "/wide").splitlines())) <= 60


def test_watch_gives_its_command_each_value(cluster):
    since = cluster.cli("create", "/watched")["zxid"]
    cluster.cli("set", "/watched", "small")
    cluster.cli.run("set", "/watched", "-", stdin="x" * 500_000)
    script = 'echo "$QUORATE_EVENT $(wc -c)"; false'
    result = cluster.cli.attempt("watch", "/watched", "--since", since, "-n", 2, "--", "sh", "-c", script)
    assert (result.returncode, result.stdout) == (1, "changed 5\nchanged 500000\n")


def test_watch_takes_its_path_after_two_dashes_but_runs_no_second_path(cluster):
    since = cluster.cli("create", "/dashes")["zxid"]
    cluster.cli("set", "/dashes", "new")
    watch = ["watch", "--since", since, "-n", 1]
    assert cluster.cli(*watch, "--", "/dashes") == cluster.cli(*watch, "/dashes")
    assert cluster.cli.run(*watch, "/dashes", "--", "/bin/cat") == "new"
    assert cluster.cli.attempt(*watch, "/dashes", "/bin/cat").returncode == 2
    assert cluster.cli.attempt(*watch, "--").returncode == 2


def test_a_terminated_watch_ends_its_command_first(cluster, work):
    since = cluster.cli("sync")["zxid"]
    cluster.cli("create", "/handled")
    script = f"trap 'echo >{work}/ended; exit' TERM; echo started; for _ in $(seq 60); do sleep 1; done"
    command = [*cluster.cli.command, "watch", "/handled", f"--since={since}", "--", "sh", "-c", script]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as watch:
        watch.stdout.readline()
        watch.terminate()
    assert (work / "ended").exists()
    assert watch.returncode == -signal.SIGTERM


@pytest.mark.parametrize("value", ["-Xmx1g", "one\n# two"])
def test_txn_stores_a_quoted_value_and_still_accepts_a_quoted_option(cluster, value):
    cluster.cli("put", "/quoted", "old")
    cluster.cli.run("txn", "-", stdin=f"set /quoted '{value}'")
    assert cluster.cli.run("get", "/quoted") == value
    assert cluster.cli.attempt("txn", "-", stdin="set /quoted other '--version' '99'").returncode == 4


@pytest.fixture
def named_clusters(cluster, work, monkeypatch):
    (work / "quorate").mkdir()
    (work / "quorate/config.toml").write_text(
        f'current = "other"\n[clusters.other]\nendpoints = "{cluster.endpoints[0]}/other"\n'
        f'[clusters.prod]\nendpoints = "{cluster.endpoints[0]}"\n'
    )
    monkeypatch.setenv("XDG_CONFIG_HOME", str(work))


def test_a_misplaced_cluster_option_replaces_no_local_instance(cluster, named_clusters):
    register = ["service", "register", "web", "a", "--port=80", "--persistent"]
    run(QUORATE, *register)
    assert attempt(QUORATE, *register, "--cluster=prod").returncode == 2
    run(QUORATE, "--cluster=other", *register, "--cluster=prod")
    assert cluster.cli("service", "show", "web")["instances"][0]["cluster"] == "prod"


def test_the_command_of_a_lock_uses_the_locks_named_cluster(cluster, named_clusters):
    cluster.cli("put", "/name", "prod")
    cluster.cli("put", "/other/name", "other")
    locked = [QUORATE, "--cluster", "prod", "lock", "/deploy", "--", QUORATE]
    assert run(*locked, "get", "/name") == "prod"
    assert run(*locked, "--cluster", "other", "get", "/name") == "other"


def test_diff_shows_distant_changes(cluster):
    for path, first, last in (("/live", "10", "true"), ("/next", "30", "false")):
        cluster.cli("create", path, f"timeout={first} {'same ' * 500} tls={last}")
    shown = cluster.cli.attempt("diff", "/live", "/next").stdout
    assert "timeout=30" in shown and "tls=false" in shown and len(shown) < 300


def test_locks_shows_the_elections_of_other_libraries(cluster, connect):
    client = connect(cluster)
    for prefix in ("curator/_c_1-latch-", "solr/7205-host:8983_solr-n_", "bookkeeper/V_") * 2:
        client.create(f"/elections/{prefix}", ephemeral=True, sequence=True, makepath=True)
    assert [(lock["holders"], lock["waiters"]) for lock in cluster.cli("locks", "/elections")["locks"]] == [(1, 1)] * 3


def test_locks_shows_the_semaphores_of_kazoo_and_curator(member, connect):
    ann, bob = connect(member), connect(member)
    ann.create("/kazoo", b"2")
    for parent, number in ("/kazoo", 1), ("/kazoo", 2), ("/group", 3):
        ann.create(f"{parent}/{number:032x}", ephemeral=True, makepath=True)
    for client, prefix in (ann, "leases/_c_1-lease-"), (bob, "locks/_c_2-lock-"), (bob, "leases/_c_3-lease-"):
        client.create(f"/curator/{prefix}", ephemeral=True, sequence=True, makepath=True)
    assert [(lock["path"], lock["kind"], lock["holders"], lock["waiters"]) for lock in member.cli("locks")["locks"]] == [
        ("/curator/leases", "semaphore", 1, 1),
        ("/curator/locks", "exclusive", 1, 0),
        ("/kazoo", "semaphore", 2, 0),
    ]


def test_an_admin_sees_who_changed_a_node_and_why_an_instance_gets_no_traffic(cluster, work, stack, monkeypatch):
    assert "the audit log is off" in cluster.cli.attempt("audit", "/").stderr
    secured = stack.enter_context(Cluster(1, "--default-access=deny", f"--audit-log={work}/audit.log"))
    secured.superuser("team", "create", "shop", "token:shop")
    secured.superuser("role", "grant", "admin", "token:ann")
    shop = Quorate(secured.endpoints, secured.superuser.run("token", "create", "shop").strip())
    (work / "quorate").mkdir()
    (work / "quorate/token").write_text(secured.superuser.run("token", "create", "ann"))
    named = f'[clusters.prod]\nendpoints = "{secured.endpoints[0]}"\nauth_file = "token"\n'
    (work / "quorate/config.toml").write_text(named)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(work))
    admin = [QUORATE, "--cluster", "prod"]

    shop("create", "-p", "/apps/shop/a/b")
    shop.run("txn", "-", stdin="check /apps/shop/a/b\nguard absent /apps/shop/c")
    shop.run("txn", "-", stdin="set /apps/shop/a/b 1")
    shop("delete", "-r", "/apps/shop/a")
    eventually(lambda: "delete_recursive" in run(*admin, "audit", "/apps/shop/a/b"))
    assert run(*admin, "audit", "/apps/shop/a/b").count("token:shop") == 3
    shop.denial("audit", "/apps/shop/a/b")

    register = ["service", "register", "shop/web", "a", "--address", "127.0.0.1", "--port", "80"]
    shop(*register, "--persistent", "--meta", "key=private")
    shop("service", "maintenance", "shop/web", "a")
    shown = run(*admin, "-o", "json", "service", "show", "shop/web", "--traffic")
    assert "maintenance" in shown and "private" not in shown
