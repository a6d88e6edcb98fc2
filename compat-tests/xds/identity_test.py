"""Tests mutual TLS between services with Envoy, grpcio and the Rust SDK, and health checks that need a certificate."""

import contextlib
import json
import os
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent import futures
from functools import partial
from pathlib import Path

# gRPC's servers log every failed handshake.
os.environ["GRPC_VERBOSITY"] = "NONE"

import grpc
import grpc.experimental
from callers import CALL_TIMEOUT, METHOD, WORK, envoy, quorate, through
from linked import Linked
from ports import free_port
from programs import Program
from selection import selected_tests
from web import wait_for

from quorate.v1 import registry_pb2

ENDPOINT = f"127.0.0.1:{os.environ['QUORATE_PORT']}"
PKI = Path(WORK) / f"pki-{os.getpid()}"
CA = str(PKI / "ca.pem")
OWN = [str(PKI / "shop.default.pem"), str(PKI / "shop.default-key.pem")]  # the callers' certificate and key
PAYMENTS = "spiffe://quorate.internal/service/default/payments"
cli = partial(quorate, ENDPOINT)

# Calls a service, and returns the response's `instance` header, or else the error.
Call = Callable[[str], str]


def fingerprint(pem: bytes) -> str:
    """Returns the end of a certificate's signature."""
    return "".join(pem.decode().split("-----")[2].split())[-24:]


class Backend:
    """A gRPC server with the certificate of `owner` that demands one from its callers, or else a plaintext one.

    It responds with its name, and records the certificate of each call's client.
    """

    def __init__(self, owner: str | None, connection_age_ms: int = 600_000) -> None:
        self.name, self.calls = owner or "plaintext", []
        self.server = grpc.server(futures.ThreadPoolExecutor(4), options=[("grpc.max_connection_age_ms", connection_age_ms)])
        if owner:
            pair = [(PKI / f"{owner}.default{ending}.pem").read_bytes() for ending in ("-key", "")]
            credentials = grpc.ssl_server_credentials([pair], Path(CA).read_bytes(), require_client_auth=True)
            self.port = self.server.add_secure_port("127.0.0.1:0", credentials)
        else:
            self.port = self.server.add_insecure_port("127.0.0.1:0")
        for path in (METHOD, "/grpc.health.v1.Health/Check"):
            service, method = path.strip("/").split("/")
            handlers = {method: grpc.unary_unary_rpc_method_handler(self.handle)}
            self.server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler(service, handlers)])
        self.server.start()

    def handle(self, _request: bytes, context: grpc.ServicerContext) -> bytes:
        self.calls.append("".join(map(fingerprint, context.auth_context().get("x509_pem_cert", []))))
        context.send_initial_metadata([("instance", self.name)])
        return b"\x08\x01"  # SERVING

    def register(self, service: str, protocol: str = "grpcs") -> "Backend":
        options = ["--address", "127.0.0.1", "--port", str(self.port), "--protocol", protocol, "--persistent"]
        cli("service", "register", service, self.name, *options)
        return self


def over(channel_of: Callable[[str], grpc.Channel]) -> Call:
    channels: dict[str, grpc.Channel] = {}

    def call(service: str) -> str:
        if service not in channels:
            channels[service] = channel_of(service)
        sent = channels[service].unary_unary(METHOD).future(b"", timeout=CALL_TIMEOUT)
        return f"{sent.code().name}: {sent.details()}" if sent.exception() else dict(sent.initial_metadata())["instance"]

    return call


@contextlib.contextmanager
def through_envoy(name: str, *options: str, variant: str = "DELTA_GRPC") -> Iterator[Call]:
    with envoy(ENDPOINT, name, *options, variant=variant) as proxy:
        yield over(lambda service: through(proxy.port, service).channel)


