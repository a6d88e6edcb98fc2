"""Backups to a store that works, fails, misbehaves or is slow."""

import os
import random
import re
import shutil
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from support import backup_damage
from support.cluster import Cluster
from support.polling import TIMEOUT, eventually
from support.ports import free_port
from support.programs import Program, open_files, spawn
from support.proxy import Proxy

pytestmark = pytest.mark.all_features
LOCATION = "s3://backups/production/quorate"


@pytest.fixture
def cli(bucket):
    with Cluster(1) as cluster:
        cluster.cli.run("create", "/kept", "one")
        yield cluster.cli


@pytest.fixture
def store_port(bucket):
    return urlsplit(os.environ["AWS_ENDPOINT"]).port


@pytest.fixture
def faulty_store(store_port, stack, work, monkeypatch):
    port = free_port()
    command = [sys.executable, Path(__file__).with_name("faults.py"), str(port), str(store_port)]
    stack.enter_context(Program("faults", command, port, work))
    monkeypatch.setenv("AWS_ENDPOINT", f"http://127.0.0.1:{port}")


def start_job(cli, stack, log, location, *options, every="500ms"):
    return spawn(stack, [*cli.command, "backup", "run", "--every", every, "--to", location, *options], log)


def write(cli):
    cli.run("put", "/written", "value")
    return cli("stat", "/written")["stat"]["mzxid"]


def reported(cli, name="main"):
    """Returns the zxid that a job has reported. It writes first, because a job reports only after a change."""
    write(cli)
    return {each["name"]: each["zxid"] for each in cli("cluster", "status").get("backups", [])}.get(name, 0)


def back_up(cli, location, *options):
    return cli.run("backup", "run", "--once", "--to", location, *options)


def error(cli, arguments):
    result = cli.attempt("backup", *arguments.split())
    assert result.returncode != 0, result
    return result.stderr


def test_a_backup_restores_a_point_in_time(cli):
    back_up(cli, LOCATION)
    cli.run("set", "/kept", "two")
    zxid = cli("stat", "/kept")["stat"]["mzxid"]
    cli.run("set", "/kept", "three")
    back_up(cli, LOCATION)
    cli.run("backup", "list", "--from", LOCATION)
    cli.run("backup", "verify", "--from", LOCATION)
    cli.run("backup", "restore", "--from", LOCATION, "--at", zxid, "--subtree=/kept")
    assert cli.run("get", "/kept").strip() == "two"


def test_an_outage_of_the_store_loses_no_entry(cli, store_port, stack, work):
    def restores(path):
        return cli.attempt("backup", "restore", "--from", LOCATION, "--subtree", path).returncode == 0

    log = work / "backup.log"
    with Proxy([store_port], port=free_port()) as proxy:
        command = [*cli.command, "backup", "run", "--every=200ms", "--to", LOCATION]
        backup = spawn(stack, ["env", f"AWS_ENDPOINT=http://{proxy.address}", *command], log)
        cli.run("create", "/before")
        eventually(lambda: restores("/before"), seconds=90)
    cli.run("create", "/meanwhile")
    eventually(lambda: "reconnecting" in log.read_text(), seconds=90)
    with Proxy([store_port], port=proxy.port):
        cli.run("create", "/afterwards")
        eventually(lambda: restores("/afterwards"), seconds=90)
        backup.terminate()
        assert backup.wait(TIMEOUT) == 0
    cli.run("delete", "/meanwhile")
    assert restores("/meanwhile")


@pytest.mark.usefixtures("faulty_store")
@pytest.mark.parametrize("quirk", ["lists-late", "write-once", "nested"])
def test_a_restarted_job_reports_whatever_the_store_lists_or_locks(cli, stack, work, quirk):
    log, location = work / "backup.log", f"s3://backups/{quirk}"
    for _ in range(2):
        before = write(cli)
        job = start_job(cli, stack, log, location)
        eventually(lambda before=before: reported(cli) > before)
        job.terminate()
        assert job.wait(TIMEOUT) == 0
    assert not re.search("cannot|unknown", log.read_text())


@pytest.mark.slow
@pytest.mark.timeout(backup_damage.TIMEOUT)
def test_two_jobs_write_side_by_side(cli, stack, work):
    first = start_job(cli, stack, work / "first.log", LOCATION, "--name=first")
    eventually(lambda: reported(cli, "first"))
    second = start_job(cli, stack, work / "second.log", LOCATION, "--name=second", every="2s")
    eventually(lambda: reported(cli, "second"))
    # Each job reports twice more, so each has seen the other's files.
    for _ in range(2):
        before = write(cli)
        for name in "first", "second":
            eventually(lambda name=name, before=before: reported(cli, name) > before, seconds=90, interval=1)
    assert "another job" in (work / "second.log").read_text()
    assert (first.poll(), second.poll()) == (None, None)
    assert cli("backup", "verify", "--from", LOCATION)["gaps"] == 0


@pytest.mark.usefixtures("faulty_store")
def test_a_job_exits_when_its_credentials_expire(cli, stack, work):
    job = start_job(cli, stack, work / "backup.log", LOCATION)
    eventually(lambda: reported(cli))
    (work / "expired").touch()
    write(cli)
    assert job.wait(TIMEOUT) == 1


