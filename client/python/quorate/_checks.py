"""The health checks of a registration."""

from __future__ import annotations

from dataclasses import KW_ONLY, dataclass
from typing import Literal


@dataclass(frozen=True)
class Check:
    """A health check that the cluster runs. The instance gets no traffic until all its checks pass."""

    kind: Literal["tcp", "http", "grpc", "ttl"]
    """A `ttl` check probes nothing. It fails unless `Registration.report` is called at least once per `interval`."""
    target: str = ""
    """The path of an `http` check, or the service of a `grpc` check."""
    _: KW_ONLY
    id: str = ""
    """The check's id, which must be unique within the instance. The default is its kind."""
    port: str = ""
    """The name of the port to probe, if it is not the main one."""
    tls: bool = False
    interval: float = 10
    timeout: float | None = None
    """The time limit of a probe. The default is 2 s, or the interval if that is shorter."""
    rise: int = 2
    """The number of successes in a row after which the check passes."""
    fall: int = 3
    """The number of failures in a row after which the check is critical."""
    remove_after: float = 0
    """If this is not 0, the cluster deregisters an instance whose check has been critical for so long."""
