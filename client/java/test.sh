#!/usr/bin/env bash
# Tests the library against real members, and lints it, its examples and its Javadoc. Requires a JDK and Maven.
# Arguments go to Maven, such as -Dtest=LocksTest.
#
# QUORATED=path     use this server instead of making a debug build; `quorate` must be in the same directory
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=compat-tests/processes.sh
. "$here/../../compat-tests/processes.sh"
find_programs
work=$(mktemp -d)
trap 'jobs -p | xargs --no-run-if-empty kill || true; wait; rm -rf "$work"' EXIT
cd "$here"
export MAVEN_OPTS=${MAVEN_OPTS:--XX:TieredStopAtLevel=1 -XX:+UseSerialGC}

# These tests use one endpoint, so further members would only slow them down. compat-tests/libraries tests failover.
start_dev --members 1 --consul-port 0
ADMIN_SOCKET=$(find "$work/data" -name admin.sock -print -quit)
export ADMIN_SOCKET
mkdir -p target
QUORATE_ENDPOINTS=127.0.0.1:$port flock target/lock mvn --batch-mode --quiet test dependency:build-classpath \
  -Dmdep.outputFile=target/classpath -DargLine="$MAVEN_OPTS" "$@" || fail "the library's tests"
touch target/classpath

# Maven would apply these checks to the generated stubs too.
options=(-J-XX:TieredStopAtLevel=1 -encoding UTF-8 -Werror -cp "target/classes:$(<target/classpath)")
sources=(src/*/java/quorate/client/*.java ../examples/java/*.java ../../compat-tests/libraries/java/*.java)
sources+=(../examples/java/counter/src/*/java/example/*.java)
javac "${options[@]}" -Xlint:all -d "$work/classes" "${sources[@]}"
javadoc "${options[@]}" -Xdoclint:all,-missing -quiet -d "$work/javadoc" src/main/java/quorate/client/*.java
if grep --line-number '.\{121\}' "${sources[@]}"; then fail "these lines exceed 120 columns"; fi
echo "passed: the Java library"
