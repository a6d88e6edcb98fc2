"""A real cluster for an application's tests. `quorate.pytest_plugin` provides it as a fixture."""

from __future__ import annotations

import os
from contextlib import ExitStack
from typing import TYPE_CHECKING

from . import _native, _process, aio
from ._blocking import Client

if TYPE_CHECKING:
    from typing_extensions import Self

__all__ = ["DevCluster"]


class DevCluster:
    """A `quorated dev` process with one member on free loopback ports. Leaving its block stops it."""

    def __init__(self, program: str | os.PathLike[str] | None = None) -> None:
        """Start `program`, else the one that QUORATED names, else `quorated` from the PATH.

        Raises BadArgumentsError if it cannot be run, and UnavailableError, with its log, if it does not become ready.
        """
        _process.start()
        self._native = _native.start_cluster(program).wait()
        self._cleanup = ExitStack()
        self._cleanup.callback(self._native.close)

    @property
    def endpoint(self) -> str:
        """The member's HOST:PORT."""
        return self._native.endpoint()

    @property
    def log(self) -> str:
        """What the member has logged so far."""
        return self._native.log()

    def client(self) -> Client:
        """Open a session with the default options, whatever the environment says. It closes with the cluster."""
        return self._cleanup.enter_context(Client(self._native.client().wait()))

    def expire_session(self, client: Client | aio.Client) -> None:
        """End a client's session as an expiry does, and return once the client has noticed."""
        self._native.expire_session(client._native).wait()

    def close(self) -> None:
        """Stop the process, and delete its data."""
        self._cleanup.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
