"""Takes each option of `connect` from its argument, else from the environment, else from a named cluster."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Literal

from . import _native, _process
from ._errors import BadArgumentsError
from ._native import Call

DEV_ENDPOINTS = "127.0.0.1:7400,127.0.0.1:7410,127.0.0.1:7420"
UNITS = {"ms": 0.001, "s": 1, "m": 60, "h": 3600, "d": 86400}
FALSE = {"", "0", "f", "false", "n", "no", "off"}


def connect(
    endpoints: str | Sequence[str] | None = None,
    *,
    session_timeout: float = 10,
    connect_timeout: float | None = None,
    cluster: str | None = None,
    auth: str | Sequence[str] | None = None,
    tls_ca: str | os.PathLike[str] | None = None,
    tls_cert: str | os.PathLike[str] | None = None,
    tls_key: str | os.PathLike[str] | None = None,
    tls_server_name: str | None = None,
    chroot: str = "",
    consistency: Literal["linearizable", "session"] | None = None,
    compression: Literal["none", "gzip", "zstd"] | None = None,
    label: str | None = None,
) -> Call[_native.Client]:
    """Open a session. Options default to the command-line tool's variables, such as QUORATE_ENDPOINTS.

    Args:
        endpoints: The members' HOST:PORT, as a list or separated by commas.
        session_timeout: How many seconds the session and its locks outlive a lost connection.
        connect_timeout: How many seconds to try before raising UnavailableError.
        cluster: A name in ~/.config/quorate/config.toml, whose settings then override the variables.
        auth: Credentials, each "token:TOKEN", "user:NAME:PASSWORD", "digest:NAME:PASSWORD" or "@FILE".
        tls_ca: The PEM file of the members' CA. An https:// endpoint without it uses the system's CAs.
        tls_cert: The PEM file of the client's certificate, which is read again for each connection.
        tls_key: The PEM file of its key, unless `tls_cert` contains that.
        tls_server_name: The name in the members' certificates, if it is not their host.
        chroot: A prefix for all paths.
        consistency: "session" reads from the member's own state, without a quorum.
        compression: For slow links.
        label: The name by which operators know this client, in at most 256 bytes. The default is program@host:pid.
    """
    name = cluster or variable("cluster") or None
    has_endpoints = endpoints is not None or variable("endpoints")
    named = (_native.named_cluster(name) if name or not has_endpoints else None) or {}

    def is_named(option: str) -> bool:
        return bool(named.get(option) and (cluster or not variable(option)))

    def default(option: str) -> str | None:
        return named[option] if is_named(option) else variable(option) or None

    def file(given: str | os.PathLike[str] | None, option: str, from_named: bool) -> Path | None:
        if from_named and not given:
            return Path(named["directory"], named[option].expanduser()) if named[option] else None
        # Absolute, because the file is read again after the process may have changed its directory.
        return Path(path).absolute() if (path := given or variable(option)) else None

    # Other endpoints may be another cluster's, which must not get this credential.
    has_named_auth = named.get("auth_file") and endpoints is None and is_named("endpoints")
    if auth is None and has_named_auth and (cluster or not variable("auth")):
        auth = f"@{file(None, 'auth_file', from_named=True)}"
    if endpoints is None:
        endpoints = default("endpoints") or DEV_ENDPOINTS
    if auth is None:
        auth = variable("auth") or []
    compressions = [each for each in ("zstd", "gzip") if variable(each).lower() not in FALSE]
    compressions += [each for each in ("zstd", "gzip") if named.get(each)]
    options = {
        "endpoints": [each.strip() for each in (endpoints.split(",") if isinstance(endpoints, str) else endpoints)],
        "session_timeout": session_timeout,
        "connect_timeout": default_timeout() if connect_timeout is None else connect_timeout,
        "auth": [auth] if isinstance(auth, str) else auth,
        "chroot": chroot,
        "label": label,
        "program": program(),
        "consistency": consistency or variable("consistency") or "linearizable",
        "compression": compression or [*compressions, "none"][0],
        "tls_ca": file(tls_ca, "tls_ca", is_named("tls_ca")),
        "tls_cert": file(tls_cert, "tls_cert", is_named("tls_cert")),
        # A named cluster's key matches only its own certificate.
        "tls_key": file(tls_key, "tls_key", is_named("tls_cert") and not tls_cert),
        "tls_server_name": tls_server_name or default("tls_server_name"),
    }
    if tls_key and not options["tls_cert"]:
        raise BadArgumentsError("tls_key needs tls_cert")
    _process.start()
    return _native.connect(options)


def program() -> str:
    """Return the name of the running script or package, and never one of its arguments."""
    script = Path(sys.argv[0] if sys.argv else "")
    name = script.parent.name if script.name == "__main__.py" else script.name
    return "python" if name in ("", "-", "-c") else name.encode(errors="replace").decode()


def variable(option: str) -> str:
    return os.environ.get(f"QUORATE_{option.upper()}", "")


def default_timeout() -> float:
    if match := re.fullmatch(r"(\d+)(ms|[smhd])", variable("timeout") or "15s"):
        return int(match[1]) * UNITS[match[2]]
    raise BadArgumentsError("QUORATE_TIMEOUT must be a number and a unit, such as 500ms or 30s")
