"""Changes the TLS files of running members."""

import re
import signal
import socket
import ssl

from support.cluster import Cluster
from support.polling import eventually
from support.tools import ROOT

from .fixture import TIMEOUT, Fixture, client_files

MANUAL = (ROOT / "docs/operate/tls.md").read_text()


class TestReload(Fixture):
    def client(self, name: str) -> ssl.SSLContext:
        return self.context(f"clients/{name}.pem", f"clients/{name}-key.pem")

    def presents(self, member: int, file: str) -> bool:
        plain = socket.create_connection(("127.0.0.1", self.cluster.ports["zookeeper-tls"][member - 1]), TIMEOUT)
        with self.client("web").wrap_socket(plain) as stream:
            return stream.getpeercert(True) == ssl.PEM_cert_to_DER_cert((self.directory / file).read_text())

    def change(self, script: str) -> None:
        """Runs a script, and waits until each member has reloaded its result."""
        self.sh(script)
        for number, member in enumerate(self.cluster.processes, 1):
            log = self.cluster.directory / f"{number}.log"
            # Reloads run one after another, so the second signal is logged when the first reload has finished.
            for _ in range(2):
                seen = log.read_text().count("SIGHUP")
                member.send_signal(signal.SIGHUP)
                eventually(lambda log=log, seen=seen: log.read_text().count("SIGHUP") > seen)

    def test_five_members_renew_and_rotate_under_load(self) -> None:
        self.start_cluster(5, "web")
        quorate = f"quorate {client_files('web')}"
        self.sh(f"{quorate} create /load")
        load = self.spawn("load", f"sh -ec 'until [ -e stop ]; do {quorate} set /load x; sleep 0.1; done'")

        self.change(
            """cp -r members good; mkdir wrong; cp members/ca*.pem wrong
            for id in 1 2 3 4 5; do quorate tls create-cert --dir wrong member $id --host 127.0.0.1; done
            mv wrong/member-* members""",
        )
        for n in range(1, 6):
            eventually(lambda n=n: re.search(f"member-{n}.pem: .*does not belong", self.findings()))
            assert self.presents(n, f"good/member-{n}.pem")

        rotation = re.split(r"# \d\..*", MANUAL.split("### Rotate a CA")[1].split("```")[1])[1:]
        assert len(rotation) == 3
        for step in ["cp good/member-* members; quorate tls renew --dir members members/member-?.pem", *rotation]:
            self.change(step)
            assert all(self.presents(n, f"members/member-{n}.pem") for n in range(1, 6)), step
            writes = len(self.log("load"))
            eventually(lambda writes=writes: len(self.log("load")) > writes)
        eventually(lambda: self.attempt(f"{quorate} cluster check")[0] == 0)
        self.sh("touch stop")
        assert load.wait(TIMEOUT) == 0, self.log("load")

    def test_a_revocation_survives_other_lists_and_a_restart(self) -> None:
        self.start_cluster(1, "web other")
        self.change("""cp clients/crl.pem older.pem; quorate tls revoke --dir members
            quorate tls revoke --dir clients clients/web.pem; cp clients/crl.pem newest.pem""")
        for source in ("members/crl.pem", "/dev/null", "older.pem"):
            self.change(f"cat {source} >clients/crl.pem")
            assert [self.is_served(self.client(name)) for name in ("web", "other")] == [False, True]
            assert "clients/crl.pem: the file lacks 1" in self.findings()
        self.cluster.kill(0)
        self.cluster.start(0)
        eventually(lambda: "the file lacks 1" in self.findings())
        assert not self.is_served(self.client("web"))
        self.change("cat members/crl.pem newest.pem >clients/crl.pem")
        eventually(lambda: "crl.pem" not in self.findings())

    def test_removing_the_last_ca_takes_effect_although_another_file_is_damaged(self) -> None:
        self.start_cluster(1, "web")
        for script, is_served in [
            ("mv clients/ca.pem kept; echo x >clients/crl.pem", True),
            ("echo Not Found >clients/ca.pem", True),
            (": >clients/ca.pem", False),
            ("cp kept clients/ca.pem", True),
        ]:
            self.change(script)
            assert self.is_served(self.client("web")) == is_served, script

    def test_a_clients_key_variable_does_not_override_the_members_key(self) -> None:
        self.create_certificates(1, "web")
        (self.directory / "own.toml").write_text(
            'client_tls = "required"\ntls_client_auth = "none"\n'
            'tls_certificate = "members/member-1.pem"\ntls_key = "members/member-1-key.pem"\n'
        )
        cluster = Cluster(1, "--config=own.toml")
        cluster.commands[0][:0] = ["env", "QUORATE_TLS_KEY=clients/web-key.pem"]
        with cluster:
            self.sh(f"quorate --endpoints {cluster.endpoints[0]} --tls-ca members/ca.pem sync")
