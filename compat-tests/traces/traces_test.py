"""Sends a call with a `traceparent` header, and checks the spans that the member exports to an in-memory collector."""

from concurrent import futures

import grpc
from cluster import Cluster
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2, trace_service_pb2_grpc

from quorate.v1 import znodes_pb2, znodes_pb2_grpc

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
    with Cluster(1, f"--otlp-endpoint=http://127.0.0.1:{at}") as cluster:
        znodes = znodes_pb2_grpc.ZnodesStub(grpc.insecure_channel(cluster.endpoints[0]))
        header = [("traceparent", f"00-{TRACE}-b7ad6b7169203331-01")]
        znodes.Create(znodes_pb2.CreateRequest(path="/traced"), metadata=header, timeout=30)
        # A graceful shutdown exports the remaining spans.
        cluster.processes[0].terminate()
        cluster.processes[0].wait(timeout=20)
    own = {span.name: span for span in collector.spans if span.trace_id.hex() == TRACE}
    assert {"Znodes/Create", "commit and apply"} <= own.keys(), [span.name for span in collector.spans]
    assert own["commit and apply"].parent_span_id == own["Znodes/Create"].span_id
    print("passed: a call is part of its caller's trace")
    server.stop(None)


main()
