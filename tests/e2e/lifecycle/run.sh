#!/usr/bin/env bash
# Runs the manual's procedures on the production guide's cluster: under load, in seeded orders, and each twice.
# Requires user namespaces and iproute2. Arguments go to pytest, and ../runner.sh lists the common variables.
#
# SEEDS=numbers     the orders to run; comma-separated (default 1,2,3,4,5)
# PROCEDURES=names  run exactly these procedures instead, in this order; comma-separated
set -euo pipefail
# shellcheck source=compat-tests/runner.sh
. "$(dirname "$0")/../runner.sh"
unset "${!QUORATE_@}"
PATH=$(dirname "$QUORATED"):$PATH TIMEOUT=${TIMEOUT:-1800} run_tests "$@"
