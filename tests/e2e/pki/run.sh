#!/usr/bin/env bash
# Tests certificates from openssl and keytool, their renewal and revocation, and how clients learn of a denial.
# Requires openssl 3 and keytool. Arguments go to pytest, and ../runner.sh lists the common variables.
#
# SKIP=pkcs12       skip the files that need this build feature
set -euo pipefail
# shellcheck source=compat-tests/runner.sh
. "$(dirname "$0")/../runner.sh"
unset "${!QUORATE_@}"
PATH=$(dirname "$QUORATED"):$PATH run_tests "$@"
