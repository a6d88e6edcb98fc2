"""Only the holder of a private key can read an encrypted backup, and the job needs no such key."""

import os
import re
import shutil
import subprocess
from types import SimpleNamespace

import pytest

from support import tools
from support.cluster import Cluster
from support.command_line import attempt, run
from support.polling import eventually

pytestmark = pytest.mark.all_features
NODE = "/confidential-path"


@pytest.fixture
def cluster(stack):
    started = stack.enter_context(Cluster(1))
    started.cli("create", NODE, "confidential-0")
    return started


@pytest.fixture
def cli(cluster):
    return cluster.cli


@pytest.fixture
def new_key(work):
    def create(*options):
        file = work / f"key-{len(list(work.glob('key-*')))}"
        run("age-keygen", *options, "-o", file)
        public = run("age-keygen", "-y", file).strip()
        return SimpleNamespace(file=file, public=public, to=f"--encrypt-to={public}", opens=f"--decrypt-with={file}")

    return create


@pytest.fixture(scope="module", autouse=True)
def age_on_path():
    tools.add_to_path(tools.conda("age=1.3.1"))


def write(cli, value):
    cli("set", NODE, value)
    return cli("stat", NODE)["stat"]["mzxid"]


def restored(cli, location, *options):
    write(cli, "confidential-overwritten")
    cli.run("backup", "restore", "--from", location, "--subtree", NODE, *options)
    return cli.run("get", NODE).strip()


def back_up(cli, location, *options):
    return cli.run("backup", "run", "--once", "--to", location, *options)


def test_each_point_is_restored_from_s3_across_a_killed_job_and_a_change_of_keys(cli, bucket, new_key):
    location, old, new = "s3://backups/main", new_key(), new_key("-pq")
    restore = ["backup", "restore", "--from", location, "--snapshot=/dev/null", old.opens, new.opens]
    back_up(cli, location, old.to)
    points = {}
    for run_number, key in enumerate([old, old, new]):
        points[f"confidential-down-{run_number}"] = write(cli, f"confidential-down-{run_number}")
        with subprocess.Popen([*cli.command, "backup", "run", "--every=100ms", "--to", location, key.to]) as job:
            try:
                zxid = points[f"confidential-up-{run_number}"] = write(cli, f"confidential-up-{run_number}")
                eventually(lambda zxid=zxid: cli.attempt(*restore, "--at", zxid).returncode == 0)
            finally:
                job.kill()
    back_up(cli, location, new.to)

    assert cli("backup", "verify", "--from", location, old.opens, new.opens)["gaps"] == 0
    assert len(cli("backup", "list", "--from", location)["snapshots"]) == 2
    assert restored(cli, location, new.opens) == "confidential-up-2"
    for value, zxid in points.items():
        assert restored(cli, location, "--at", zxid, old.opens, new.opens) == value
    names = re.findall(r"<Key>(.*?)</Key>", bucket("?list-type=2").decode())
    assert len(names) > 5
    assert not [name for name in names if b"confidential" in bucket(f"/{name}")]

    assert "deleted" in back_up(cli, location, new.to, "--new-snapshot", "--keep=0s")
    cli("backup", "verify", "--from", location, new.opens)


@pytest.mark.parametrize("options", [[], ["-pq"]])
def test_the_age_tool_and_quorate_read_each_others_files(cli, work, new_key, options):
    first, second = new_key(*options), new_key(*options)
    back_up(cli, work / "backup", first.to, second.to)
    write(cli, "confidential-1")
    back_up(cli, work / "backup", second.to, first.to)
    files = list(work.glob("backup/*.q*"))
    assert sorted(file.suffix for file in files)[-2:] == [".qlog", ".qsnap"]
    for file in files:
        run("age", "--decrypt", "-i", second.file, "-o", work / "plain", file)
        run("age", "-r", first.public, "-o", file, work / "plain")
    assert restored(cli, work / "backup", first.opens) == "confidential-1"


