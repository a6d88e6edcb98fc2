#!/usr/bin/env bash
# Runs the last release's tests of a library against this tree's library, except those in internal-tests.txt.
# It puts the library into a copy of the release, so it needs the release's commit.
# usage: compat-tests/comparison/libraries.sh go|java|python [ARGUMENT...]
#
# Further arguments go to go test, Maven or pytest.
#
# QUORATED=path     use this server instead of making a debug build; `quorate` must be in the same directory
# TOOLS=directory   for Python, use the binding and the SDK's examples that are built there
set -euo pipefail
[[ ${1:-} =~ ^(go|java|python)$ ]] || { echo "usage: $0 go|java|python [ARGUMENT...]" >&2 && exit 2; }
here=$(cd "$(dirname "$0")" && pwd)
root=$(cd "$here/../.." && pwd)
# shellcheck source=compat-tests/processes.sh
. "$root/compat-tests/processes.sh"
# shellcheck source=jepsen-tests/released/releases.sh
. "$root/jepsen-tests/released/releases.sh"
find_programs
copy=$(mktemp -d)
trap 'rm -rf -- "$copy"' EXIT

git -C "$root" archive "${release_commits[$last_release]}" -- . ':!jepsen-tests' | tar --extract --directory "$copy"
while read -r file reason; do
  [[ $file == client/$1/* ]] || continue
  echo "skipped: $file $reason"
  rm "$copy/$file"
done <"$here/internal-tests.txt"

test_go() {
  find "$copy/client/go" -name '*.go' ! -name '*_test.go' -delete
  tar --create --directory "$root" --exclude '*_test.go' --exclude test.sh client/go | tar --extract --directory "$copy"
  "$copy/client/go/test.sh" "$@"
}

test_java() {
  local part
  for part in client/java/src/main client/java/pom.xml proto/proto; do
    rm -r "${copy:?}/$part"
    cp -r "$root/$part" "$copy/$part"
  done
  "$copy/client/java/test.sh" "$@"
}

# The release's test.sh is not used here, because it also builds and runs the release's fault harness.
test_python() {
  local package
  if [[ -z ${TOOLS:-} ]]; then
    cd "$root"
    PYO3_BUILD_EXTENSION_MODULE=1 cargo quick-build --locked -p quorate-python -p quorate --lib --example owners
    TOOLS=${CARGO_TARGET_DIR:-target}/debug
  fi
  TOOLS=$(realpath "$TOOLS")
  cd "$copy"
  python3 -m venv venv
  export TOOLS PATH=$copy/venv/bin:$PATH
  python -m pip install --quiet --disable-pip-version-check -r client/python/requirements.txt
  package=$(python -c 'import site; print(site.getsitepackages()[0])')/quorate
  rm -r client/python/quorate
  cp -r "$root/client/python/quorate" "$package"
  cp "$TOOLS/libquorate_python.so" "$package/_native.abi3.so"
  pytest --quiet -p quorate.pytest_plugin --basetemp "$copy/temporary" client/python/tests "$@"
}

"test_$1" "${@:2}"
echo "passed: the $1 tests of release $last_release"
