"""Tests mutual TLS with third-party clients. run.sh starts the cluster and creates the certificates."""

import os
import subprocess
import sys
import threading
import time
import traceback
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import grpc
from kazoo.client import KazooClient
from kazoo.exceptions import NoAuthError
from kazoo.handlers.threading import KazooTimeoutError
from kazoo.security import ACL, Id
from ports import free_port
from programs import Program
from selection import selected_tests

from quorate.v1 import cluster_pb2, cluster_pb2_grpc, registry_pb2, registry_pb2_grpc, znodes_pb2, znodes_pb2_grpc

GRPC = f"localhost:{os.environ['QUORATE_PORT']}"
ZOOKEEPER = f"localhost:{os.environ['ZOOKEEPER_PORT']}"
CERTIFICATES = Path(os.environ["CERTIFICATES"])
ENVOY = os.environ["ENVOY"]
GRPCURL = os.environ["GRPCURL"]
QUORATE = os.environ["QUORATE"]
FOREIGN = Path(os.environ["FOREIGN"])
CALL_TIMEOUT = 15.0  # per-call timeout in seconds


def channel(name, directory=CERTIFICATES):
    """Opens a TLS channel with the named client certificate, or without one if `name` is None."""
    ca = (CERTIFICATES / "ca.pem").read_bytes()
    key = (directory / f"{name}-key.pem").read_bytes() if name else None
    certificate = (directory / f"{name}.pem").read_bytes() if name else None
    return grpc.secure_channel(GRPC, grpc.ssl_channel_credentials(ca, key, certificate))


def kazoo(name):
    return KazooClient(
        hosts=ZOOKEEPER,
        use_ssl=True,
        ca=str(CERTIFICATES / "ca.pem"),
        certfile=str(CERTIFICATES / f"{name}.pem"),
        keyfile=str(CERTIFICATES / f"{name}-key.pem"),
    )


def expect_error(call):
    """Runs a call that must fail, and returns its gRPC status code and message."""
    try:
        call()
    except grpc.RpcError as error:
        return error.code(), error.details()
    raise AssertionError("the call should have been rejected")


def expect_get_error(connection, path):
    request = znodes_pb2.GetRequest(path=path)
    return expect_error(lambda: znodes_pb2_grpc.ZnodesStub(connection).Get(request, timeout=CALL_TIMEOUT))


def test_grpcio_connects_with_a_certificate():
    with channel("web") as web:
        znodes = znodes_pb2_grpc.ZnodesStub(web)
        znodes.Create(znodes_pb2.CreateRequest(path="/grpc", data=b"x"), timeout=CALL_TIMEOUT)
        assert znodes.Get(znodes_pb2.GetRequest(path="/grpc"), timeout=CALL_TIMEOUT).data == b"x"


def test_clients_without_a_trusted_certificate_are_rejected():
    for outsider in [channel(None), channel("web", FOREIGN)]:
        code, _ = expect_get_error(outsider, "/")
        assert code == grpc.StatusCode.UNAVAILABLE, code
        outsider.close()


def test_plaintext_is_rejected_with_an_explanation():
    with grpc.insecure_channel(GRPC) as plain:
        code, message = expect_get_error(plain, "/")
        assert code == grpc.StatusCode.INVALID_ARGUMENT and "requires TLS" in message, (code, message)


def test_a_client_without_a_role_cannot_administer_the_cluster():
    with channel("web") as web:
        cluster = cluster_pb2_grpc.ClusterStub(web)
        code, message = expect_error(lambda: cluster.RemoveMember(cluster_pb2.RemoveMemberRequest(id=3), timeout=CALL_TIMEOUT))
        assert code == grpc.StatusCode.PERMISSION_DENIED and "role admin" in message, (code, message)
    with channel("client") as developer:
        status = cluster_pb2_grpc.ClusterStub(developer).Status(cluster_pb2.StatusRequest(), timeout=CALL_TIMEOUT)
        assert status.certificate_end_ms > 0 and not status.administration_is_open, status


def test_an_acl_matches_a_certificate_on_both_frontends():
    web = kazoo("web")
    web.start(timeout=CALL_TIMEOUT)
    mine = ACL(31, Id("spiffe", "spiffe://quorate.internal/client/web"))
    web.create("/mine", b"x", acl=[mine])
    web.stop()
    other = kazoo("other")
    other.start(timeout=CALL_TIMEOUT)
    try:
        other.get("/mine")
        raise AssertionError("a client with a different certificate could read the node")
    except NoAuthError:
        pass
    other.stop()
    request = znodes_pb2.GetRequest(path="/mine")
    with channel("web") as owner:
        assert znodes_pb2_grpc.ZnodesStub(owner).Get(request, timeout=CALL_TIMEOUT).data == b"x"
    with channel("other") as outsider:
        code, _ = expect_get_error(outsider, "/mine")
        assert code == grpc.StatusCode.PERMISSION_DENIED, code


