#!/usr/bin/env bash
# Checks that a member exports spans to an OpenTelemetry collector, and that they join the caller's trace.
# The server must be built with the default features. Arguments go to pytest; ../runner.sh lists the variables.
set -euo pipefail
# shellcheck source=compat-tests/runner.sh
. "$(dirname "$0")/../runner.sh"
run_tests "$@"
