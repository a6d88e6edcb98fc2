"""Builds a module's programs before its tests, so that no compiler competes with a client's heartbeats."""

import pytest

from . import programs


@pytest.fixture(scope="module", autouse=True)
def built_programs(request):
    for name in getattr(request.module, "DRIVERS", ()):
        programs.driver(name)
    for language in getattr(request.module, "COUNTERS", ()):
        programs.counter(language)
