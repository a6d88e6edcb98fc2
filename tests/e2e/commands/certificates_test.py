"""A revocation leaves no earlier certificate of the same holder valid."""

import re
import shutil

from cryptography import x509

from support.cluster import Cluster
from support.command_line import QUORATE, attempt, replace, run
from support.polling import eventually


def test_revoke_includes_predecessors_but_no_successor(work):
    def tls(*arguments):
        run(QUORATE, "tls", *arguments, "--dir", work)

    def serial():
        return x509.load_pem_x509_certificate((work / "web.pem").read_bytes()).serial_number

    def revoked():
        return {entry.serial_number for entry in x509.load_pem_x509_crl((work / "crl.pem").read_bytes())}

    tls("create-ca")
    tls("create-cert", "client", "web")
    replaced = set()
    for _ in range(2):
        replaced.add(serial())
        tls("renew", work / "web.pem")
    tls("revoke", work / "web.pem.previous")
    assert revoked() == replaced
    tls("revoke", work / "web.pem")
    assert revoked() == replaced | {serial()}


def test_revoke_names_the_successor_of_a_renewed_copy_until_that_is_revoked(work):
    def tls(*arguments):
        result = attempt(QUORATE, "tls", *arguments, "--dir", work)
        assert result.returncode == 0, result
        return result.stderr

    tls("create-ca")
    tls("create-cert", "client", "web")
    shutil.copy(work / "web.pem", work / "copy.pem")
    for name in "web.pem", "copy.pem", "copy.pem":
        tls("renew", work / name)
    (successor,) = re.findall(r"stays valid until you also revoke (\S+)", tls("revoke", work / "web.pem"))
    assert tls("revoke", successor) == ""
    copy = x509.load_pem_x509_certificate((work / "copy.pem").read_bytes())
    assert x509.load_pem_x509_crl((work / "crl.pem").read_bytes()).get_revoked_certificate_by_serial_number(copy.serial_number)


def test_a_new_short_lived_certificate_is_no_finding_and_ends_with_its_ca(work):
    for command in "create-ca --days 2", "create-cert member 1 --host 127.0.0.1 --days 3":
        run(QUORATE, "tls", *command.split(), "--dir", work)
    files = [f"--tls-certificate={work}/member-1.pem", f"--tls-key={work}/member-1-key.pem", f"--tls-peer-ca={work}/ca.pem"]
    with Cluster(1, "--peer-tls=required", *files) as cluster:
        assert cluster.cli.findings("certificate") + cluster.cli.findings("member_problem") == []
        ca_end = x509.load_pem_x509_certificate((work / "ca.pem").read_bytes()).not_valid_after_utc
        assert cluster.cli("cluster", "status")["members"][0]["certificate_end_ms"] == ca_end.timestamp() * 1000


def test_members_that_know_different_revocations_are_a_finding(work):
    for command in "create-ca", "create-cert member 1 --host 127.0.0.1", "create-cert client web", "revoke":
        run(QUORATE, "tls", *command.split(), "--dir", work)
    files = [f"--tls-certificate={work}/member-1.pem", f"--tls-key={work}/member-1-key.pem", f"--tls-client-ca={work}/ca.pem"]
    cluster = Cluster(3, "--client-tls=both", *files)
    lists = [work / f"crl-{index}.pem" for index in range(3)]
    for command, own in zip(cluster.commands, lists):
        shutil.copy(work / "crl.pem", own)
        command.append(f"--tls-crl={own}")
    with cluster:
        cluster.cli("cluster", "upgrade")
        run(QUORATE, "tls", "revoke", "--dir", work, work / "web.pem")
        for own in lists[:2]:
            replace(own, (work / "crl.pem").read_text())
        eventually(lambda: cluster.cli.findings("security_settings"), ["members 1 and 3 differ in tls_crl"])
        # A later issue of the list has the same entries.
        run(QUORATE, "tls", "revoke", "--dir", work)
        replace(lists[2], (work / "crl.pem").read_text())
        eventually(lambda: cluster.cli.findings("security_settings"), [])
