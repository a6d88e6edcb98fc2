#!/usr/bin/env bash
# Uses the command line and the server's settings as a newcomer would.
# Arguments go to pytest, and ../runner.sh lists the common variables.
set -euo pipefail
# shellcheck source=compat-tests/runner.sh
. "$(dirname "$0")/../runner.sh"
run_tests "$@"
