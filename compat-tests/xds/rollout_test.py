"""Follows docs/mutual-tls.md under load: from plaintext to mutual TLS, through a change of the CA, and back.

No call may fail, and no plaintext may reach a TLS port. The second round disconnects Envoy and grpcio during each step.
"""

import contextlib
import itertools
import json
import os
import shutil
import socket
import socketserver
import subprocess
import threading
from concurrent import futures
from functools import partial
from pathlib import Path

from callers import METHOD, WORK, quorate
from cluster import Cluster
from identity_test import (
    CA,
    OWN,
    PKI,
    Backend,
    cli,
    fingerprint,
    through_envoy,
    through_grpc,
    through_process,
    wait_until_all,
)
from web import wait_for

TLS_HANDSHAKE = b"\x16"
NUMBERS = itertools.count()


class Relay(socketserver.ThreadingTCPServer):
    """Forwards connections to a local port, and records the first byte of each."""

    daemon_threads = True

    def __init__(self, target):
        super().__init__(("127.0.0.1", 0), None)
        self.target, self.port = target, self.server_address[1]
        self.first_bytes, self.connections, self.is_open = set(), [], threading.Event()
        self.is_open.set()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def finish_request(self, request, _):
        def copy(source, sink):
            with contextlib.suppress(OSError):
                sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                while data := source.recv(65536):
                    sink.sendall(data)
                sink.shutdown(socket.SHUT_WR)

        self.is_open.wait()
        self.connections.append(request)
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self.target)) as upstream:
            self.first_bytes.add(request.recv(1, socket.MSG_PEEK))
            threading.Thread(target=copy, args=(request, upstream), daemon=True).start()
            copy(upstream, request)

    @contextlib.contextmanager
    def cut(self):
        self.is_open.clear()
        while self.connections:
            with contextlib.suppress(OSError):
                self.connections.pop().shutdown(socket.SHUT_RDWR)
        yield
        self.is_open.set()


