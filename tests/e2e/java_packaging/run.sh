#!/usr/bin/env bash
# Builds Java applications outside the checkout from the release's Maven repository, and runs them. Requires a JDK and
# Maven. Arguments go to pytest, and runner.sh lists further variables.
#
# MAVEN_REPOSITORY=path   use this output of client/java/package.sh instead of building it
set -euo pipefail
# shellcheck source=compat-tests/runner.sh
. "$(dirname "$0")/../runner.sh"
export MAVEN_OPTS=${MAVEN_OPTS:--XX:TieredStopAtLevel=1 -XX:+UseSerialGC}
if [[ -z ${MAVEN_REPOSITORY:-} ]]; then "$root/client/java/package.sh" "$work/maven"; fi
MAVEN_REPOSITORY=$(realpath "${MAVEN_REPOSITORY:-$work/maven}")
export MAVEN_REPOSITORY
run_tests "$@"
