#!/usr/bin/env bash
# Lints and tests the package with a debug build, which shares its dependencies with `cargo quick-build`, and runs it
# under the fault harness. Arguments go to pytest.
#
# QUORATED=path     use this server
# TOOLS=directory   use the binding, the SDK's examples and the harness that are built there
set -euo pipefail
here="$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)"
cd "$here/../.."
if [[ -z ${TOOLS:-} ]]; then
  PYO3_BUILD_EXTENSION_MODULE=1 cargo quick-build --locked -p quorate-python -p jepsen-tests -p quorate --lib --bins --example owners
  TOOLS=$(realpath "${CARGO_TARGET_DIR:-target}/debug")
fi
QUORATED=${QUORATED:-$TOOLS/quorated}
# shellcheck source=compat-tests/generated.sh
. compat-tests/generated.sh
export TOOLS PATH=$work/venv/bin:$PATH PYTHONDONTWRITEBYTECODE=1 RUFF_NO_CACHE=true

cd "$here"
ruff check
ruff format --check
mypy --cache-dir "$work/mypy" quorate tests examples

installed=$(python -c 'import site; print(site.getsitepackages()[0])')/quorate
cp -r quorate "$installed"
cp "$TOOLS/libquorate_python.so" "$installed/_native.abi3.so"
cd "$work"
pytest -q -p no:cacheprovider -p quorate.pytest_plugin --basetemp "$work/tests" "$here/tests" "$@"
(cd "$root" && QUORATED=$QUORATED cargo cluster-test --locked --quiet --test manual -- --ignored the_tutorial_with_python)
"$TOOLS/jepsen-tests" run --workload python --nemesis kill-leader,partition-halves --time 15s --seed 2 --workers 4 --folder run
