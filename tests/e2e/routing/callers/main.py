"""The Python SDK's caller. The SDK only picks instances, so this program makes its own connections."""

import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import cache, partial

import grpc
from google.protobuf.wrappers_pb2 import StringValue

import quorate

REQUEST = StringValue(value="python").SerializeToString()
endpoints, zone = sys.argv[1:3]
client = quorate.connect(endpoints)
opened = ExitStack()


@cache
def channel(endpoint: str) -> grpc.Channel:
    return opened.enter_context(grpc.insecure_channel(endpoint, [("grpc.max_reconnect_backoff_ms", 1000)]))


def call(service: quorate.Service, method: str, header: str, key: str) -> str:
    headers = {} if header == "-" else dict([header.split(":")])
    try:
        with service.pick(None if key == "-" else key, path=method, headers=headers) as instance:
            response = channel(instance.endpoint).unary_unary(method)(REQUEST)
        return f"{key}={StringValue.FromString(response).value}"
    except grpc.RpcError as error:
        code = error.code()
    except quorate.ThrottledError:
        code = grpc.StatusCode.RESOURCE_EXHAUSTED
    except quorate.UnavailableError:
        code = grpc.StatusCode.UNAVAILABLE
    return f"{key}={code.value[0]}"


for line in sys.stdin:
    match line.split():
        case ["open", name, *_]:
            opened.close()
            channel.cache_clear()
            # An open service replaces an expired session itself, but a new one needs a live session.
            client.ensure_session()
            service = opened.enter_context(client.follow(name, zone=zone))
            print("ok", flush=True)
        case ["call", method, header, concurrency, *keys]:
            with ThreadPoolExecutor(int(concurrency)) as threads:
                print("ok", *threads.map(partial(call, service, method, header), keys), flush=True)
        case _:
            sys.exit(f"unknown command: {line}")