@pytest.mark.parametrize("starts_encrypted", [True, False])
def test_a_job_never_falls_back_to_plaintext(cli, work, new_key, starts_encrypted):
    key, location = new_key(), work / "backup"
    back_up(cli, location, *[key.to][:starts_encrypted])
    before = write(cli, "confidential-1")
    back_up(cli, location, key.to)
    assert '"format":2' in (location / "archive.json").read_text(), "earlier releases must reject the location"
    files = set(location.iterdir())
    write(cli, "confidential-2")
    assert "is encrypted" in cli.attempt("backup", "run", "--once", "--to", location).stderr
    assert set(location.iterdir()) == files
    assert restored(cli, location, "--at", before, key.opens) == "confidential-1"


def test_a_missing_key_does_not_restore_an_earlier_state_instead(cli, work, new_key):
    old, new = new_key(), new_key()
    back_up(cli, work / "backup", old.to)
    write(cli, "confidential-1")
    back_up(cli, work / "backup", new.to)
    for keys in [], [old.opens]:
        result = cli.attempt("backup", "restore", "--from", work / "backup", "--snapshot", work / "out", *keys)
        assert (result.returncode, new.public[-10:] in result.stderr) == (2, True), result
        assert not list(work.glob("out*"))


def test_a_job_that_returns_to_its_key_does_not_need_the_key_in_between(cli, work, new_key):
    right, wrong, location = new_key(), new_key(), work / "backup"
    back_up(cli, location, right.to)
    snapshots = set(location.glob("*.qsnap"))
    write(cli, "confidential-1")
    back_up(cli, location, wrong.to)
    # As if that job had been stopped before its snapshot was complete.
    (unfinished,) = set(location.glob("*.qsnap")) - snapshots
    unfinished.unlink()
    write(cli, "confidential-2")
    back_up(cli, location, right.to)
    assert restored(cli, location, right.opens) == "confidential-2"


def test_a_backup_continues_once_its_missing_archive_file_is_created_again(cli, work, new_key):
    key, location = new_key(), work / "backup"
    back_up(cli, location, key.to)
    (location / "archive.json").unlink()
    for command in ["list", "--from"], ["run", "--once", key.to, "--to"]:
        assert "create it again" in cli.attempt("backup", *command, location).stderr
    archive = '{"format":2,"cluster_id":"unknown"}'
    (location / "archive.json").write_text(archive)
    verified = cli.attempt("backup", "verify", "--from", location, key.opens)
    cluster_id = re.search(r"belongs to cluster (\w+)", verified.stdout + verified.stderr)[1]
    (location / "archive.json").write_text(archive.replace("unknown", cluster_id))
    write(cli, "confidential-1")
    back_up(cli, location, key.to)
    assert restored(cli, location, key.opens) == "confidential-1"


def test_a_job_without_a_private_key_notices_a_rolled_back_cluster(cluster, cli, work, new_key):
    key, data = new_key(), cluster.directory / "1"
    back_up(cli, work / "backup", key.to)
    cluster.kill(0)
    run("cp", "--archive", data, work / "copy")
    cluster.restart(0)
    write(cli, "confidential-1")
    back_up(cli, work / "backup", key.to)
    cluster.kill(0)
    shutil.rmtree(data)
    (work / "copy").rename(data)
    cluster.restart(0)
    for number in range(20):
        write(cli, number)
    assert "differs from the backup" in cli.attempt("backup", "run", "--once", "--to", work / "backup", key.to).stderr


def test_a_snapshot_is_restored_only_if_it_is_intact(cli, work, new_key):
    key, file = new_key(), work / "saved"
    for number in range(3):
        cli.run("create", f"/large-{number}", "-", stdin="confidential" * 80_000)
    saved = cli("snapshot", "save", file, key.to)
    intact = file.read_bytes()
    assert saved["bytes"] == len(intact)
    assert b"confidential" not in intact
    assert cli("snapshot", "inspect", file, key.opens)["digest"] == saved["digest"]
    server = [os.environ["QUORATED"], "restore", "--member-id=1", "--data-dir", work / "other", "--snapshot", file]
    assert "--decrypt-with" in attempt(*server).stderr

    restore = ["snapshot", "restore", file, key.opens, "--data-dir", work / "restored", "--", "--member-id=1"]
    flipped = [intact[:at] + bytes([intact[at] ^ 1]) + intact[at + 1 :] for at in (35, 60, 110, 2000, len(intact) - 1)]
    for damaged in [*flipped, intact[:60], intact[:-1], intact + b"x"]:
        file.write_bytes(damaged)
        result = cli.attempt(*restore)
        assert (result.returncode, "is damaged" in result.stderr) == (1, True), result
        assert not (work / "restored").exists()
    file.write_bytes(intact)
    assert cli(*restore)["znodes"] > 4


