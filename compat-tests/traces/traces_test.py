"""Sends a call with a `traceparent` header, and checks the spans that the member exports to an in-memory collector."""

import os
import subprocess
import time
from concurrent import futures

import grpc
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2, trace_service_pb2_grpc
from ports import free_port

from quorate.v1 import znodes_pb2, znodes_pb2_grpc

WORK = os.environ["WORK"]
TRACE = "0af7651916cd43dd8448eb211c80319c"


class Collector(trace_service_pb2_grpc.TraceServiceServicer):
    def __init__(self) -> None:
        self.spans = []

    def Export(self, request, context):
        for resource in request.resource_spans:
            for scope in resource.scope_spans:
                self.spans += scope.spans
        return trace_service_pb2.ExportTraceServiceResponse()


def main() -> None:
    collector, server = Collector(), grpc.server(futures.ThreadPoolExecutor(2))
    trace_service_pb2_grpc.add_TraceServiceServicer_to_server(collector, server)
    at = server.add_insecure_port("127.0.0.1:0")
    server.start()
    clients, peers, http = (free_port() for _ in range(3))
    command = [os.environ["QUORATED"], "serve", "--member-id", "1", "--data-dir", os.path.join(WORK, "data")]
    command += ["--client-listen", f"127.0.0.1:{clients}", "--peer-listen", f"127.0.0.1:{peers}"]
    command += ["--http-listen", f"127.0.0.1:{http}", "--disk-reserve-mb", "1", "--otlp-endpoint", f"http://127.0.0.1:{at}"]
    with open(os.path.join(WORK, "server.log"), "w", encoding="utf-8") as log:
        member = subprocess.Popen(command, stderr=log)
    try:
        znodes = znodes_pb2_grpc.ZnodesStub(grpc.insecure_channel(f"127.0.0.1:{clients}"))
        header = [("traceparent", f"00-{TRACE}-b7ad6b7169203331-01")]
        deadline = time.monotonic() + 30
        while True:
            try:
                znodes.Create(znodes_pb2.CreateRequest(path="/traced"), metadata=header, timeout=5)
                break
            except grpc.RpcError as error:
                assert time.monotonic() < deadline, error
                time.sleep(0.1)
    finally:
        member.terminate()
        member.wait(timeout=20)
    own = {span.name: span for span in collector.spans if span.trace_id.hex() == TRACE}
    assert {"Znodes/Create", "commit and apply"} <= own.keys(), [span.name for span in collector.spans]
    assert own["commit and apply"].parent_span_id == own["Znodes/Create"].span_id
    print("passed: a call is part of its caller's trace")
    server.stop(None)


main()
