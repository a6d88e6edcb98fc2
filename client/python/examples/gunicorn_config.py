"""Registers a gunicorn server once for all its workers, and drains it before they stop.

    SERVICE=web INSTANCE=web-1 gunicorn --config gunicorn_config.py --workers 4 --bind 10.0.0.1:8000 app:app

The master process owns the registration, so workers can crash, restart and be reloaded without affecting it. A worker
that needs a client connects by itself. Set ADDRESS if callers cannot reach the server at the address that it binds.
"""

import os
import time
from typing import Any

import quorate

DRAIN_SECONDS = float(os.environ.get("DRAIN_SECONDS", "5"))
"""How long the workers go on serving after SIGTERM, while callers learn of the drain."""


def when_ready(server: Any) -> None:
    host, port = server.LISTENERS[0].getsockname()[:2]
    service, instance, address = os.environ["SERVICE"], os.environ["INSTANCE"], os.environ.get("ADDRESS", host)
    # The client closes when the master exits, which deregisters the instance.
    server.quorate = quorate.connect()
    registration = server.quorate.register(service, instance, address, port, generation=time.time_ns())
    stop = server.handle_term

    def drain_then_stop() -> None:
        try:
            registration.drain(DRAIN_SECONDS + server.cfg.graceful_timeout)
            time.sleep(DRAIN_SECONDS)
        except quorate.Error as error:
            server.log.warning("Cannot drain: %s", error)
        stop()

    # gunicorn has no hook that runs before it closes its listeners.
    server.handle_term = drain_then_stop
