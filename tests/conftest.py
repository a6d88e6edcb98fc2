"""Prepares a run of any part of the tests. docs/internals/testing.md describes the suites and their variables."""

from support import environment

# The plugins and the suites import packages that this installs.
environment.prepare()

pytest_plugins = ["pytest_timeout", "support.fixtures", "support.namespaces", "support.omissions"]
