"""Kills the member that serves xDS to each client, under load. No call may fail, no client may reconnect to a backend,
and the clients must receive updates again after the member restarts.
"""

import os
import sys
import time

import grpc
from callers import Clients, Instances, Load, xds_clients
from cluster import Cluster
from members import wait_until_ready

from quorate.v1 import registry_pb2_grpc

# The member is down while these calls run. After minutes, a gRPC client's reconnect backoff exceeds the test's timeout.
CALLS = min(int(os.environ.get("CALLS", "4000")), 4000)


def main(members: Cluster) -> None:
    registries = [registry_pb2_grpc.RegistryStub(grpc.insecure_channel(endpoint)) for endpoint in members.endpoints]
    clients = Clients(members.endpoints[0])
    try:
        instances = Instances(registries[1], "steady")
        expected = [instances.start(name) for name in ("a", "b", "c")]
        callers = clients.of("steady")
        for caller in callers.values():
            caller.wait_for_backends(expected)
        # The gRPC clients use the first member. Each Envoy connects to any member, so it may need a round of its own.
        while callers:
            member_of = {client["node"]: client["member"] - 1 for client in xds_clients(",".join(members.endpoints), callers)}
            victim = min(member_of[name] for name in callers)
            affected = [name for name in callers if member_of[name] == victim]
            before = set(instances.connections)
            with Load(callers, CALLS) as load:
                time.sleep(1)
                members.kill(victim)
                time.sleep(5)
            print(f"  {load.check()} calls while the member of {', '.join(affected)} was killed, and none failed")
            assert instances.connections == before, instances.connections - before
            members.start(victim)
            instances.registry = registries[(victim + 1) % 3]
            wait_until_ready(instances.registry)
            expected.append(instances.start(f"later-{len(expected)}"))
            took = {name: caller.wait_for_backends(expected) for name, caller in callers.items()}
            print("  updates after the restart: " + ", ".join(f"{name} {seconds:.1f} s" for name, seconds in took.items()))
            wait_until_ready(registries[victim])
            callers = {name: caller for name, caller in callers.items() if name not in affected}
        print("passed: killing the xDS member does not affect calls")
    finally:
        clients.stop()


with Cluster(3) as cluster:
    main(cluster)
sys.stdout.flush()
os._exit(0)  # do not wait for gRPC's background threads
