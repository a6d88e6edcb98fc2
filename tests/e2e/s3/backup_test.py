"""Backups to a store that works, fails, misbehaves or is slow."""

import json
import os
import re
import sys
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from support import backup_damage
from support.cluster import Cluster
from support.polling import TIMEOUT, eventually
from support.ports import free_port
from support.programs import Program, spawn
from support.proxy import Proxy

LOCATION = "s3://backups/production/quorate"


@pytest.fixture
def cli(bucket):
    with Cluster(1) as cluster:
        cluster.cli.run("create", "/kept", "one")
        yield cluster.cli


@pytest.fixture
def store_port(bucket):
    return urlsplit(os.environ["AWS_ENDPOINT"]).port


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


def test_a_stopped_job_withdraws_its_claim(cli, bucket, stack, work):
    def named_job():
        return json.loads(bucket("/production/quorate/writer.json"))

    job = spawn(stack, [*cli.command, "backup", "run", "--every=200ms", "--to", LOCATION], work / "backup.log")
    eventually(lambda: cli("cluster", "status").get("backups"))
    assert named_job()["process"] == job.pid
    job.terminate()
    assert job.wait(TIMEOUT) == 0
    assert named_job() is None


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


@pytest.mark.slow
@pytest.mark.timeout(backup_damage.TIMEOUT)
def test_the_later_of_two_jobs_stops_but_replaces_a_dead_one(cli, stack, work):
    def start(name):
        job = spawn(stack, [*cli.command, "backup", "run", "--every=1s", "--name", name, "--to", LOCATION], work / f"{name}.log")
        eventually(lambda: reported(name))
        return job

    def reported(name):
        cli.run("set", "/kept", name)
        return {each["name"]: each["zxid"] for each in cli("cluster", "status")["backups"]}.get(name)

    start("dead").kill()
    first, second = start("first"), start("second")
    eventually(lambda: reported("first") and second.poll(), 4, seconds=3 * backup_damage.REPORT_SECONDS, interval=1)
    assert '"first"' in (work / "second.log").read_text()
    before = reported("first")
    eventually(lambda: reported("first") > before, seconds=2 * backup_damage.REPORT_SECONDS, interval=1)
    assert first.poll() is None
    cli.run("backup", "verify", "--from", LOCATION)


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


def test_a_file_counts_as_stored_only_if_the_store_has_it(cli, store_port, stack, work, monkeypatch):
    port = free_port()
    command = [sys.executable, Path(__file__).with_name("faults.py"), str(port), str(store_port)]
    stack.enter_context(Program("faults", command, port, work))
    monkeypatch.setenv("AWS_ENDPOINT", f"http://127.0.0.1:{port}")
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
    }.items():
        assert message in error(cli, f"run --once --to s3://backups/{fault}")
    monkeypatch.setenv("AWS_CONDITIONAL_PUT", "disabled")
    back_up(cli, "s3://backups/rejects-conditions")
    back_up(cli, "s3://backups/ignores-conditions")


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
