#!/usr/bin/env bash
# Tests login by JWT on every frontend, with tokens from PyJWT.
# Arguments go to pytest, and ../runner.sh lists the common variables.
set -euo pipefail
# shellcheck source=compat-tests/runner.sh
. "$(dirname "$0")/../runner.sh"
run_tests "$@"
