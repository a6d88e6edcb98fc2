"""Changes the TLS files of running members."""

import re
import signal
import socket
import ssl
import subprocess
from pathlib import Path

from fixture import CLIENT, HTTP, PEER, TIMEOUT, ZOOKEEPER, Fixture, client_files

MANUAL = (Path(__file__).parent / "../../docs/tls.md").read_text()


class Reload(Fixture):
    def client(self, name: str) -> ssl.SSLContext:
        return self.context(f"clients/{name}.pem", f"clients/{name}-key.pem")

    def presents(self, member: int, file: str) -> bool:
        plain = socket.create_connection(("127.0.0.1", self.ports[6 * (member - 1) + ZOOKEEPER]), TIMEOUT)
        with self.client("web").wrap_socket(plain) as stream:
            return stream.getpeercert(True) == ssl.PEM_cert_to_DER_cert((self.directory / file).read_text())

    def change(self, members: list[subprocess.Popen], script: str) -> None:
        """Runs a script, and waits until each member has reloaded its result."""
        self.sh(script)
        for number, member in enumerate(members, 1):
            # Reloads run one after another, so the second signal is logged when the first reload has finished.
            for _ in range(2):
                seen = self.log(f"member-{number}").count("SIGHUP")
                member.send_signal(signal.SIGHUP)
                self.until("a reload", lambda n=number, seen=seen: self.log(f"member-{n}").count("SIGHUP") > seen)

    def test_five_members_renew_and_rotate_under_load(self) -> None:
        self.create_certificates(5, "web")
        members = [self.start_member(member, 5) for member in range(1, 6)]
        quorate = f"quorate {client_files('web')}"
        self.sh(f"{quorate} create /load")
        self.until("all members", lambda: all("member started" in self.log(f"member-{n}") for n in range(1, 6)))
        load = self.spawn("load", f"sh -ec 'until [ -e stop ]; do {quorate} set /load x; sleep 0.1; done'")

        self.change(
            members,
            """cp -r members good; mkdir wrong; cp members/ca*.pem wrong
            for id in 1 2 3 4 5; do quorate tls create-cert --dir wrong member $id --host 127.0.0.1; done
            mv wrong/member-* members""",
        )
        for n in range(1, 6):
            self.until("a finding", lambda n=n: re.search(f"member-{n}.pem: .*does not belong", self.findings()))
            self.assertTrue(self.presents(n, f"good/member-{n}.pem"))

        rotation = re.split(r"# \d\..*", MANUAL.split("### Rotate a CA")[1].split("```")[1])[1:]
        self.assertEqual(len(rotation), 3)
        for step in ["cp good/member-* members; quorate tls renew --dir members members/member-?.pem", *rotation]:
            self.change(members, step)
            self.assertTrue(all(self.presents(n, f"members/member-{n}.pem") for n in range(1, 6)), step)
            writes = len(self.log("load"))
            self.until("another write", lambda writes=writes: len(self.log("load")) > writes)
        self.until("a healthy cluster", lambda: self.attempt(f"{quorate} cluster check")[0] == 0)
        self.sh("touch stop")
        self.assertEqual(load.wait(TIMEOUT), 0, self.log("load"))
        print(f"{len(self.log('load').splitlines())} writes, none failed")

    def test_a_revocation_survives_other_lists_and_a_restart(self) -> None:
        self.create_certificates(1, "web other")
        self.sh("""cp clients/crl.pem older.pem; quorate tls revoke --dir members
            quorate tls revoke --dir clients clients/web.pem; cp clients/crl.pem newest.pem""")
        member = self.start_member()
        self.admin("quorate sync")
        for source in ("members/crl.pem", "/dev/null", "older.pem"):
            self.change([member], f"cat {source} >clients/crl.pem")
            self.assertEqual([self.is_served(self.client(name)) for name in ("web", "other")], [False, True])
            self.assertIn("clients/crl.pem: the file lacks 1", self.findings())
        member.kill()
        member.wait()
        member = self.start_member()
        self.until("a finding", lambda: "the file lacks 1" in self.findings())
        self.assertFalse(self.is_served(self.client("web")))
        self.change([member], "cat members/crl.pem newest.pem >clients/crl.pem")
        self.until("no finding", lambda: "crl.pem" not in self.findings())

    def test_removing_the_last_ca_takes_effect_although_another_file_is_damaged(self) -> None:
        self.create_certificates(1, "web")
        member = self.start_member()
        self.admin("quorate sync")
        for script, is_served in [
            ("mv clients/ca.pem kept; echo x >clients/crl.pem", True),
            ("echo Not Found >clients/ca.pem", True),
            (": >clients/ca.pem", False),
            ("cp kept clients/ca.pem", True),
        ]:
            self.change([member], script)
            self.assertEqual(self.is_served(self.client("web")), is_served, script)

    def test_a_clients_key_variable_does_not_override_the_members_key(self) -> None:
        self.create_certificates(1, "web")
        (self.directory / "own.toml").write_text(
            'client_tls = "required"\ntls_client_auth = "none"\n'
            'tls_certificate = "members/member-1.pem"\ntls_key = "members/member-1-key.pem"\n'
        )
        self.spawn(
            "member",
            "env QUORATE_TLS_KEY=clients/web-key.pem quorated serve --config own.toml --member-id 1 "
            f"--data-dir data-1 --client-listen {self.address(CLIENT)} --peer-listen {self.address(PEER)} "
            f"--http-listen {self.address(HTTP)}",
        )
        self.admin("quorate sync")