class Rollout:
    """A service with two instances in `east`, whose callers are under load, and one in the linked cluster `west`."""

    def __init__(self, service, east, west, callers, during_step):
        self.service, self.east, self.west, self.callers, self.during_step = service, east, west, callers, during_step
        self.results, self.tls_relays, self.is_over = {name: [] for name in callers}, [], threading.Event()
        cli("tls", "create-cert", "service", service, "--dir", str(PKI))
        self.first_ca = shutil.copy(CA, Path(WORK) / f"first-{service}.pem")
        west("service", "export", service, "--to", "east")
        self.remote = self.start(west, False)
        self.local = [self.start(east, False) for _ in range(2)]
        wait_until_all(callers, service, lambda result: result.startswith("instance-"))

    def load(self, name):
        while not self.is_over.wait(0.005):
            self.results[name].append(self.callers[name](self.service))

    def shown(self):
        return json.loads(self.east("service", "show", self.service, "--traffic", "-o", "json"))["instances"]

    def start(self, cluster, is_tls):
        backend = Backend(self.service if is_tls else None)
        backend.name, relay = f"instance-{next(NUMBERS)}", Relay(backend.port)
        protocol = "grpcs" if is_tls else "grpc"
        options = [f"--port={relay.port}", f"--protocol={protocol}", f"--check={protocol}", "--check-interval=1s", "--check-rise=1"]
        if is_tls:
            options.append(f"--check-server-name={self.service}.default")
            if cluster is self.west:
                options.append(f"--check-ca={self.first_ca}")
            self.tls_relays.append(relay)
        cluster("service", "register", self.service, backend.name, "--address=127.0.0.1", "--persistent", *options)
        wait_for(["passing"], lambda: [one["status"] for one in self.shown() if one["id"].split(".")[0] == backend.name])
        return backend

    def settle(self):
        """Waits until every caller reaches exactly the instances that `service show --traffic` names."""
        expected = {backend.name for backend in self.local}
        shown = self.shown()
        assert {one["id"] for one in shown if one["traffic"]} == expected, shown
        marks = {name: len(results) for name, results in self.results.items()}
        for name, results in self.results.items():
            wait_for((name, True, expected), lambda n=name, r=results: (n, len(r) > marks[n] + 40, set(r[-40:])))
            failures = [result for result in results if not result.startswith("instance-")]
            assert not failures, f"{name}: {len(failures)} calls failed: {failures[:3]}"
        assert all(relay.first_bytes <= {TLS_HANDSHAKE, b""} for relay in self.tls_relays), "plaintext reached a TLS port"

    def replace_instances(self, is_tls):
        for cluster, old in [(self.west, self.remote), *((self.east, backend) for backend in self.local)]:
            with self.during_step():
                new = self.start(cluster, is_tls)
                cluster("service", "drain", self.service, old.name, "--window=5m")
            self.remote = new if old is self.remote else self.remote
            self.local = [new if backend is old else backend for backend in self.local]
            self.settle()
            cluster("service", "deregister", self.service, old.name)
            old.server.stop(None)

    def set_identity(self, identity):
        with self.during_step():
            for cluster, options in itertools.product((self.east, self.west), (["--dry-run"], [])):
                cluster("service", "policy", self.service, f"--identity={identity}", *options)
        self.settle()

    def rotate_ca(self):
        following = Path(WORK) / f"next-{self.service}"
        cli("tls", "create-ca", "--dir", str(following), "--name", f"CA after {self.service}")
        with open(CA, "ab") as trusted:
            trusted.write((following / "ca.pem").read_bytes())
        self.replace_instances(True)
        cli("tls", "renew", "--dir", str(following), OWN[0], f"{PKI}/checks.pem", f"{PKI}/{self.service}.default.pem")
        self.replace_instances(True)
        renewed = {fingerprint(Path(path).read_bytes()) for path in (OWN[0], PKI / "checks.pem")}
        wait_for(True, lambda: set(self.local[-1].calls[-40:]) <= renewed)
        for name in ("ca.pem", "ca-key.pem"):
            (following / name).replace(PKI / name)
        self.replace_instances(True)

    def lose_last_of_a_kind(self):
        """The only instance of one kind dies, and stays registered. Callers must move to the other kind."""
        for is_tls in (True, False):
            service, backends = f"mixed-{next(NUMBERS)}", {}
            cli("tls", "create-cert", "service", service, "--dir", str(PKI))
            for protocol in ("grpc", "grpcs"):
                backend = backends[protocol == "grpcs"] = Backend(service if protocol == "grpcs" else None)
                backend.name = protocol
                options = ["--address=127.0.0.1", "--persistent", f"--port={backend.port}", f"--protocol={protocol}"]
                self.east("service", "register", service, protocol, *options)
            for call in self.callers.values():
                wait_for(backends[is_tls].name, partial(call, service))
            backends[is_tls].server.stop(None).wait()
            for call in self.callers.values():
                wait_for({backends[not is_tls].name}, lambda c=call, s=service: {c(s) for _ in range(40)})
        print("passed: callers fail over between TLS and plaintext instances", flush=True)

    def run(self):
        identity = f"spiffe://quorate.internal/service/default/{self.service}"
        try:
            self.east("service", "policy", self.service, f"--identity={identity}", "--dry-run")
            raise AssertionError("an identity that no instance can prove should fail the dry run")
        except subprocess.CalledProcessError as error:
            assert "all calls fail" in error.stderr, error.stderr
        with futures.ThreadPoolExecutor(len(self.callers)) as pool:
            loads = [pool.submit(self.load, name) for name in self.callers]
            try:
                self.replace_instances(True)
                self.set_identity(identity)
                self.rotate_ca()
                self.set_identity("")
                self.replace_instances(False)
            finally:
                self.is_over.set()
            for load in loads:
                load.result()
        print(f"passed: {self.service}: none of {sum(map(len, self.results.values()))} calls failed", flush=True)


def main():
    cli("tls", "create-ca", "--dir", str(PKI))
    cli("tls", "create-cert", "service", "shop", "--dir", str(PKI))
    cli("tls", "create-cert", "client", "checks", "--dir", str(PKI))
    checks = [f"--check-tls-ca={CA}", f"--check-tls-certificate={PKI}/checks.pem", f"--check-tls-key={PKI}/checks-key.pem"]
    with Cluster(1, *checks) as near, Cluster(1, *checks) as far, contextlib.ExitStack() as stack:
        east, west = (partial(quorate, cluster.endpoints[0]) for cluster in (near, far))
        east("link", "create", "west", "--endpoints", far.endpoints[0], "--as", "east")
        relay = Relay(near.ports["client"][0])
        options = [f"--server=127.0.0.1:{relay.port}", "--instance-ca", CA, "--client-cert", OWN[0], "--client-key", OWN[1]]
        clients = {
            "envoy-delta": through_envoy("envoy-rollout", *options),
            "envoy-sotw": through_envoy("envoy-rollout-sotw", *options, variant="GRPC"),
            "grpcio": through_grpc(*options),
            "sdk": through_process(os.environ["SDK_CALLER"], near.endpoints[0], METHOD, CA, *OWN),
        }
        callers = {name: stack.enter_context(client) for name, client in clients.items()}
        connected = Rollout("connected", east, west, callers, contextlib.nullcontext)
        connected.lose_last_of_a_kind()
        connected.run()
        Rollout("disconnected", east, west, callers, relay.cut).run()


main()