@contextlib.contextmanager
def through_process(*command: str, bootstrap: str = "") -> Iterator[Call]:
    """Runs a client that reads a service and a key from each line, and prints the result."""
    environment = {**os.environ, "GRPC_XDS_BOOTSTRAP_CONFIG": bootstrap}
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=environment) as process:

        def call(service: str) -> str:
            print(service, "key", file=process.stdin, flush=True)
            line = process.stdout.readline()
            assert line, f"{command} has exited"
            return line.strip()

        yield call


def through_grpc(*options: str) -> contextlib.AbstractContextManager[Call]:
    """Runs grpcio in a process of its own, because a process has only one bootstrap file."""
    bootstrap = cli("xds", "bootstrap", *options).replace('"10s"', '"1s"')
    return through_process(sys.executable, __file__, "client", bootstrap=bootstrap)


def run_grpc_client() -> None:
    credentials = grpc.xds_channel_credentials(grpc.experimental.insecure_channel_credentials())
    call = over(lambda service: grpc.secure_channel(f"xds:///{service}", credentials))
    for line in sys.stdin:
        print(call(line.split()[0]).replace("\n", " "), flush=True)


def through_sdk(*files: str) -> contextlib.AbstractContextManager[Call]:
    return through_process(os.environ["SDK_CALLER"], ENDPOINT, METHOD, *files)


def wait_until_all(callers: dict[str, Call], service: str, holds: Callable[[str], bool]) -> None:
    """Waits until several consecutive results of each caller satisfy `holds`."""
    for name, call in callers.items():
        deadline = time.monotonic() + 30
        while not all(map(holds, results := [call(service) for _ in range(4)])):
            assert time.monotonic() < deadline, f"{name} got {results} from {service}"
            time.sleep(0.02)


def is_tls_failure(result: str) -> bool:
    return any(text in result for text in ("remote connection failure", "SAN", "certificate names"))


def test_only_the_holder_of_the_identity_is_called(callers: dict[str, Call]) -> None:
    for service, identity in (("by-id", PAYMENTS), ("by-name", "other.example,payments.default")):
        cli("service", "policy", service, "--identity", identity, "--eject-after", "0")
        impostors = [Backend("blog").register(service), Backend(None).register(service, "grpc")]
        wait_until_all(callers, service, lambda result: "connect" in result)
        # The identity asks for TLS, whatever protocol the instance has registered.
        genuine = Backend("payments").register(service, "grpc")
        wait_until_all(callers, service, lambda result: result == "payments")
        assert [impostor.calls for impostor in impostors] == [[], []]
        assert set(genuine.calls) == {fingerprint(Path(OWN[0]).read_bytes())}


def test_a_change_of_identity_ends_the_calls_on_open_connections(callers: dict[str, Call]) -> None:
    backends = [Backend(None).register("changed", "grpc")]
    wait_until_all(callers, "changed", lambda result: result == "plaintext")
    backends += [Backend(owner).register("changed", "grpc") for owner in ("blog", "payments")]
    for owner in ("blog", "payments"):
        cli("service", "policy", "changed", "--identity", f"{owner}.default")
        wait_until_all(callers, "changed", lambda result, owner=owner: result == owner)
    cli("set", "/quorate/registry/default/changed/policy/identity", "damaged")
    wait_until_all(callers, "changed", lambda result: "damaged" in result or result.startswith("UNAUTHENTICATED"))


def test_instances_of_a_linked_cluster_are_verified(callers: dict[str, Call]) -> None:
    cli("service", "policy", "imported", "--identity", PAYMENTS, "--eject-after", "0")
    with Linked(ENDPOINT, "imported") as remote:
        for owner, holds in (("blog", is_tls_failure), ("payments", lambda result: result == "payments")):
            backend = Backend(owner)
            instance = registry_pb2.Instance(id="a", address="127.0.0.1", ports={"main": backend.port}, protocol="grpc")
            remote.Register(registry_pb2.RegisterRequest(service="imported", instance=instance), timeout=CALL_TIMEOUT)
            wait_until_all(callers, "imported", holds)


