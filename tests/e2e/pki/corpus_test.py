"""Compares Quorate's verdicts on the files of corpus.sh with `openssl verify`, and tries them on a member."""

import os
import re
import shutil
import ssl
import subprocess
from pathlib import Path

import pytest

from support.cluster import Cluster
from support.polling import eventually
from support.ports import free_port
from support.tools import ROOT

from .fixture import Fixture

HERE = Path(__file__).parent
CHAIN = "root regional issuing"
# A client's chain, the trusted certificates, the lists, and the reason for a rejection. The last column is the
# row of docs/operate/tls.md that explains why openssl disagrees.
CHAINS = [
    *((name, "root", "", None, None) for name in ("web", "p384", "rsa", "ed25519", "v1")),
    ("by-issuing issuing regional", "root", "", None, None),
    ("by-issuing regional issuing old-root", "root", "", None, None),
    ("by-issuing", CHAIN, "root regional issuing", None, None),
    ("v1-by-issuing issuing regional", "root", "", None, None),
    ("by-twin", "root twin", "", None, None),
    ("twin", "twin", "", None, None),
    ("v1-root", "v1-root", "", None, None),
    ("by-issuing", "root", "", 'not signed by a trusted CA.*"CN=issuing" is missing', None),
    ("by-issuing issuing v1", "root", "", '"CN=regional" is missing', None),
    ("by-issuing issuing regional root", "short", "", '"CN=root" is self-signed', None),
    ("short", "root", "", '"CN=short" is self-signed', None),
    ("by-twin", "root", "", "not signed by a trusted CA.*another key", None),
    ("v1-by-twin", "root", "", "not signed by a trusted CA.*another key", None),
    ("web-again", "web", "", "not signed by a trusted CA", None),
    ("expired", "root", "", "has expired", None),
    ("expired", "expired", "", "has expired", None),
    ("v1-expired", "root", "", "has expired", None),
    ("early", "root", "", "not valid yet", None),
    ("by-old-root", "old-root", "", "has expired", None),
    ("by-old-ca old-ca", "root", "", '"CN=old-ca" has expired', None),
    ("by-old-ca", "root old-ca", "", "has expired", None),
    ("by-too-deep too-deep", "short", "", "pathlen", None),
    ("by-too-deep", "short too-deep", "", "pathlen", None),
    ("by-no-signing no-signing", "root", "", "cannot issue", None),
    ("by-constrained", "root constrained", "", "name constraints", None),
    *(
        (f"{host}-by-{chain}", trusted, "", None if host == "shop" else "name constraints", None)
        for host in ("shop", "pay", "example")
        for chain, trusted in [
            ("shop-root", "shop-root"),
            ("domains", "root domains"),
            ("domains domains", "root"),
            ("below-domains below-domains domains", "root"),
        ]
    ),
    ("host-by-domains domains", "root", "", "name constraints", None),
    ("by-web", "root web", "", "cannot issue", None),
    ("by-web web", "root", "", '"CN=web" cannot issue', None),
    ("v1-by-web web", "root", "", '"CN=web" cannot issue', None),
    ("by-v1 v1", "root", "", '"CN=v1" cannot issue', None),
    ("server-only", "root", "", "clientAuth", None),
    ("critical", "root", "", "critical extension", None),
    ("rsa", "root", "revoking", None, None),
    ("web", "root", "revoking", "is revoked", None),
    ("web", "web", "revoking", "is revoked", None),
    ("v1", "root", "revoking", "is revoked", None),
    ("web", "root twin", "twin revoking", "is revoked", None),
    ("by-issuing", CHAIN, "revoking regional issuing", "is revoked", None),
    ("by-issuing", f"{CHAIN} by-issuing", "revoking regional issuing", "is revoked", None),
    ("by-issuing issuing regional", "root", "root regional issuing", None, None),
    ("by-issuing issuing regional", "root", "root regional damaged-issuing", "not signed by that CA", None),
    ("web", "root", "damaged-root", "not signed by that CA", None),
    ("web", "root truncated", "", "damaged PEM", "partly damaged file"),
    ("web", "root headless", "", "damaged PEM", "partly damaged file"),
    ("policy", "root", "", "critical extension", "critical policy extensions"),
    ("p521", "root", "", "generate an ECDSA P-256", "P-521 key"),
    ("rsa1024", "root", "", "generate an ECDSA P-256", "RSA below 2048 bits"),
    ("by-weak-ca weak-ca", "root", "", '"CN=weak-ca" has an unsupported key', "RSA below 2048 bits"),
    ("regional by-issuing issuing", "root", "", "own first", "unlisted leaf"),
    ("sha1", "root", "", "sign it with SHA-256", "SHA-1 certificate"),
    ("sha512", "root", "", "sign it with SHA-256", "ECDSA with SHA-512"),
    ("web", "root", "sha512", "sign it with SHA-256", "ECDSA with SHA-512"),
    ("by-v1-root", "v1-root", "", "cannot issue", "version 1 CA"),
    ("regional", "root", "", "CA:FALSE", "unlisted leaf"),
    ("web", "web", "", None, "listed certificate without its root"),
    ("by-issuing", "issuing", "", None, "listed certificate without its root"),
    ("by-issuing", CHAIN, "root", None, "CA without a list"),
    ("web", "root", "overdue", None, "overdue list"),
]
# The arguments of `quorate tls check --certificate`, and the reason for a rejection.
FILES = [
    ("web.der --key der.key", None),
    ("web.pem --key bare.key", None),
    ("v1.pem --key v1.key", None),
    ("ec.jks --ca ec.jks", None),
    ("web.pem --key other-bare.key", "is not the private key"),
    ("v1.pem --key web.key", "is not the private key"),
    ("web.pem --key legacy.key", "openssl pkcs8"),
    ("longer.jks", "damaged"),
    ("web.pem --crl lists.der", "is revoked"),
    ("web.pem --ca root-list.pem", "tls_crl"),
    ("wildcard.pem --ca root.pem --peer-names '*.quorate.svc'", None),
    ("wildcard.pem --ca root.pem --peer-names 'a.quorate.svc,*.*.svc'", "identical text"),
    ("cn.pem --ca root.pem --peer-names localhost", "no subject alternative name"),
    ("v1.pem --ca v1.pem --peer-names '*'", "only clients"),
    ("server-only.pem --ca root.pem --peer-names localhost", "clientAuth"),
]
PKCS12_FILES = [
    ("ec.pkcs12 --ca ec.pkcs12", None),
    ("web.p12 --ca root.pem", None),
    ("web.pem --key aes.key", None),
    ("web.pem --key 3des.key", None),
    ("web.pem --key other-password.key", "password is wrong"),
]
FILES += [pytest.param(*case, marks=pytest.mark.all_features) for case in PKCS12_FILES]