@pytest.mark.slow
@pytest.mark.usefixtures("faulty_store")
@pytest.mark.parametrize("is_busy", [False, True])
def test_a_slow_listing_admits_no_log_of_a_rolled_back_cluster(bucket, stack, work, is_busy):
    cluster, location = stack.enter_context(Cluster(1)), "s3://backups/list-slow"
    cli, data = cluster.cli, cluster.directory / "1"
    eventually(lambda: cli("cluster", "status").get("unique_id"))
    cluster.kill(0, signal.SIGTERM)
    shutil.copytree(data, work / "old", ignore=shutil.ignore_patterns("*.sock"))
    cluster.restart(0)
    for _ in range(2):
        write(cli)
        back_up(cli, location)
    cluster.kill(0)
    shutil.rmtree(data)
    shutil.move(work / "old", data)
    cluster.restart(0)
    for _ in range(18):
        cli.run("put", "/other", "-", stdin="x" * (1_000_000 if is_busy else 1))
    files = Bucket(bucket).files("list-slow")

    (work / "list-slow").touch()
    job = start_job(cli, stack, work / "backup.log", location)
    time.sleep(5)  # the duration of the listing
    if is_busy:
        (work / "list-slow").unlink()
    else:
        job.terminate()
    assert job.wait(TIMEOUT) == (4 if is_busy else 0)
    assert Bucket(bucket).files("list-slow") == files


@pytest.mark.usefixtures("faulty_store")
@pytest.mark.parametrize(("options", "exit_code"), [(["--once"], 1), ([], 0)], ids=["single", "continuous"])
def test_only_a_single_backup_fails_if_it_is_stopped_before_it_stores(cli, stack, work, options, exit_code):
    location = "s3://backups/list-slow"
    back_up(cli, location)
    (work / "list-slow").touch()
    job = spawn(stack, [*cli.command, "backup", "run", "--to", location, *options], work / "backup.log")
    eventually((work / "waiting").exists)
    job.terminate()
    assert job.wait(TIMEOUT) == exit_code


@pytest.mark.usefixtures("faulty_store")
def test_a_killed_job_leaves_nothing_in_the_temporary_directory(cli, stack, work, monkeypatch):
    temporary, fault = work / "temporary", "post-qsnap-slow"
    temporary.mkdir()
    monkeypatch.setenv("TMPDIR", str(temporary))
    (work / fault).touch()
    job = start_job(cli, stack, work / "backup.log", f"s3://backups/{fault}")
    eventually(lambda: any(file.startswith(str(temporary)) for file in open_files(job.pid)))
    job.kill()
    job.wait()
    assert not list(temporary.iterdir())


@pytest.mark.slow
@pytest.mark.timeout(backup_damage.TIMEOUT)
@pytest.mark.usefixtures("faulty_store")
@pytest.mark.parametrize("fault", ["slow", "denied", "failing"])
def test_no_change_is_missing_whichever_request_is_faulty(stack, work, fault):
    kinds = ["list", "head-qsnap", "get-qsnap", "get-qlog", "get-json", "delete-qsnap", "delete-qlog"]
    # Each job has its own cluster, because any job's snapshots shorten the log.
    clusters = {f"{kind}-{fault}": stack.enter_context(Cluster(1, "--checkpoint-seconds=10")) for kind in kinds}
    with ThreadPoolExecutor(len(kinds)) as pool:
        checks = [pool.submit(check_fault, cluster.cli, stack, work, name) for name, cluster in clusters.items()]
    assert not {name: check.exception() for name, check in zip(clusters, checks, strict=True) if check.exception()}


def check_fault(cli, stack, work, name):
    """Keeps a fault on while a job runs and restarts. The variable SEED chooses its options, and how it is stopped."""
    chance = random.Random(os.environ.get("SEED", "1") + name)
    log, location = work / f"{name}.log", f"s3://backups/{name}"
    prunes = name.startswith("delete") or chance.random() < 0.5
    options = ["--snapshot-every=10s", "--keep=5s"] if prunes else []

    def member():
        write(cli)
        return cli("cluster", "status")["members"][0]

    def write_until_purged():
        # A checkpoint purges the log up to the previous one.
        for _ in range(2):
            applied = member()["applied_index"]
            eventually(lambda applied=applied: member()["checkpoint_index"] > applied, interval=1)

    job = start_job(cli, stack, log, location, *options)
    eventually(lambda: reported(cli))
    (work / name).touch()
    write_until_purged()
    assert job.poll() is None
    # No job starts or stores while it cannot read archive.json, which is the check against adding plaintext.
    if not name.startswith("get-json"):
        job.send_signal(chance.choice([signal.SIGKILL, signal.SIGTERM]))
        job.wait(TIMEOUT)
        job = start_job(cli, stack, log, location, *options)
    write_until_purged()
    (work / name).unlink()
    last_ms = cli("stat", "/written")["stat"]["mtime"]
    eventually(lambda: write(cli) and cli("backup", "list", "--from", location)["ranges"][-1]["to_ms"] >= last_ms)
    job.terminate()
    assert job.wait(TIMEOUT) == 0
    assert "gap" not in log.read_text()
    assert cli("backup", "verify", "--from", location, "--name=main")["gaps"] == 0


