"""Lints each library, and runs the tests in its directory of client/ against real members.

SUITE_FLAGS=flags   further arguments for `go test`, Maven or the SDK's pytest
"""
