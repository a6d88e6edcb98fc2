"""Runs members and commands in a temporary directory."""

import os
import socket
import ssl
import subprocess
import tempfile
import time
import unittest
from collections.abc import Callable
from pathlib import Path

from ports import free_port

TIMEOUT = 90.0
CLIENT, PEER, HTTP, ZOOKEEPER, CONSOLE, CONSUL = range(6)


def client_files(name: str) -> str:
    return f"--tls-ca members/ca.pem --tls-cert clients/{name}.pem --tls-key clients/{name}-key.pem"


class Fixture(unittest.TestCase):
    def setUp(self) -> None:
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.environment = os.environ | {"QUORATE_TIMEOUT": "60s"}
        self.ports = [free_port() for _ in range(30)]

    def address(self, port: int = CLIENT, member: int = 1) -> str:
        return f"127.0.0.1:{self.ports[6 * (member - 1) + port]}"

    def attempt(self, script: str) -> tuple[int, str]:
        """Returns a script's exit code and all its output."""
        done = subprocess.run(
            ["bash", "-ec", f"exec 2>&1\n{script}"],
            cwd=self.directory,
            env=self.environment,
            stdout=subprocess.PIPE,
            text=True,
            timeout=TIMEOUT,
            check=False,
        )
        return done.returncode, done.stdout

    def sh(self, script: str) -> str:
        code, output = self.attempt(script)
        if code != 0:
            self.fail(f"{script}\nexited with {code}: {output}\n{self.attempt('tail -n 8 *.log')[1]}")
        return output

    def spawn(self, name: str, command: str) -> subprocess.Popen:
        """Runs a command until the test ends. `log(name)` returns its output."""
        with (self.directory / f"{name}.log").open("w") as log:
            process = subprocess.Popen(
                ["bash", "-c", f"exec {command}"],
                cwd=self.directory,
                env=self.environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        return process

    def log(self, name: str) -> str:
        return (self.directory / f"{name}.log").read_text()

    def until(self, what: str, holds: Callable[[], object]) -> None:
        deadline = time.monotonic() + TIMEOUT
        while not holds():
            if time.monotonic() > deadline:
                self.fail(f"timed out waiting for {what}\n{self.attempt('tail -n 3 *.log')[1]}")
            time.sleep(0.2)

    def create_certificates(self, members: int, clients: str) -> None:
        self.sh(f"""for ca in members clients; do quorate tls create-ca --dir $ca --name $ca; done
            for id in $(seq {members}); do
                quorate tls create-cert --dir members member $id --cluster-name prod --host 127.0.0.1
            done
            for name in {clients}; do quorate tls create-cert --dir clients client $name; done
            quorate tls revoke --dir clients""")

    def start_member(self, member: int = 1, of: int = 1, options: str = "") -> subprocess.Popen:
        """Starts a member with the files of `create_certificates`."""
        ids = range(1, of + 1)
        self.environment["QUORATE_ENDPOINTS"] = ",".join(self.address(CLIENT, other) for other in ids)
        cluster = ",".join(f"{other}={self.address(PEER, other)}/{self.address(CLIENT, other)}" for other in ids)
        listeners = enumerate(["client", "peer", "http", "zookeeper-tls", "console", "consul"])
        ports = " ".join(f"--{name}-listen {self.address(port, member)}" for port, name in listeners)
        if of > 1:
            # Debug builds need this for their handshakes on a busy machine.
            options += " --heartbeat-ms 500 --election-min-ms 2000 --election-max-ms 3000"
        return self.spawn(
            f"member-{member}",
            f"quorated serve --member-id {member} --data-dir data-{member} --cluster-name prod {ports} {options} "
            f"--initial-cluster {cluster} --client-tls required --peer-tls required --tls-crl clients/crl.pem "
            f"--tls-certificate members/member-{member}.pem --tls-key members/member-{member}-key.pem "
            "--tls-peer-ca members/ca.pem --tls-client-ca clients/ca.pem",
        )

    def admin(self, script: str) -> str:
        return self.sh(f"export QUORATE_ENDPOINTS=unix:data-1/admin.sock\n{script}")

    def findings(self) -> str:
        return self.attempt("quorate --endpoints unix:data-1/admin.sock cluster check")[1]

    def context(self, certificate: str, key: str) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        context.load_cert_chain(self.directory / certificate, self.directory / key)
        return context

    def is_served(self, context: ssl.SSLContext | None) -> bool:
        """Returns whether the ZooKeeper port responds to a client with these TLS settings."""
        try:
            plain = socket.create_connection(("127.0.0.1", self.ports[ZOOKEEPER]), TIMEOUT)
            with context.wrap_socket(plain) if context else plain as stream:
                stream.sendall(b"ruok")
                return stream.recv(4) == b"imok"
        except (ssl.SSLError, ConnectionError):
            return False