def test_kazoo_without_tls_is_rejected():
    plain = KazooClient(hosts=ZOOKEEPER)
    try:
        plain.start(timeout=3)
        raise AssertionError("the plaintext connection should have been rejected")
    except KazooTimeoutError:
        pass
    finally:
        plain.stop()


def test_openssl_verifies_each_port():
    client = ["-cert", CERTIFICATES / "web.pem", "-key", CERTIFICATES / "web-key.pem"]
    http = f"localhost:{int(os.environ['QUORATE_PORT']) + 80}"
    for address, protocol in [(GRPC, "h2"), (http, "http/1.1")]:
        command = ["openssl", "s_client", "-connect", address, "-alpn", protocol, "-CAfile", CERTIFICATES / "ca.pem"]
        command += ["-verify_return_error", "-verify_hostname", "localhost", *client]
        done = subprocess.run(command, input=b"", capture_output=True, timeout=CALL_TIMEOUT, check=True)
        output = done.stdout.decode()
        assert "Verify return code: 0 (ok)" in output and f"ALPN protocol: {protocol}" in output, output


class Hello(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.send_header("Content-Length", "5")
        self.end_headers()
        self.wfile.write(b"hello")

    def log_message(self, *_):
        pass


def test_envoy_discovers_services_with_a_certificate():
    if not ENVOY:
        print("       skipped: ENVOY is not set")
        return
    server = ThreadingHTTPServer(("127.0.0.1", 0), Hello)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    with channel("web") as web:
        instance = registry_pb2.Instance(id="h-1", address="127.0.0.1", ports={"main": server.server_port})
        request = registry_pb2.RegisterRequest(service="hello", instance=instance)
        registry_pb2_grpc.RegistryStub(web).Register(request, timeout=CALL_TIMEOUT)
    listen = f"127.0.0.1:{free_port()}"
    quorate = [QUORATE, "--endpoints", GRPC, "--tls-ca", CERTIFICATES / "ca.pem"]
    quorate += ["--tls-cert", CERTIFICATES / "web.pem", "--tls-key", CERTIFICATES / "web-key.pem"]
    config = subprocess.run([*quorate, "xds", "bootstrap", "--envoy", "--listen", listen], capture_output=True, check=True)
    path = Path(os.environ["WORK"]) / "envoy.json"
    path.write_bytes(config.stdout)
    command = [ENVOY, "-c", path, "--concurrency", "1", "--disable-hot-restart", "-l", "error"]
    with Program("envoy", command, int(listen.split(":")[1]), path.parent):
        deadline = time.monotonic() + CALL_TIMEOUT
        http_request = urllib.request.Request(f"http://{listen}/", headers={"Host": "hello"})
        while True:
            try:
                assert urllib.request.urlopen(http_request, timeout=CALL_TIMEOUT).read() == b"hello"
                return
            except OSError as error:
                assert time.monotonic() < deadline, f"Envoy did not discover the service: {error}"
                time.sleep(0.1)


def test_envoy_rejects_a_member_whose_certificate_has_another_name():
    if not ENVOY:
        print("       skipped: ENVOY is not set")
        return
    quorate = [QUORATE, "--tls-ca", CERTIFICATES / "ca.pem", "--tls-server-name", "elsewhere.example"]
    quorate += ["--tls-cert", CERTIFICATES / "web.pem", "--tls-key", CERTIFICATES / "web-key.pem"]
    quorate += ["xds", "bootstrap", "--envoy", "--server", GRPC.replace("localhost", "127.0.0.1")]
    config = subprocess.run([*quorate, "--listen", f"127.0.0.1:{free_port()}"], capture_output=True, check=True, text=True)
    command = ["timeout", "30", ENVOY, "--config-yaml", config.stdout, "--concurrency", "1", "--disable-hot-restart", "-l", "debug"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True, errors="replace") as envoy:
        is_rejected = any("verify cert failed" in line and "SAN" in line for line in envoy.stderr)
        envoy.terminate()
    assert is_rejected, "Envoy did not reject the certificate's names"


def test_grpcurl_lists_and_calls():
    if not GRPCURL:
        print("       skipped: grpcurl is not available")
        return
    files = ["-cacert", CERTIFICATES / "ca.pem", "-cert", CERTIFICATES / "web.pem", "-key", CERTIFICATES / "web-key.pem"]

    def grpcurl(*args):
        return subprocess.run([GRPCURL, *files, *args], capture_output=True, check=True, timeout=CALL_TIMEOUT, text=True).stdout

    assert "quorate.v1.Znodes" in grpcurl(GRPC, "list")
    output = grpcurl("-d", '{"path": "/"}', GRPC, "quorate.v1.Znodes/Get")
    assert '"stat"' in output, output


def main():
    failed = 0
    for name, test in selected_tests(globals()):
        try:
            test()
            print(f"ok     {name[5:].replace('_', ' ')}")
        except Exception:  # noqa: BLE001 - report the failure and run the remaining tests
            failed += 1
            print(f"FAILED {name[5:].replace('_', ' ')}")
            traceback.print_exc()
    sys.exit(1 if failed else 0)


main()