class Bucket:
    """The counterpart of `backup_damage.Directory`."""

    def __init__(self, request):
        self.request = request

    def location(self, backup):
        return f"s3://backups/{backup}"

    def files(self, backup):
        return re.findall(r"<Key>(.*?)</Key>", self.request(f"?list-type=2&prefix={backup}/").decode())

    def read(self, file):
        return self.request(f"/{file}")

    def write(self, file, contents):
        self.request(f"/{file}", "PUT", contents)

    def delete(self, file):
        self.request(f"/{file}", "DELETE")


@pytest.mark.slow
@pytest.mark.timeout(backup_damage.TIMEOUT)
def test_the_reported_point_can_be_restored_again_after_any_loss(cli, bucket, stack, work):
    backup_damage.check_recovery(cli, Bucket(bucket), stack, work)


def test_backups_under_nested_prefixes_are_separate(cli, bucket):
    back_up(cli, LOCATION)
    before = cli("backup", "list", "--from", LOCATION)
    # Web consoles create a folder as an empty object.
    bucket("/production/", "PUT")
    back_up(cli, f"{LOCATION}/nested")
    back_up(cli, "S3://backups/production")
    assert cli("backup", "list", "--from", LOCATION) == before
    cli.run("backup", "verify", "--from=s3://backups/production")


def test_a_prefix_is_used_as_given(cli, bucket):
    back_up(cli, "s3://backups/zürich~1")
    assert "<Key>zürich~1/archive.json" in bucket("?list-type=2").decode()
    # Release 0.3.0 stored "old~" as "old%7E", where its backups are still found.
    back_up(cli, "s3://backups/old%7E")
    cli.run("backup", "verify", "--from=s3://backups/old~")
    assert "segment" in error(cli, "run --once --to s3://backups/a//b")


@pytest.mark.usefixtures("faulty_store")
def test_a_file_counts_as_stored_only_if_the_store_has_it(cli, monkeypatch):
    back_up(cli, "s3://backups/conflicts")
    cli.run("create", "/conflicted")
    back_up(cli, "s3://backups/conflicts")
    cli.run("backup", "restore", "--from=s3://backups/conflicts", "--subtree=/conflicted")
    assert "deleted" in back_up(cli, "s3://backups/conflicts", "--new-snapshot", "--keep=0s")

    for fault, message in {
        "rejects-conditions": "needs conditional writes",
        "ignores-conditions": "needs conditional writes",
        "truncates": "bytes of snapshot",
        "denies-lists": "not authorized",
        "other-region": "AWS_REGION",
        "needs-checksums": "AWS_CHECKSUM_ALGORITHM",
    }.items():
        assert message in error(cli, f"run --once --to s3://backups/{fault}")
    monkeypatch.setenv("AWS_CONDITIONAL_PUT", "disabled")
    back_up(cli, "s3://backups/rejects-conditions")
    back_up(cli, "s3://backups/ignores-conditions")
    monkeypatch.setenv("AWS_CHECKSUM_ALGORITHM", "sha256")
    back_up(cli, "s3://backups/needs-checksums")


def test_a_slow_transfer_completes_despite_ten_interruptions(cli, store_port, work, monkeypatch):
    megabytes = int(os.environ.get("SNAPSHOT_MB", "10"))
    (work / "value").write_bytes(os.urandom(1 << 20))
    for node in range(megabytes):
        cli.run("create", "--parents", f"/large/{node}", f"@{work}/value")
    with Proxy([store_port]) as proxy:
        proxy.rate = (megabytes << 20) // int(os.environ.get("TRANSFER_S", "3"))
        proxy.cut_after = (megabytes << 20) // 10
        monkeypatch.setenv("AWS_ENDPOINT", f"http://{proxy.address}")
        # This shortens object_store's limit of 30 s for a whole transfer, so that a short test fails if it applies.
        monkeypatch.setenv("AWS_TIMEOUT", "1s")
        back_up(cli, LOCATION)
        cli.run("backup", "verify", "--from", LOCATION)


def test_errors_name_the_wrong_setting(cli, monkeypatch):
    back_up(cli, LOCATION)
    assert "the bucket does not exist" in error(cli, "run --once --to s3://missing/x")
    assert "no backup found" in error(cli, "list --from s3://backups/elsewhere")
    monkeypatch.setenv("AWS_PROFILE", "production")
    assert "AWS_PROFILE is ignored" in cli.attempt("backup", "list", "--from", LOCATION).stderr
    monkeypatch.delenv("AWS_PROFILE")
    monkeypatch.setenv("AWS_ENDPOINT", f"http://127.0.0.1:{free_port()}")
    assert "cannot" in error(cli, f"list --from {LOCATION}")
    monkeypatch.delenv("AWS_ALLOW_HTTP")
    assert "set AWS_ALLOW_HTTP=true" in error(cli, f"list --from {LOCATION}")
