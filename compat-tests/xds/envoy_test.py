"""Tests HTTP traffic through an Envoy with the printed configuration: protocols, TLS and the policy's limits."""

import os
import socket
import ssl
import subprocess
from concurrent import futures

from callers import WORK, envoy, quorate
from selection import selected_tests
from web import Backend, get, wait_for

ENDPOINTS = f"127.0.0.1:{os.environ['QUORATE_PORT']}"


def register(service, name, backend, protocol):
    options = ["--address", "127.0.0.1", "--port", str(backend.server_port), "--protocol", protocol, "--persistent"]
    quorate(ENDPOINTS, "service", "register", service, name, *options)
    return backend


def self_signed(name):
    """Returns the path of a new certificate, and a server context that presents it."""
    certificate, key = f"{WORK}/{name}.pem", f"{WORK}/{name}-key.pem"
    command = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", f"/CN={name}"]
    subprocess.run([*command, "-keyout", key, "-out", certificate], check=True, capture_output=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    return certificate, context


def test_websockets_and_http2_callers_reach_an_http1_instance(proxy):
    backend = register("plain", "a", Backend(), "http")
    wait_for(backend.server_port, lambda: get(proxy, "plain"))
    with socket.create_connection(("127.0.0.1", proxy.port), 20) as connection, connection.makefile("rb") as responses:
        connection.sendall(b"GET / HTTP/1.1\r\nHost: plain\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
        assert b" 101 " in (status := responses.readline()), status
        while responses.readline().strip():
            pass
        connection.sendall(b"echo\n")
        assert responses.readline() == b"echo\n"
    curl = ["curl", "--silent", "--noproxy", "*", "--http2-prior-knowledge", "-H", "Host: plain", f"http://127.0.0.1:{proxy.port}/"]
    assert subprocess.run(curl, check=True, capture_output=True, text=True, timeout=20).stdout == str(backend.server_port)


def test_tls_instances_are_reached_beside_plain_ones_and_verified_on_request(proxy):
    certificate, trusted = self_signed("trusted")
    trusted.minimum_version = ssl.TLSVersion.TLSv1_3
    backends = [register("mixed", "a", Backend(), "http"), register("mixed", "b", Backend(trusted), "https")]
    stranger = register("stranger", "a", Backend(self_signed("stranger")[1]), "https")
    ports = {backend.server_port for backend in backends}
    wait_for(ports, lambda: {get(proxy, "mixed") for _ in range(6)})
    wait_for(stranger.server_port, lambda: get(proxy, "stranger"))
    with envoy(ENDPOINTS, "envoy-verifying", "--instance-ca", certificate, "--no-instance-name-check") as verifying:
        wait_for(ports, lambda: {get(verifying, "mixed") for _ in range(6)})
        assert get(verifying, "stranger") == "503"


def test_a_release_without_instances_leaves_the_others_their_shares_and_keys(proxy):
    backends = {release: Backend() for release in ("v1", "v2", "canary")}
    ports = {release: backend.server_port for release, backend in backends.items()}
    for release, port in ports.items():
        options = ["--address=127.0.0.1", f"--port={port}", "--protocol=http", f"--release={release}", "--persistent"]
        for service in ("keyed-canary", "canary"):
            quorate(ENDPOINTS, "service", "register", service, release, *options)

    def owners(service):
        return [get(proxy, service, key=str(key)) for key in range(300)]

    quorate(ENDPOINTS, "service", "policy", "canary", "--split=v1=9,v2=1,canary=90")
    quorate(ENDPOINTS, "service", "policy", "keyed-canary", "--balancing=ring-hash", "--split=v1=45,v2=45,canary=10")
    wait_for(True, lambda: 0 < owners("keyed-canary").count(ports["canary"]) < 50)
    before = owners("keyed-canary")
    for service in ("keyed-canary", "canary"):
        quorate(ENDPOINTS, "service", "deregister", service, "canary")
        wait_for({ports["v1"], ports["v2"]}, lambda service=service: set(owners(service)))
    moved = {old for old, new in zip(before, owners("keyed-canary"), strict=True) if old != new}
    assert moved == {ports["canary"]}, moved
    assert 15 <= owners("canary").count(ports["v2"]) <= 50


def test_the_rate_limit_applies(proxy):
    backend = register("limited", "a", Backend(), "http")
    quorate(ENDPOINTS, "service", "policy", "limited", "--rate-limit", "1:3")
    wait_for({backend.server_port, "429"}, lambda: {get(proxy, "limited") for _ in range(10)})
    quorate(ENDPOINTS, "service", "policy", "limited", "--rate-limit", "none")
    wait_for({backend.server_port}, lambda: {get(proxy, "limited") for _ in range(20)})


def test_the_circuit_breaker_applies(proxy):
    quorate(ENDPOINTS, "service", "policy", "guarded", "--circuit-breaker", "2:1")
    backend = register("guarded", "a", Backend(), "http")
    wait_for(backend.server_port, lambda: get(proxy, "guarded"))
    with futures.ThreadPoolExecutor(10) as pool:
        try:
            calls = [pool.submit(get, proxy, "guarded", "/held") for _ in range(2)]
            wait_for(2, lambda: len(backend.held))
            calls += [pool.submit(get, proxy, "guarded", "/held") for _ in range(8)]
            # Two requests are in flight. Envoy's queue holds the policy's one, and two for connections being opened.
            wait_for(["503"] * 5, lambda: [call.result() for call in calls if call.done()])
            assert len(backend.held) == 2
        finally:
            backend.released.set()
    assert [call.result() for call in calls].count(backend.server_port) == 5


def test_the_retry_budget_applies(proxy):
    quorate(ENDPOINTS, "service", "policy", "flaky", "--eject-after", "0")
    closed = register("flaky", "closed", Backend(), "http")
    closed.shutdown()
    closed.server_close()
    backend = register("flaky", "open", Backend(), "http")
    wait_for({backend.server_port}, lambda: {get(proxy, "flaky") for _ in range(10)})
    # One request in flight earns a tenth of a retry.
    quorate(ENDPOINTS, "service", "policy", "flaky", "--retries", "100:0:3")
    wait_for({backend.server_port, "503"}, lambda: {get(proxy, "flaky") for _ in range(10)})


def main():
    with envoy(ENDPOINTS, "envoy-http") as proxy:
        for name, test in selected_tests(globals()):
            test(proxy)
            print(f"passed: {name}", flush=True)


main()