def test_key_files_work_as_editors_save_them(cli, work, new_key):
    key = new_key()
    (work / "public").write_text(f"\ufeff# operations\r\n{key.public} \r\n\r\n")
    key.file.write_text(key.file.read_text(), encoding="utf-16", newline="\r\n")
    back_up(cli, work / "backup", "--encrypt-to", work / "public")
    assert restored(cli, work / "backup", key.opens) == "confidential-0"


def test_a_bad_key_writes_nothing_and_no_secret_is_printed(cli, work, new_key):
    key = new_key()
    secret = key.file.read_text().split()[-1]
    (work / "empty").write_text("# nobody\n")
    (work / "mixed").write_text(f"{key.public}\n{new_key('-pq').public}\n")
    for value in "", key.public[:-1], secret, key.file, work / "empty", work / "missing", work / "mixed":
        for command in ["snapshot", "save"], ["backup", "run", "--once", "--to"]:
            result = cli.attempt(*command, work / "out", "--encrypt-to", value)
            assert (result.returncode, secret in result.stderr) == (2, False), result
            assert not list(work.glob("out*"))
    assert secret not in cli.attempt("snapshot", "inspect", work / "out", "--decrypt-with", secret).stderr


def test_a_job_without_a_key_stops_once_its_bucket_is_encrypted(cli, bucket, new_key, stack):
    key, location = new_key(), "s3://backups/shared"
    command = [*cli.command, "backup", "run", "--every=1s", "--to", location]
    job = stack.enter_context(subprocess.Popen(command, stderr=subprocess.PIPE, text=True))
    stack.callback(job.kill)
    eventually(lambda: cli("cluster", "status")["backups"])
    write(cli, "confidential-1")
    back_up(cli, location, key.to)
    write(cli, "confidential-2")
    eventually(job.poll)
    assert "--encrypt-to" in job.stderr.read()
    assert restored(cli, location, key.opens) == "confidential-1"
    for report in cli.run("backup", "list", "--from", location), cli.run("backup", "verify", "--from", location, key.opens):
        assert key.public[-10:] in report and "unencrypted files remain" in report


@pytest.mark.parametrize("options", [[], ["--armor"]])
def test_an_encrypted_key_file_is_named_as_such(cli, work, new_key, options):
    key = new_key()
    run("age", *options, "-r", key.public, "-o", work / "locked", key.file)
    assert "passphrase" in cli.attempt("backup", "verify", "--from", work, f"--decrypt-with={work}/locked").stderr


def test_the_new_key_suffices_although_the_earlier_job_has_stored_the_same_entries(cli, work, new_key):
    old, new = new_key(), new_key()
    back_up(cli, work / "old", old.to)
    shutil.copytree(work / "old", work / "new")
    back_up(cli, work / "new", new.to)
    write(cli, "confidential-1")
    back_up(cli, work / "old", old.to)
    write(cli, "confidential-2")
    back_up(cli, work / "new", new.to)
    shutil.copy(max(work.glob("old/*.qlog")), work / "new")
    assert restored(cli, work / "new", new.opens) == "confidential-2"
    # Entries that only the earlier job has stored still need its key.
    back_up(cli, work / "old", old.to)
    shutil.copy(max(work.glob("old/*.qlog")), work / "new")
    result = cli.attempt("backup", "restore", "--from", work / "new", "--subtree", NODE, new.opens)
    assert result.returncode == 2 and old.public[-10:] in result.stderr
