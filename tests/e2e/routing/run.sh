#!/usr/bin/env bash
# Calls services through all four libraries, under each setting of a policy. Requires Go, a JDK and Maven.
# Arguments go to pytest, and ../runner.sh lists further variables.
#
# LANGUAGES=names    test only these. Default: "rust python go java"
# WHEEL=path         use this Python SDK instead of building it
# RUST_CALLER=path   use this build of the Rust example caller
set -euo pipefail
# shellcheck source=compat-tests/runner.sh
. "$(dirname "$0")/../runner.sh"
export LANGUAGES=${LANGUAGES:-rust python go java} CALLERS=$work/callers
export PYTHONPATH=$PYTHONPATH:$root/compat-tests/xds
mkdir "$CALLERS"
cd "$root"
for language in $LANGUAGES; do
  case $language in
  rust)
    [[ -n ${RUST_CALLER:-} ]] || cargo quick-build --locked --quiet -p quorate --example caller
    ln -s "$(realpath "${RUST_CALLER:-${CARGO_TARGET_DIR:-target}/debug/examples/caller}")" "$CALLERS/rust"
    ;;
  python) PYTHON=$python compat-tests/libraries/python/build.sh "$CALLERS/python" "$here/callers/main.py" ;;
  go) compat-tests/libraries/go/build.sh "$CALLERS/go" ./caller ;;
  java) client/java/build-program.sh "$here/callers/Caller.java" "$CALLERS/java" ;;
  *) fail "unknown language: $language" ;;
  esac
done
run_tests "$@"
