"""Starts a second cluster for client tests. The cluster under test, `east`, links to it, by default as `west`."""

import os
import subprocess
import tempfile
import time
from types import TracebackType

import grpc
from ports import dev_port

from quorate.v1 import links_pb2, links_pb2_grpc, registry_pb2_grpc

CALL_TIMEOUT = 20.0


class Linked:
    """A context manager that runs the linked cluster and yields a client of its registry."""

    def __init__(self, endpoint: str, service: str, namespace: str = "", name: str = "west") -> None:
        self.endpoint, self.service, self.namespace, self.name = endpoint, service, namespace, name

    def __enter__(self) -> registry_pb2_grpc.RegistryStub:
        port = dev_port(1)
        # pylint: disable-next=consider-using-with
        self.directory = tempfile.TemporaryDirectory(dir=os.environ["WORK"])
        command = [os.environ["QUORATED"], "dev", "--members", "1", "--port", str(port), "--data-dir", self.directory.name]
        # pylint: disable-next=consider-using-with
        self.process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        remote = grpc.insecure_channel(f"127.0.0.1:{port}")
        export = links_pb2.ExportRequest(namespace=self.namespace, service=self.service, to="east")
        began = time.monotonic()
        while True:
            try:
                links_pb2_grpc.LinksStub(remote).Export(export, timeout=CALL_TIMEOUT, wait_for_ready=True)
                break
            except grpc.RpcError:
                # The member has not finished bootstrapping yet.
                assert time.monotonic() - began < 60, "the linked cluster did not start within 60 s"
        link = links_pb2.Link(name=self.name, endpoints=[f"127.0.0.1:{port}"], own_name="east")
        local = links_pb2_grpc.LinksStub(grpc.insecure_channel(self.endpoint))
        local.Create(links_pb2.CreateLinkRequest(link=link, replace=True), timeout=CALL_TIMEOUT)
        return registry_pb2_grpc.RegistryStub(remote)

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.process.terminate()
        self.process.wait(timeout=60)
        self.directory.cleanup()
