#!/usr/bin/env bash
# Lets a team leak each resource through each protocol beside another team, and makes the mistakes that must not open a
# cluster or expose a secret. Requires openssl and prlimit.
# Arguments go to pytest, and ../runner.sh lists the common variables.
set -euo pipefail
# shellcheck source=compat-tests/runner.sh
. "$(dirname "$0")/../runner.sh"
TIMEOUT=${TIMEOUT:-600} run_tests "$@"
