#!/usr/bin/env bash
# Runs the manual's procedures that restore, copy and recover, beside locks of the SDK, of kazoo and of Consul's API, and
# copies random trees along every path. Also tests the commands that inspect a tree, and the shipped alerts.
# Requires Prometheus. Arguments go to pytest, and ../runner.sh lists the common variables.
#
# --slow            also restore beside Patroni; requires PostgreSQL, and patroni[consul] on PATH
# TREES=number      number of random trees; SEED=number selects them
set -euo pipefail
# shellcheck source=compat-tests/runner.sh
. "$(dirname "$0")/../runner.sh"
PYTHONPATH+=:$here/../consul
TIMEOUT=${TIMEOUT:-$((600 + 30 * ${TREES:-0}))} run_tests "$@"
