"""Selects the tests of a script."""

import os
from collections.abc import Callable, Mapping
from typing import Any


def selected_tests(scope: Mapping[str, Any]) -> list[tuple[str, Callable[..., None]]]:
    """Returns the functions `test_*` in `scope` with their names, in order of definition.

    The environment variable ONLY restricts them to `test_PREFIX*`, for each of its comma-separated prefixes.
    """
    prefixes = tuple(f"test_{prefix}" for prefix in os.environ.get("ONLY", "").split(","))
    for prefix in prefixes:
        assert any(name.startswith(prefix) for name in scope), f"no test starts with {prefix}"
    return [(name, test) for name, test in scope.items() if name.startswith(prefixes)]
