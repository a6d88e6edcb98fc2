"""Waits for a result that a test expects."""

import time
from collections.abc import Callable
from typing import TypeVar

TIMEOUT = 60
ANY_TRUE = object()
T = TypeVar("T")


def eventually(
    poll: Callable[[], T],
    expected: object = ANY_TRUE,
    *,
    seconds: float = TIMEOUT,
    interval: float = 0.05,
    ignoring: type[Exception] | tuple[type[Exception], ...] = (),
) -> T:
    """Polls until the result equals `expected`, or by default until it is true, and returns it.

    An exception in `ignoring` counts as a wrong result. Any other one ends the wait.
    """
    deadline = time.monotonic() + seconds
    while True:
        try:
            found = poll()
            if found if expected is ANY_TRUE else found == expected:
                return found
            last: object = found
        except ignoring as error:
            last = error
        if time.monotonic() >= deadline:
            wanted = "a true result" if expected is ANY_TRUE else repr(expected)
            raise AssertionError(f"expected {wanted} within {seconds} s, but last got {last!r}")
        time.sleep(interval)