def test_a_service_without_an_identity_must_prove_its_host_name(callers: dict[str, Call]) -> None:
    backends = [Backend("blog").register("blog"), Backend("blog").register("payments")]
    wait_until_all(callers, "blog", lambda result: result == "blog")
    wait_until_all(callers, "payments", is_tls_failure)
    assert backends[1].calls == []
    options = ["--instance-ca", CA, "--client-cert", OWN[0], "--client-key", OWN[1], "--no-instance-name-check"]
    with through_envoy("envoy-lenient", *options) as proxy, through_grpc(*options) as grpcio:
        wait_until_all({"envoy": proxy, "grpcio": grpcio}, "payments", lambda result: result == "blog")


def test_a_client_without_a_ca_gets_an_error_and_sends_nothing(_: dict[str, Call]) -> None:
    backend = Backend(None).register("guarded", "grpc")
    with through_envoy("envoy-plain") as proxy, through_grpc() as grpcio, through_sdk() as sdk:
        callers = {"envoy": proxy, "grpcio": grpcio, "sdk": sdk}
        wait_until_all(callers, "guarded", lambda result: result == "plaintext")
        cli("service", "policy", "guarded", "--identity", PAYMENTS)
        remedies = ("--instance-ca", "UNAUTHENTICATED", "Builder::tls")
        wait_until_all(callers, "guarded", lambda result: any(remedy in result for remedy in remedies))
        calls = len(backend.calls)
        assert all(call("guarded") != "plaintext" for call in callers.values()) and len(backend.calls) == calls
        assert "--instance-ca" in cli("xds", "clients")
        cli("service", "policy", "guarded", "--identity=")
        wait_until_all(callers, "guarded", lambda result: result == "plaintext")


def test_a_renewal_under_load_fails_no_call(callers: dict[str, Call]) -> None:
    cli("service", "policy", "renewed", "--identity", PAYMENTS)
    backend = Backend("payments", connection_age_ms=500).register("renewed")
    wait_until_all(callers, "renewed", lambda result: result == "payments")
    is_over, results = threading.Event(), []

    def load(name: str) -> None:
        while not is_over.wait(0.01):
            results.append((name, callers[name]("renewed")))

    def overwrite() -> None:
        """Writes the files in place, as SPIRE's helper does."""
        copies = [shutil.copy(path, WORK) for path in OWN]
        cli("tls", "renew", copies[0], "--dir", str(PKI))
        for copy, path in zip(copies, OWN, strict=True):
            Path(path).write_bytes(Path(copy).read_bytes())

    with futures.ThreadPoolExecutor(len(callers)) as pool:
        running = [pool.submit(load, name) for name in callers]
        try:
            for renew in (lambda: cli("tls", "renew", OWN[0], "--dir", str(PKI)), overwrite):
                renew()
                wait_for({fingerprint(Path(OWN[0]).read_bytes())}, lambda: set(backend.calls[-100:]))
        finally:
            is_over.set()
        for thread in running:
            thread.result()
    failures = [result for result in results if result[1] != "payments"]
    assert not failures, f"{len(failures)} of {len(results)} calls failed: {failures[:5]}"
    print(f"  {len(results)} calls during two renewals, and none failed")


