"""A member that has moved takes a certificate for its new host."""

from support.cluster import Cluster
from support.command_line import QUORATE, run
from support.polling import eventually


def test_a_certificate_for_the_advertised_host_replaces_one_for_the_old_host(work):
    def issue(host):
        for old in work.glob("member-1*"):
            old.unlink()
        run(QUORATE, "tls", "create-cert", "--dir", work, "member", "1", "--host", host)

    run(QUORATE, "tls", "create-ca", "--dir", work)
    issue("old.invalid")
    files = [f"--tls-certificate={work}/member-1.pem", f"--tls-key={work}/member-1-key.pem"]
    with Cluster(1, "--client-tls=required", "--tls-client-auth=none", *files) as cluster:
        issue("127.0.0.1")
        eventually(lambda: cluster.cli.attempt("--tls-ca", work / "ca.pem", "--timeout=1s", "sync").returncode == 0)
        issue("other.invalid")
        eventually(lambda: "no longer valid for 127.0.0.1" in str(cluster.superuser.findings("member_problem")))
