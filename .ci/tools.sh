# shellcheck shell=bash
# Installs and finds what the checks need. Source it in the root of the checkout.
# shellcheck source=.ci/runner.sh
. .ci/runner.sh
# shellcheck source=jepsen-tests/released/releases.sh
. jepsen-tests/released/releases.sh

# shellcheck disable=SC2034
debug=$target/debug
# Nothing is compiled twice here, so incremental compilation would only cost time and disk space.
export CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_CODEGEN_UNITS=4
released=$(realpath --canonicalize-missing "${QUORATE_RELEASED:-$target/released}")
# The tests run in other directories.
if [[ -n ${QUORATE_RELEASED:-} ]]; then QUORATE_RELEASED=$released; fi

# Installs Debian packages if one is missing, without starting their services.
system_packages() {
  local installed
  installed=$(dpkg-query --show --showformat '${db:Status-Status}\n' "$@" 2>/dev/null | grep -cx installed || true)
  if ((installed == $#)); then return; fi
  # One unreachable source fails the update. That matters only if the installation fails too.
  apt-get update --quiet || echo "some package lists could not be updated" >&2
  RUNLEVEL=1 DEBIAN_FRONTEND=noninteractive apt-get install --yes --quiet --no-install-recommends \
    --option DPkg::Lock::Timeout=600 "$@"
}

# Installs the packages of all checks of a change together, because apt allows only one installation at a time.
common_packages() {
  once system_packages shellcheck libkrb5-dev libclang-dev prometheus chromium bind9-dnsutils haproxy iproute2 \
    default-jdk-headless maven libzookeeper-java python3-kazoo
}

# conda_tool PROGRAM PACKAGE: installs a conda-forge package into the target directory if its program is missing.
conda_tool() {
  PATH+=:$target/$1/bin
  if ! command -v "$1" >/dev/null && command -v micromamba >/dev/null; then
    # The caller decides what to do without the program.
    micromamba create --yes --quiet --prefix "$target/$1" --channel conda-forge "$2" >/dev/null || true
  fi
}

# Installs a subcommand of cargo if it is missing.
cargo_tool() {
  conda_tool "cargo-$1" "cargo-$1"
  if ! cargo "$1" --version >/dev/null 2>&1; then
    # Optimising the tool would take much longer than running it once.
    CARGO_PROFILE_RELEASE_OPT_LEVEL=0 CARGO_PROFILE_RELEASE_LTO=off cargo install "cargo-$1" --locked
  fi
}

# Gives the tests the binaries of the last release, and builds them if they are missing.
use_release() {
  export QUORATE_RELEASED=$released
  flock "$target/checks/released.lock" jepsen-tests/released/build.sh
}

# pytest_within MINUTES ARGUMENT...: runs a selection of tests/ with the pinned pytest, as a part of the check.
pytest_within() {
  local python
  python=$(python3 tests/support/tools.py)
  part within "$1" "$python" -m pytest --quiet "${@:2}"
}

# ignored_tests REASON: prints the fault harness's tests whose #[ignore] gives a reason that starts like this.
# Fails if there is none, because an empty filter would select every test.
ignored_tests() {
  find jepsen-tests -name '*.rs' -exec sed --quiet --regexp-extended \
    "/^ *#\[ignore = \"$1/,/fn /s/.*fn (\w+).*/\1/p" {} + | grep .
}
