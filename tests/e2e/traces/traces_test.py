"""Sends a call with a `traceparent` header, and checks the spans that the member exports to an in-memory collector."""

from concurrent import futures

import grpc
import pytest
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2

from quorate.v1 import znodes_pb2, znodes_pb2_grpc
from support.cluster import Cluster

pytestmark = pytest.mark.all_features
TRACE = "0af7651916cd43dd8448eb211c80319c"


def test_a_call_is_part_of_its_callers_trace(stack):
    spans = []

    def export(request, _):
        for resource in trace_service_pb2.ExportTraceServiceRequest.FromString(request).resource_spans:
            # These stubs have the former name of the field `scope_spans`.
            for scope in resource.instrumentation_library_spans:
                spans.extend(scope.spans)
        return b""

    service = trace_service_pb2.DESCRIPTOR.services_by_name["TraceService"].full_name
    collector = grpc.method_handlers_generic_handler(service, {"Export": grpc.unary_unary_rpc_method_handler(export)})
    server = grpc.server(futures.ThreadPoolExecutor(2), [collector])
    at = server.add_insecure_port("127.0.0.1:0")
    server.start()
    stack.callback(server.stop, None)
    with Cluster(1, f"--otlp-endpoint=http://127.0.0.1:{at}") as cluster:
        znodes = znodes_pb2_grpc.ZnodesStub(grpc.insecure_channel(cluster.endpoints[0]))
        header = [("traceparent", f"00-{TRACE}-b7ad6b7169203331-01")]
        znodes.Create(znodes_pb2.CreateRequest(path="/traced"), metadata=header, timeout=30)
        # A graceful shutdown exports the remaining spans.
        cluster.processes[0].terminate()
        cluster.processes[0].wait(timeout=20)
    own = {span.name: span for span in spans if span.trace_id.hex() == TRACE}
    assert {"Znodes/Create", "commit and apply"} <= own.keys(), [span.name for span in spans]
    assert own["commit and apply"].parent_span_id == own["Znodes/Create"].span_id
