"""The audit log names what was touched, and what it lacks."""

import json
import os
import time

import grpc
import pytest

from quorate.v1 import znodes_pb2, znodes_pb2_grpc
from support.cluster import Cluster
from support.command_line import run
from support.polling import eventually
from support.ports import free_port

from .conftest import open_channel


@pytest.fixture
def log(work):
    (work / "audit").mkdir()
    return work / "audit/audit.log"


@pytest.fixture
def audited(log):
    with Cluster(1, f"--audit-log={log}") as cluster:
        yield cluster


def create_and_audit(cluster, path, *options):
    created = cluster.cli("create", *options, path)["path"]
    eventually(lambda: cluster.cli("audit", created)["changes"])
    return cluster.cli("audit", created)


def test_a_sequential_node_is_found_by_its_name(audited):
    assert [change["what"] for change in create_and_audit(audited, "/job-", "--sequential")["changes"]] == ["create"]


def test_an_export_is_recorded_with_its_path(audited, log):
    audited.cli("create", "/private")
    audited.cli.run("cp", "/private", "/copy")

    def read_paths():
        records = map(json.loads, log.read_text().split("\n")[:-1])
        return [record.get("path") for record in records if record["what"] == "bulk_read"]

    eventually(lambda: "/private" in read_paths())


def test_a_throttled_write_is_recorded_only_if_it_is_really_rejected(audited, log, stack):
    audited.cli("create", "/limited")
    audited.cli("quota", "set", "/limited", "--writes=1")
    znodes = znodes_pb2_grpc.ZnodesStub(open_channel(audited, stack))
    request_id = {"issued_at_ms": time.time_ns() // 1_000_000, "nonce": os.urandom(16)}
    first = znodes_pb2.SetRequest(path="/limited", request_id=request_id)
    response, rejections = znodes.Set(first), 0
    while rejections < 10:
        try:
            znodes.Set(znodes_pb2.SetRequest(path="/limited"))
        except grpc.RpcError:
            rejections += 1
        # A retry gets its first response, although the quota is used up.
        assert znodes.Set(first) == response
    create_and_audit(audited, "/last")
    assert log.read_text().count('"outcome":"Overloaded"') == rejections


def test_lost_records_are_reported_during_the_fault_and_after_it(audited, log, work):
    assert create_and_audit(audited, "/a")["gaps"] == []
    log.parent.rename(work / "unmounted")
    audited.cli("delete", "/a")
    eventually(lambda: audited.cli.findings("audit_loss"))
    assert "has lost" in audited.cli.attempt("audit", "/a").stderr
    (work / "unmounted").rename(log.parent)
    assert "has lost" in create_and_audit(audited, "/b")["gaps"][0]


def test_a_restart_is_a_gap_only_if_writes_went_unrecorded(audited, log):
    def restart_from_checkpoint():
        applied = audited.cli("cluster", "status")["members"][0]["applied_index"]
        eventually(lambda: audited.cli("cluster", "status")["members"][0]["checkpoint_index"] >= applied)
        audited.restart(0)

    command, setting = audited.commands[0], f"--audit-log={log}"
    command.append("--checkpoint-seconds=1")
    audited.restart(0)
    create_and_audit(audited, "/a")
    # The member publishes its new address in a node, which is routine and gets no record.
    address = f"127.0.0.1:{free_port()}"
    command.append(f"--zookeeper-listen={address}")
    audited.restart(0)
    eventually(lambda: address in audited.cli.run("get", "/zookeeper/config"))
    restart_from_checkpoint()
    assert create_and_audit(audited, "/b")["gaps"] == []

    command.remove(setting)
    audited.restart(0)
    audited.cli("delete", "/a")
    command.append(setting)
    restart_from_checkpoint()
    assert "has not recorded" in create_and_audit(audited, "/c")["gaps"][0]


def test_the_changes_of_an_earlier_cluster_are_marked(log):
    with Cluster(1, f"--audit-log={log}") as earlier:
        create_and_audit(earlier, "/a")
    with Cluster(1, f"--audit-log={log}") as later:
        later.cli("create", "/a")
        eventually(lambda: [change.get("before_restore") for change in later.cli("audit", "/a")["changes"]], [True, None])


@pytest.mark.parametrize(
    ("command", "gap"),
    [
        ("mv $0 $0.1", None),
        ("mv $0 $0-20270101", "not searched"),
        ("rm $0", "deleted or truncated"),
        ("echo damage >>$0", "1 damaged lines"),
    ],
)
def test_another_programs_change_is_a_gap_unless_all_records_are_still_read(audited, log, command, gap):
    create_and_audit(audited, "/a")
    run("sh", "-c", command, log)
    assert [gap in sentence for sentence in create_and_audit(audited, "/b")["gaps"]] == ([True] if gap else [])


def test_an_id_from_the_audit_log_closes_no_other_session(log, stack, connect):
    cluster = stack.enter_context(Cluster(1, f"--audit-log={log}", frontends=["zookeeper"]))
    clients = [connect(cluster)]
    while clients[-1].client_id[0] < 0x12:
        clients.append(connect(cluster))
    clients[-1].create("/audited")
    eventually(lambda: '"session":"12","session_id":"0x12"' in log.read_text())
    rejection = cluster.cli.attempt("session", "close", "12").stderr
    assert "names two sessions" in rejection and "session close 0x12" in rejection
    assert len(cluster.cli("session", "list")["sessions"]) == len(clients)