@pytest.fixture(scope="module")
def corpus(tmp_path_factory):
    directory = tmp_path_factory.mktemp("corpus")
    subprocess.run([HERE / "corpus.sh"], cwd=directory, check=True)
    return directory


class TestCorpus(Fixture):
    @pytest.fixture(autouse=True)
    def copy_corpus(self, corpus, work):
        shutil.copytree(corpus, work, dirs_exist_ok=True)

    def join(self, target: str, names: str, ending: str = ".pem") -> None:
        (self.directory / target).write_text(
            "".join((self.directory / f"{n}{ending}").read_text() for n in names.split())
        )

    def check(self, arguments: str, reason: str | None) -> None:
        code, output = self.attempt(f"quorate tls check --password-file password --certificate {arguments}")
        assert code == (1 if reason else 0), output
        assert re.search(f"problem: .*{reason}" if reason else "no problems", output)

    def serve(self, identity: str, *lines: str) -> subprocess.Popen:
        self.sh(f"cat {identity}.key {identity}.pem >store.pem; mkdir -p data; echo 1 >data/myid")
        self.zookeeper_port = free_port()
        own = [
            f"dataDir={self.directory}/data",
            f"clientPort={self.zookeeper_port}",
            "clientPortAddress=127.0.0.1",
            "ssl.keyStore.location=store.pem",
            "ssl.trustStore.location=trusted",
        ]
        (self.directory / "zoo.cfg").write_text("\n".join([*own, *lines]))
        listeners = " ".join(f"--{name}-listen 127.0.0.1:{free_port()}" for name in ("client", "peer", "http"))
        return self.spawn("member", f"quorated serve --zoo-cfg zoo.cfg {listeners}")

    def test_verdicts_differ_from_openssl_only_as_documented(self) -> None:
        differences = (ROOT / "docs/operate/tls.md").read_text().split("### Differences from OpenSSL")[1]
        for chain, trusted, lists, reason, difference in CHAINS:
            with self.subtests.test(chain=chain, trusted=trusted, lists=lists):
                self.join("chain", chain)
                self.join("trusted", trusted)
                self.join("lists", lists, "-list.pem")
                code, output = self.attempt(
                    "openssl verify -purpose sslclient -trusted trusted -untrusted chain "
                    f"{lists and '-crl_check_all -CRLfile lists'} chain"
                )
                assert ((code == 0) == (reason is None)) == (difference is None), output
                assert (difference or "") in differences
                self.check(f"chain --ca trusted {lists and '--crl lists'}", reason)

    @pytest.mark.parametrize(("arguments", "reason"), FILES)
    def test_keys_stores_and_member_names(self, arguments, reason) -> None:
        self.check(arguments, reason)

    def test_a_unified_port_serves_plaintext_and_old_client_certificates(self) -> None:
        self.join("trusted", "root by-twin v1-root web short")
        self.serve("server-only", "client.portUnification=true")
        eventually(lambda: "member started" in self.log("member"))
        assert self.is_served(None)
        for version in (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3):
            served = []
            for name in ("v1", "by-twin", "v1-root", "by-v1-root", "by-web", "v1-by-twin", "v1-expired"):
                context = self.context(f"{name}.pem", f"{name}.key")
                context.maximum_version = version
                served += [name] * self.is_served(context)
            assert served == ["v1", "by-twin", "v1-root"], version
        assert "can issue any identity" not in self.log("member")
        assert self.is_served(self.context("short.pem", "short.key"))
        eventually(lambda: "can issue any identity" in self.log("member"))
        assert "can issue any identity" in self.sh("quorate tls check --certificate short.pem --ca trusted")

    def test_a_certificate_labelled_as_pinned_cannot_issue_despite_ca_true(self) -> None:
        self.sh("sed 's/ CERTIFICATE-----/ PINNED CERTIFICATE-----/' twin.pem issuing.pem >pinned.pem")
        self.join("trusted", "pinned regional")
        self.join("with-root.pem", "by-twin twin")
        self.join("with-intermediate.pem", "by-issuing issuing")
        self.serve("server-only", "client.portUnification=true")
        eventually(lambda: "member started" in self.log("member"))
        for chain, key, reason in [
            ("twin", "twin", None),
            ("issuing", "issuing", None),
            ("by-twin", "by-twin", "PINNED"),
            ("with-root", "by-twin", "not signed by a trusted CA"),
            ("with-intermediate", "by-issuing", "PINNED"),
        ]:
            with self.subtests.test(chain):
                assert self.is_served(self.context(f"{chain}.pem", f"{key}.key")) == (reason is None)
                self.check(f"{chain}.pem --ca trusted", reason)
        assert "can issue any identity" not in self.log("member")

    def test_a_common_name_counts_only_without_alternatives_and_for_a_listed_host(self) -> None:
        self.join("trusted", "root")
        lines = [
            "sslQuorum=true",
            *(f"server.{n + 1}=localhost:{free_port()}:{free_port()}" for n in range(3)),
        ]
        for name, reason in [("cn-and-san", "does not belong"), ("web", "does not belong"), ("cn-v1", "version 1")]:
            assert self.serve(name, *lines).wait(60) == 1
            assert re.search(f"store.pem: .*{reason}", self.log("member"))
        self.serve("cn", *lines)
        eventually(lambda: self.is_served(None))

    def test_a_wildcard_warns_unless_members_have_their_own_ca(self) -> None:
        options = ["--peer-tls=required", "--tls-peer-ca=root.pem", "--tls-peer-names=*.quorate.svc"]
        options += ["--tls-certificate=wildcard.pem", "--tls-key=wildcard.key"]
        for client_ca, warns in [("root", True), ("twin", False)]:
            with Cluster(1, *options, f"--tls-client-ca={client_ca}.pem") as cluster:
                log = (cluster.directory / "1.log").read_text()
            assert ("any wildcard certificate" in log) == warns
            assert "reject" not in log

    def test_a_certificate_without_the_advertised_host_warns(self) -> None:
        options = ["check", "--member-id=1", "--data-dir=unused", "--client-tls=required"]
        options += ["--tls-certificate=wildcard.pem", "--tls-key=wildcard.key", "--tls-client-ca=root.pem"]
        for host, warns in [("127.0.0.1", True), ("one.quorate.svc", False)]:
            command = [os.environ["QUORATED"], *options, f"--client-advertise={host}:7400"]
            result = subprocess.run(command, capture_output=True, text=True, check=True)
            assert (f"does not name {host}" in result.stderr) == warns, result.stderr

    def test_a_links_cas_are_checked_like_a_file(self) -> None:
        own = ["--tls-certificate=by-old-root.pem", "--tls-key=by-old-root.key"]
        west = self.stack.enter_context(Cluster(1, "--client-tls=required", "--tls-client-auth=none", *own))
        self.environment["QUORATE_ENDPOINTS"] = self.stack.enter_context(Cluster(1)).endpoints[0]
        create = f"quorate link create west --replace --as east --endpoints localhost:{west.ports['client'][0]} --tls-ca"
        for files, reason in [
            ("root.pem root.key", "private key"),
            ("root.pem headless.pem", "damaged PEM"),
            ("root.pem root-list.pem", "tls_crl"),
            ("v1-root.pem", "version 3"),
            ("p521.pem", "P-256"),
        ]:
            with self.subtests.test(files):
                assert re.search(f"link.authorities: .*{reason}", self.attempt(f"cat {files} >given; {create} given")[1])
        self.sh(f"{create} old-root.pem")
        eventually(lambda: "expired" in self.sh("quorate link show west").lower())
        self.sh(f"{create} by-old-root.pem")
        eventually(lambda: "connected" in self.sh("quorate link show west"))
