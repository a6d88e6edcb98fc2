"""Starts a second cluster for client tests. The cluster under test, `east`, links to it, by default as `west`."""

import grpc

from quorate.v1 import links_pb2, links_pb2_grpc, registry_pb2_grpc

from .cluster import Cluster

CALL_TIMEOUT = 20.0


class Linked:
    """A context manager that runs the linked cluster and yields a client of its registry."""

    def __init__(self, endpoint: str, service: str, namespace: str = "", name: str = "west") -> None:
        self.endpoint, self.service, self.namespace, self.name = endpoint, service, namespace, name

    def __enter__(self) -> registry_pb2_grpc.RegistryStub:
        self.cluster = Cluster(1).__enter__()
        remote = grpc.insecure_channel(self.cluster.endpoints[0])
        export = links_pb2.ExportRequest(namespace=self.namespace, service=self.service, to="east")
        links_pb2_grpc.LinksStub(remote).Export(export, timeout=CALL_TIMEOUT)
        link = links_pb2.Link(name=self.name, endpoints=self.cluster.endpoints, own_name="east")
        local = links_pb2_grpc.LinksStub(grpc.insecure_channel(self.endpoint))
        local.Create(links_pb2.CreateLinkRequest(link=link, replace=True), timeout=CALL_TIMEOUT)
        return registry_pb2_grpc.RegistryStub(remote)

    def __exit__(self, *error: object) -> None:
        self.cluster.__exit__(*error)
