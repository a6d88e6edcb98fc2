"""A TLS handshake costs a member no more than it must, and a resumed one never stands in for a client's certificate."""

import socket
import ssl
import subprocess
from pathlib import Path

import pytest

from support.cluster import Cluster
from support.command_line import QUORATE, attempt, run
from support.polling import TIMEOUT


def tls_member(pki: Path, client_auth: str) -> Cluster:
    for command in "create-ca", "create-cert member 1 --host 127.0.0.1", "create-cert client web":
        run(QUORATE, "tls", *command.split(), "--dir", pki)
    files = [f"--tls-certificate={pki}/member-1.pem", f"--tls-key={pki}/member-1-key.pem", f"--tls-client-ca={pki}/ca.pem"]
    return Cluster(1, "--client-tls=required", f"--tls-client-auth={client_auth}", *files)


def test_p384_is_only_for_clients_that_offer_nothing_faster(work: Path) -> None:
    with tls_member(work, "none") as member:
        for offered, chosen in ("X25519:P-384", "X25519"), ("P-384:P-256", "prime256v1"), ("P-384", "secp384r1"):
            output = attempt("openssl", "s_client", "-connect", member.endpoints[0], "-groups", offered).stdout
            assert chosen in next(line for line in output.splitlines() if "Temp Key" in line)


def test_the_first_key_of_the_command_line_suits_a_member(work: Path) -> None:
    run(QUORATE, "tls", "create-ca", "--dir", work)
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(TIMEOUT)
        endpoint = f"127.0.0.1:{server.getsockname()[1]}"
        command = [QUORATE, "--endpoints", endpoint, "--tls-ca", work / "ca.pem", "ls", "/"]
        with subprocess.Popen(command, stderr=subprocess.DEVNULL) as process, server.accept()[0] as connection:
            hello = connection.recv(4096)
            process.kill()
    # The extension key_share with one key: of the group X25519, in 32 bytes (RFC 8446, section 4.2.8).
    assert bytes.fromhex("0033 0026 0024 001d 0020") in hello


@pytest.mark.parametrize(("client_auth", "resumes"), [("none", True), ("want", False)])
def test_sessions_of_many_clients_resume_unless_certificates_count(work: Path, client_auth: str, resumes: bool) -> None:
    with tls_member(work, client_auth) as member:
        context = ssl.create_default_context(cafile=work / "ca.pem")
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        context.load_cert_chain(work / "web.pem", work / "web-key.pem")

        def connect(session: ssl.SSLSession | None) -> tuple[ssl.SSLSession | None, bool | None]:
            plain = socket.create_connection(("127.0.0.1", member.ports["client"][0]), TIMEOUT)
            with context.wrap_socket(plain, server_hostname="127.0.0.1", session=session) as connection:
                # Tickets arrive before the member's first frame.
                connection.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
                assert connection.recv(1)
                return connection.session, connection.session_reused

        first, _ = connect(None)
        # These would displace the first session from rustls's cache.
        for _ in range(256 if resumes else 0):
            connect(None)
        assert connect(first)[1] == resumes
