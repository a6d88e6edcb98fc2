#!/usr/bin/env bash
# Drives the Go and Java libraries through faults, beside the Rust and Python SDKs. Requires Go, a JDK and Maven.
# Arguments go to pytest, and runner.sh lists further variables.
#
# QUORATE_RELEASED=path  the directory with past releases, for the test of an upgrade
# WHEEL=path             use this Python SDK instead of building it
# SHARDED_COUNTER=path   use this build of the Rust example sharded_counter. An empty value skips its test
set -euo pipefail
# shellcheck source=compat-tests/runner.sh
. "$(dirname "$0")/../runner.sh"
export DRIVERS=$work/drivers MAVEN_OPTS=${MAVEN_OPTS:--XX:TieredStopAtLevel=1 -XX:+UseSerialGC}
mkdir "$DRIVERS"
"$here/go/build.sh" "$DRIVERS/go"
"$here/java/build.sh" "$DRIVERS/java"

# is_selected MODULE: returns whether this run includes the module, and therefore needs its programs.
is_selected() { [[ -z ${TESTS:-} || " $TESTS " == *" $1 "* ]]; }

install_released() {
  mkdir "$installed"
  git -C "$root" archive "$released" client/go client/java proto/proto compat-tests/libraries | tar -x -C "$installed"
}

if is_selected generations_test; then
  # shellcheck source=jepsen-tests/released/releases.sh
  . "$root/jepsen-tests/released/releases.sh"
  released=${release_commits[0.7.0]}
  install_once libraries "$released" install_released
  sources=$installed/compat-tests/libraries
  "$sources/go/build.sh" "$DRIVERS/go-released"
  "$sources/java/build.sh" "$DRIVERS/java-released"
  go build -C "$here/go" -o "$DRIVERS/go-rebuilt" "$sources"/go/*.go
  "$root/client/java/build-program.sh" "$sources/java/Driver.java" "$DRIVERS/java-rebuilt"
fi
if is_selected sharing_test || is_selected caches_test; then
  PYTHON=$python "$here/python/build.sh" "$DRIVERS/python" "$here/python/main.py"
fi
if is_selected counters_test; then "$here/build-counters.sh" "$DRIVERS"; fi
if { is_selected sharing_test || is_selected counters_test; } && [[ ! -v SHARDED_COUNTER ]]; then
  cd "$root"
  cargo quick-build --locked --quiet -p quorate --example sharded_counter
  SHARDED_COUNTER=${CARGO_TARGET_DIR:-target}/debug/examples/sharded_counter
fi
SHARDED_COUNTER=${SHARDED_COUNTER:+$(realpath "$SHARDED_COUNTER")}
export SHARDED_COUNTER
run_tests "$@"
