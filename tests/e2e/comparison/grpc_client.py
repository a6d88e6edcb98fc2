"""Performs gRPC calls and their retries on one member, and keeps the leases that they return."""

import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

import grpc
from google.protobuf.json_format import MessageToDict
from grpc_status import rpc_status

from quorate.v1.common_pb2 import ErrorDetail, ErrorKind
from support.polling import TIMEOUT, eventually

from .member import Member
from .workload import Outcome, stable

QUEUEING = ("Locks.Acquire", "Elections.Campaign")


@dataclass
class Call:
    """A request without the values that differ between members. Sending it again is a retry."""

    method: str
    fields: dict[str, Any]
    # The number of the call whose lease this one passes, and the fields to overwrite in that lease.
    lease_of: int | None = None
    lease_changes: dict[str, Any] = field(default_factory=dict)
    number: int = 0
    caller: str = "team"
    has_id: bool = True


def may_wait(call: Call) -> bool:
    return call.method in QUEUEING and "wait_ms" not in call.fields


class GrpcClient:
    """At most one call waits for a lock at a time, so that the team's watches show whether it has begun to wait."""

    def __init__(self, member: Member) -> None:
        self.member = member
        self.started_ms = int(time.time() * 1000)
        self.leases: dict[int, dict[str, Any]] = {}
        self.tokens: dict[tuple[int | None, str], int] = {}
        self.grants: dict[int | None, list[Any]] = {}
        self.waiter: tuple[Call, Any] | None = None

    def send(self, call: Call) -> Outcome:
        """Returns once the call has ended or waits for a lock. Of a stream, it reads only the first response."""
        if self.needs_watch(call):
            self.cancel()
        stub = self.member.stub(self.member.channel, call.method)
        request = self.request(call)
        if may_wait(call):
            self.waiter = (call, stub.future(request))
            outcome = self.waiter_outcome()
            if outcome["status"] != "waiting":
                self.waiter = None
            return outcome
        if self.member.method(call.method).server_streaming:
            stream = stub(request, TIMEOUT)
            outcome = self.outcome(call, lambda: next(stream))
            stream.cancel()
            self.wait_for_no_watches()
            return outcome
        return self.outcome(call, lambda: stub(request, TIMEOUT))

    def needs_watch(self, call: Call) -> bool:
        """Returns whether the call ends the waiter, because the count of watches can show only one call's progress."""
        return may_wait(call) or bool(self.member.method(call.method).server_streaming)

    def cancel(self) -> Outcome:
        if self.waiter:
            self.waiter[1].cancel()
            self.waiter = None
            self.wait_for_no_watches()
        return {}

    def wait_for_no_watches(self) -> None:
        eventually(lambda: self.member.usage()["watches"], 0, interval=0.002)

    def waiter_outcome(self) -> Outcome:
        if not self.waiter:
            return {"status": "absent"}
        call, future = self.waiter

        def is_waiting() -> bool:
            nodes = sorted(self.member.nodes().items())
            queue = [data for path, data in nodes if path.startswith(call.fields["path"] + "/")]
            # A call can hold a watch briefly even though the lock is free.
            if not queue or queue[0] == marker(call.number):
                return False
            return self.member.usage()["watches"] > 0

        eventually(lambda: future.done() or is_waiting(), interval=0.002)
        return self.outcome(call, future.result) if future.done() else {"status": "waiting"}

    def request(self, call: Call) -> dict[str, Any]:
        fields = dict(call.fields)
        known = self.member.method(call.method).input_type.fields_by_name
        token = self.member.tokens[call.caller]
        if token and "credentials" in known:
            fields["credentials"] = [{"scheme": "token", "credential": token.encode()}]
        if call.has_id and "request_id" in known:
            fields["request_id"] = {"issued_at_ms": self.started_ms, "nonce": call.number.to_bytes(16)}
        if call.lease_of is not None:
            fields["lease"] = self.leases.get(call.lease_of, {}) | call.lease_changes
        if call.method == "Locks.Dequeue":
            fields["token"] = self.tokens.get((call.lease_of, fields["path"]), 1)
        if call.method == "Shards.Renew":
            grants = self.grants.get(call.lease_of, [])
            fields["confirmed"] = [grant for grant in grants if not grant.revoked]
            fields["released"] = [grant for grant in grants if grant.revoked]
        return fields

    def outcome(self, call: Call, receive: Callable[[], Any]) -> Outcome:
        """Returns the status and the response."""
        try:
            response = receive()
        except grpc.RpcError as error:
            detail = ErrorDetail()
            if status := rpc_status.from_call(error):
                status.details[0].Unpack(detail)
            kind = ErrorKind.Name(detail.kind).removeprefix("ERROR_KIND_")
            return {"status": f"{error.code().name}/{kind}", "operation": detail.operation}
        result = MessageToDict(response, preserving_proto_field_name=True)
        if "lease" in result:
            self.leases[call.number] = {key.name: value for key, value in response.lease.ListFields()}
            self.tokens[call.number, call.fields.get("path", "")] = response.lease.token
        if call.method == "Locks.Enqueue":
            self.tokens[call.lease_of, call.fields["path"]] = response.token
        if call.method == "Shards.Renew":
            self.grants[call.lease_of] = list(response.shards)
            result["locks"] = sorted(response.locks)
        # A service's version is a zxid.
        volatile = ["version"] if call.method.startswith("Registry.") else []
        return {"status": "OK", "response": stable(result, *volatile)}


def marker(number: int) -> bytes:
    """Returns the data by which the node of a call is recognised."""
    return f"call {number}".encode()
