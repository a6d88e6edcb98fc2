"""A revocation leaves no earlier certificate of the same holder valid."""

from cryptography import x509

from support.command_line import QUORATE, run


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