def test_envoy_sends_no_plaintext_while_its_files_are_unusable_and_recovers(_: dict[str, Call]) -> None:
    cli("service", "policy", "secured", "--identity", PAYMENTS)
    backends = [Backend("payments").register("secured")]
    for variant in ("DELTA_GRPC", "GRPC"):
        service, directory = f"torn-{variant[0].lower()}", Path(WORK) / variant
        backends += [Backend(None).register(service, "grpc")]
        directory.mkdir()
        files = [shutil.copy(path, directory) for path in (CA, *OWN)]
        options = ["--instance-ca", files[0], "--client-cert", files[1], "--client-key", files[2]]
        with through_envoy(f"envoy-{service}", *options, variant=variant) as proxy:
            wait_until_all({variant: proxy}, service, lambda result: result == "plaintext")
            wait_until_all({variant: proxy}, "secured", lambda result: result == "payments")
            shutil.copy(PKI / "blog.default.pem", files[1])
            wait_for(True, lambda name=f"envoy-{service}": "KEY_VALUES_MISMATCH" in (Path(WORK) / f"{name}.log").read_text())
            cli("service", "policy", service, "--identity", PAYMENTS, "--eject-after", "0")
            wait_until_all({variant: proxy}, service, lambda result: result != "plaintext")
            assert "rejected (NACK)" in cli("xds", "clients")
            backends += [Backend("payments").register(service, "grpc")]
            shutil.copy(PKI / "blog.default-key.pem", files[2])
            wait_until_all({variant: proxy}, service, lambda result: result == "payments")
        for fault in (lambda key=files[2]: Path(key).unlink(), lambda key=files[2]: shutil.copy(OWN[1], key)):
            starting = envoy(ENDPOINT, f"envoy-early-{service}", *options, variant=variant)
            fault()
            with starting:
                wait_for(True, lambda: "rejected (NACK)" in cli("xds", "clients"))
                shutil.copy(PKI / "blog.default-key.pem", files[2])
                call = over(lambda name, port=starting.port: through(port, name).channel)
                wait_until_all({variant: call}, "secured", lambda result: result == "payments")


def test_health_checks_present_a_certificate_of_their_own(_: dict[str, Call]) -> None:
    cli("tls", "create-cert", "client", "checks", "--dir", str(PKI))
    cli("tls", "create-cert", "member", "1", "--host", "localhost", "--dir", str(PKI))
    port = free_port()

    def command(owner: str) -> list[str]:
        ports = {"client": port, "peer": free_port(), "http": free_port()}
        options = [f"--{name}-listen=127.0.0.1:{number}" for name, number in ports.items()]
        options += [f"--initial-cluster=1=127.0.0.1:{ports['peer']}/127.0.0.1:{port}", f"--data-dir={WORK}/checking"]
        files = [f"--check-tls-certificate={PKI}/{owner}.pem", f"--check-tls-key={PKI}/{owner}-key.pem"]
        return [str(Path(os.environ["QUORATE"]).with_name("quorated")), "serve", "--member-id=1", *options, *files]

    rejected = subprocess.run(command("member-1"), capture_output=True, text=True, timeout=60, check=False)
    assert rejected.returncode != 0 and "identifies a member" in rejected.stderr, rejected
    backend, checked = Backend("payments"), partial(quorate, f"127.0.0.1:{port}")
    with Program("checking", command("checks"), port, WORK):
        options = ["--check=grpcs", f"--check-ca={CA}", "--check-server-name=payments.default", "--check-interval=200ms"]
        checked("service", "register", "payments", "a", "--address=127.0.0.1", f"--port={backend.port}", "--persistent", *options)
        wait_for("passing", lambda: json.loads(checked("service", "show", "payments", "-o", "json"))["instances"][0]["status"])
        cli("tls", "renew", f"{PKI}/checks.pem", "--dir", str(PKI))
        wait_for(fingerprint((PKI / "checks.pem").read_bytes()), lambda: backend.calls[-1])


def main() -> None:
    cli("tls", "create-ca", "--dir", str(PKI))
    for service in ("payments", "blog", "shop"):
        cli("tls", "create-cert", "service", service, "--dir", str(PKI))
    options = ["--instance-ca", CA, "--client-cert", OWN[0], "--client-key", OWN[1]]
    with contextlib.ExitStack() as stack:
        clients = {
            "envoy-delta": through_envoy("envoy-mutual", *options),
            "envoy-sotw": through_envoy("envoy-mutual-sotw", *options, variant="GRPC"),
            "grpcio": through_grpc(*options),
            "sdk": through_sdk(CA, *OWN),
        }
        callers = {name: stack.enter_context(client) for name, client in clients.items()}
        for name, test in selected_tests(globals()):
            test(callers)
            print(f"passed: {name}", flush=True)


if sys.argv[1:] == ["client"]:
    run_grpc_client()
elif __name__ == "__main__":
    main()
