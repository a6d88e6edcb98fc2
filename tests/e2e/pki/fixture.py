"""Runs members and commands in a temporary directory."""

import contextlib
import os
import socket
import ssl
import subprocess

import pytest

from support.cluster import Cluster

TIMEOUT = 90.0


def client_files(name: str) -> str:
    return f"--tls-ca members/ca.pem --tls-cert clients/{name}.pem --tls-key clients/{name}-key.pem"


class Fixture:
    @pytest.fixture(autouse=True)
    def enter_directory(self, work, stack, subtests) -> None:
        self.directory, self.stack, self.subtests = work, stack, subtests
        self.environment = os.environ | {"QUORATE_TIMEOUT": "60s"}
        stack.enter_context(contextlib.chdir(work))

    def attempt(self, script: str) -> tuple[int, str]:
        """Returns a script's exit code and all its output."""
        done = subprocess.run(
            ["bash", "-ec", f"exec 2>&1\n{script}"],
            env=self.environment,
            stdout=subprocess.PIPE,
            text=True,
            timeout=TIMEOUT,
            check=False,
        )
        return done.returncode, done.stdout

    def sh(self, script: str) -> str:
        code, output = self.attempt(script)
        assert code == 0, f"{script}\nexited with {code}: {output}"
        return output

    def spawn(self, name: str, command: str) -> subprocess.Popen:
        """Runs a command until the test ends. `log(name)` returns its output."""
        with (self.directory / f"{name}.log").open("w") as log:
            process = subprocess.Popen(
                ["bash", "-c", f"exec {command}"],
                env=self.environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        self.stack.callback(process.wait)
        self.stack.callback(process.kill)
        return process

    def log(self, name: str) -> str:
        return (self.directory / f"{name}.log").read_text()

    def create_certificates(self, members: int, clients: str) -> None:
        self.sh(f"""for ca in members clients; do quorate tls create-ca --dir $ca --name $ca; done
            for id in $(seq {members}); do
                quorate tls create-cert --dir members member $id --cluster-name prod --host 127.0.0.1
            done
            for name in {clients}; do quorate tls create-cert --dir clients client $name; done
            quorate tls revoke --dir clients""")

    def start_cluster(self, members: int, clients: str, *options: str) -> None:
        """Creates certificates, and runs `self.cluster` with them until the test ends."""
        self.create_certificates(members, clients)
        self.cluster = Cluster(
            members,
            "--cluster-name=prod",
            "--client-tls=required",
            "--peer-tls=required",
            "--tls-peer-ca=members/ca.pem",
            "--tls-client-ca=clients/ca.pem",
            "--tls-crl=clients/crl.pem",
            "--tls-certificate=members/member-{id}.pem",
            "--tls-key=members/member-{id}-key.pem",
            *options,
            frontends=["zookeeper-tls", "console", "consul", "dns"],
        )
        self.stack.enter_context(self.cluster)
        self.environment["QUORATE_ENDPOINTS"] = ",".join(self.cluster.endpoints)
        self.zookeeper_port = self.cluster.ports["zookeeper-tls"][0]

    def admin(self, script: str) -> str:
        return self.sh(f"export QUORATE_ENDPOINTS={self.cluster.admin_socket}\n{script}")

    def findings(self) -> str:
        return self.attempt(f"quorate --endpoints {self.cluster.admin_socket} cluster check")[1]

    def context(self, certificate: str, key: str) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        context.load_cert_chain(self.directory / certificate, self.directory / key)
        return context

    def is_served(self, context: ssl.SSLContext | None) -> bool:
        """Returns whether the ZooKeeper port responds to a client with these TLS settings."""
        try:
            plain = socket.create_connection(("127.0.0.1", self.zookeeper_port), TIMEOUT)
            with context.wrap_socket(plain) if context else plain as stream:
                stream.sendall(b"ruok")
                return stream.recv(4) == b"imok"
        except (ssl.SSLError, ConnectionError):
            return False
