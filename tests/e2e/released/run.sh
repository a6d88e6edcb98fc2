#!/usr/bin/env bash
# Starts three members on the data that each release's cluster stored, and checks that nothing is missing.
# Arguments go to pytest, and ../runner.sh lists the common variables.
set -euo pipefail
# shellcheck source=compat-tests/runner.sh
. "$(dirname "$0")/../runner.sh"
# The data contains the members' ports, so only one run at a time can use it.
wrapper=(flock "${TMPDIR:-/tmp}/quorate-released-ports.lock")
run_tests "$@"
