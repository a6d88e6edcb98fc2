"""Provokes findings of `cluster check`, and sees which of the shipped alerts a real Prometheus fires."""

import itertools
import json
from datetime import UTC, datetime, timedelta

import grpc
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from quorate.v1 import znodes_pb2, znodes_pb2_grpc
from support.cluster import Cluster
from support.command_line import QUORATE, replace, run
from support.polling import TIMEOUT, eventually

from .prometheus import RULES, Prometheus

MIB = 1 << 20
HEADROOM = "quorate_memory_headroom_bytes"


@pytest.fixture
def monitor(stack, work):
    def start(cluster):
        stack.enter_context(cluster)
        prometheus = stack.enter_context(Prometheus(cluster, work))
        everyone = [1] * len(cluster.endpoints)
        eventually(lambda: prometheus.values("quorate_has_leader"), everyone, interval=0.5, ignoring=OSError)
        prometheus.wait_for_pages()
        return prometheus

    return start


def findings(cluster):
    return json.loads(cluster.cli.attempt("--output=json", "cluster", "check").stdout)["findings"]


def critical_causes(cluster):
    return {finding["cause"] for finding in findings(cluster) if finding["severity"] == "critical"}


def with_tls(directory):
    """Returns three members that share a certificate for their clients, and also accept plaintext."""
    run(QUORATE, "tls", "create-ca", "--dir", directory)
    run(QUORATE, "tls", "create-cert", "--dir", directory, "member", 1, "--host=127.0.0.1")
    files = [f"--tls-certificate={directory}/member-1.pem", f"--tls-key={directory}/member-1-key.pem"]
    return Cluster(3, "--client-tls=both", "--tls-client-auth=none", *files)


def expire_soon(directory):
    """Shortens the members' certificate. They would not load one that has already expired."""
    old = x509.load_pem_x509_certificate((directory / "member-1.pem").read_bytes())
    validity = (old.not_valid_before_utc, datetime.now(UTC) + timedelta(seconds=20))
    builder = x509.CertificateBuilder(old.issuer, old.subject, old.public_key(), 1, *validity, list(old.extensions))
    key = serialization.load_pem_private_key((directory / "ca-key.pem").read_bytes(), None)
    new = builder.sign(key, hashes.SHA256())
    replace(directory / "member-1.pem", new.public_bytes(serialization.Encoding.PEM).decode())


def test_a_critical_finding_without_a_rule_pages_until_it_is_repaired(monitor, work):
    assert "member_problem" not in RULES.read_text()
    cluster = with_tls(work)
    prometheus = monitor(cluster)
    certificate = (work / "member-1.pem").read_text()
    replace(work / "member-1.pem", certificate[:100])
    prometheus.wait_for_pages("QuorateCriticalFinding")
    assert critical_causes(cluster) == {"member_problem"}
    assert "member_problem" in prometheus.summary("QuorateCriticalFinding")
    replace(work / "member-1.pem", certificate)
    prometheus.wait_for_pages()


def test_an_expired_certificate_pages_once_for_its_two_findings(monitor, work):
    cluster = with_tls(work)
    prometheus = monitor(cluster)
    expire_soon(work)
    eventually(lambda: critical_causes(cluster), {"certificate", "member_problem"}, interval=1)
    causes = 'count(max by (cause) (quorate_cluster_findings{severity="critical"}))'
    eventually(lambda: prometheus.values(causes), [2], interval=0.5)
    # The rules must have seen both causes.
    prometheus.next_values('ALERTS{alertname="QuorateCertificateEnds"}')
    prometheus.wait_for_pages("QuorateCriticalFinding")


def test_lost_members_page_only_through_their_own_rules(monitor):
    cluster = Cluster(3)
    prometheus = monitor(cluster)
    for index, alert in enumerate(["QuorateQuorumAtRisk", "QuorateNoLeader", "QuorateClusterDown"]):
        cluster.kill(index)
        prometheus.wait_for_pages(alert)
    # The first rule waits longer than the general one, which must not have fired meanwhile.
    assert not prometheus.values('max_over_time(ALERTS{alertname="QuorateCriticalFinding", alertstate="firing"}[1h])')


def test_a_full_disk_pages_once(monitor):
    cluster = Cluster(1)
    prometheus = monitor(cluster)
    (free,) = prometheus.values("quorate_disk_free_bytes")
    # Below a quarter of the reserve, the member also reports that it has no usable leader.
    reserve = f"--disk-reserve-mb={8 * int(free) // MIB}"
    cluster.commands[0] = [reserve if "--disk-reserve-mb" in word else word for word in cluster.commands[0]]
    cluster.kill(0)
    cluster.start(0)
    eventually(lambda: prometheus.values("quorate_has_leader"), [0], interval=0.5)
    prometheus.wait_for_pages("QuorateDiskFull")


def test_a_growing_tree_warns_of_memory_before_and_after_writes_are_rejected(monitor, stack):
    cluster = Cluster(1)
    # A member uses half of RLIMIT_DATA.
    cluster.commands[0][:0] = ["prlimit", f"--data={1024 * MIB}"]
    prometheus = monitor(cluster)
    znodes = znodes_pb2_grpc.ZnodesStub(stack.enter_context(grpc.insecure_channel(cluster.endpoints[0])))
    cluster.cli("create", "/data")
    numbers = itertools.count()

    def grow(mebibytes):
        for _ in range(16 * mebibytes):
            request = znodes_pb2.CreateRequest(path=f"/data/{next(numbers)}", data=b"x" * (MIB // 16))
            znodes.Create(request, timeout=TIMEOUT)

    def warning():
        return dict(prometheus.alerts("warning")).get("QuorateMemoryNearlyFull")

    def mentions_memory():
        return any("memory" in finding["what"] and finding["severity"] != "note" for finding in findings(cluster))

    (initial,) = prometheus.next_values(HEADROOM)
    assert not warning() and not mentions_memory()
    while warning() != "firing":
        # A real tree grows little during the rule's minute.
        if not warning():
            grow(8)
        (headroom,) = prometheus.next_values(HEADROOM)
    assert initial / 10 <= headroom <= initial / 2
    assert mentions_memory()
    nodes_at_warning = next(numbers)

    with pytest.raises(grpc.RpcError, match="memory"):
        grow(512)
    # The gauge could be wrong, so also count what did fit.
    nodes = next(numbers)
    assert nodes - nodes_at_warning >= nodes / 10
    # The member frees its buffers after the last write, and may then accept a few more. Memory is still short.
    for _ in range(30):
        prometheus.next_values(HEADROOM)
        assert mentions_memory() and warning() == "firing"

    cluster.cli("delete", "--recursive", "/data")
    eventually(lambda: not warning() and not mentions_memory(), seconds=2 * TIMEOUT, interval=1)
