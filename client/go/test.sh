#!/usr/bin/env bash
# Lints the library, and runs its tests against real members. Arguments go to go test, such as -run Lock.
#
# QUORATED=path     use this server instead of making a debug build; `quorate` must be in the same directory
set -euo pipefail
tests=$(dirname "$0")/../../tests
python=$(python3 "$tests/support/tools.py")
SUITE_FLAGS=${*@Q} exec "$python" -m pytest -qsx "$tests/e2e/client_suites/go_test.py" -k "own_tests or linters"
