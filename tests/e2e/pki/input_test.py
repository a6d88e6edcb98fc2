"""Gives commands and settings input that can never work."""

from support.ports import free_port

from .fixture import Fixture

SECRET = "0123456789abcdef" * 2
TOKEN = f"qt_{SECRET[:16]}_{SECRET}"


class TestInput(Fixture):
    def test_a_host_is_usable_or_rejected(self) -> None:
        self.sh("""quorate tls create-ca; quorate tls create-cert member 1 --host 'a, b.example.org.,[::1]'
            openssl verify -CAfile ca.pem -verify_hostname b.example.org -verify_ip ::1 member-1.pem""")
        for host in ("a:7400", "https://a", "10.0.0.1:7400", "10.0.0.256", "a b", "*", "a,"):
            assert self.attempt(f"quorate tls create-cert member 2 --host '{host}'")[0] == 2, host

    def test_the_configured_files_need_not_exist_yet(self) -> None:
        self.environment |= {"QUORATE_TLS_CA": "ca.pem"}
        self.sh("quorate tls create-ca")
        assert "CA:TRUE" in self.sh("openssl x509 -in ca.pem -noout -ext basicConstraints")

    def test_renewal_keeps_names_and_respects_revocation(self) -> None:
        self.sh("""quorate tls create-ca
            openssl req -x509 -newkey ed25519 -nodes -keyout a-key.pem -out a.pem -subj /OU=x/OU=y/CN=a \
                -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:a,email:a@example.org""")
        names = "openssl x509 -in a.pem -noout -subject -ext subjectAltName"
        before = self.sh(names)
        self.sh("quorate tls renew a.pem; openssl verify -x509_strict -CAfile ca.pem a.pem")
        assert self.sh(names) == before
        self.sh("quorate tls check --certificate a.pem --key a-key.pem --ca ca.pem; quorate tls revoke a.pem")
        assert "is revoked" in self.attempt("quorate tls renew a.pem")[1]

    def test_errors_do_not_quote_secrets(self) -> None:
        address = f"127.0.0.1:{free_port()}"
        self.environment |= {"QUORATE_ENDPOINTS": address, "QUORATE_TIMEOUT": "1s"}
        serve = "quorated serve --member-id 1 --data-dir data"
        for command, text in [
            (f"QUORATE_AUTH={SECRET} quorate sync", "SCHEME:CREDENTIAL"),
            (f"echo {SECRET} >secret; quorate --auth @secret sync", "SCHEME:CREDENTIAL"),
            (f"quorate --auth @{SECRET} sync", "cannot read"),
            (f"quorate --auth {SECRET}:x sync", "unsupported scheme"),
            (f"quorate --auth token:{SECRET} cluster status", "qt_"),
            (f"quorate sync / {TOKEN}", "unexpected argument"),
            (f"quorate --endpoints http://ann:{SECRET}@{address} sync", "--auth"),
            (f"quorate role grant shop ann:{SECRET}", "SCHEME:ID"),
            (f"quorate role check user:ann:{SECRET} /", "name"),
            (f"quorate team create shop token:{TOKEN}", "name"),
            (f"quorate user add ann:{SECRET}", "name"),
            (f"quorate acl set / digest:ann:{SECRET}", "permission"),
            (f"{serve} --super-identities token:{TOKEN}", "super_identities"),
            (f"{serve} --super-identities user:{SECRET}", "cannot be a superuser"),
            (f"echo 'super_digest = super:{SECRET}' >bad.toml; {serve} --config bad.toml", "line 1, super_digest"),
        ]:
            with self.subtests.test(command):
                code, output = self.attempt(command)
                assert code != 0
                assert text in output
                assert SECRET not in output

    def test_the_client_reads_every_certificate_of_a_joined_file(self) -> None:
        self.start_cluster(1, "web")
        parts = [(self.directory / ca / "ca.pem").read_text().strip() for ca in ("clients", "members")]
        sync = "quorate --tls-ca joined --tls-cert clients/web.pem --tls-key clients/web-key.pem sync"
        for encoding in ("ascii", "utf-8-sig", "utf-16"):
            (self.directory / "joined").write_text("\n".join(parts), encoding=encoding, newline="\r\n")
            self.sh(sync)
        # The parser would skip the second certificate.
        for separator in ("", "\n  ", "\n\ufeff"):
            (self.directory / "joined").write_text(separator.join(parts), encoding="utf-8")
            code, output = self.attempt(sync)
            assert code == 2
            assert "joined: is a damaged PEM file" in output

    def test_the_client_blames_a_wrong_ca_even_if_it_has_the_right_name(self) -> None:
        self.start_cluster(1, "web")
        self.sh("quorate tls create-ca --dir twin --name members")
        for ca in ("clients", "twin"):
            assert "check the CA certificate" in self.attempt(f"quorate --tls-ca {ca}/ca.pem sync")[1]

    def test_a_direct_write_cannot_grant_a_role_to_an_impossible_identity(self) -> None:
        self.start_cluster(1, "web")
        self.admin("quorate role grant shop x509:/CN=web")
        for line, code in [
            ("x509:web", 2),
            ("x509:CN=web, O=Acme", 2),
            ("x509:/CN=web", 2),
            ("spiffe:spiffe://example.org/shop/", 2),
            ("x509:CN=web,O=Acme\\, Inc.", 0),
            ("ip:0:0:0:0:0:0:0:1", 0),
        ]:
            found, output = self.attempt(f"quorate --endpoints {self.cluster.admin_socket} set /quorate/roles/shop '{line}'")
            assert found == code, f"{line}: {output}"
