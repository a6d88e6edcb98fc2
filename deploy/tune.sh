#!/usr/bin/env bash
# Builds quorated with profile-guided optimisation: makes an instrumented build, runs a training load on three members on
# loopback, and rebuilds with the collected profile. Installs quorated in target/tuned. Needs Python 3.11.
# The steps follow https://doc.rust-lang.org/rustc/profile-guided-optimization.html
#
# Arguments are passed to cargo, for example `--no-default-features`.
# --print-profdata        only print the llvm-profdata that would be used, or nothing if there is none
# LLVM_PROFDATA=program   path of llvm-profdata, if it is neither installed by rustup nor on PATH
set -euo pipefail
cd "$(dirname "$0")/.."
mkdir -p "${CARGO_TARGET_DIR:-target}"
target=$(cd "${CARGO_TARGET_DIR:-target}" && pwd)
host=$(rustc -vV | sed -n 's/^host: //p')
llvm=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')

# llvm-profdata must match rustc's LLVM version, because the profile format changes between versions.
profdata=
for program in "${LLVM_PROFDATA:-}" "$(rustc --print sysroot)/lib/rustlib/$host/bin/llvm-profdata" "llvm-profdata-$llvm" llvm-profdata; do
  if [[ $("$program" --version 2>/dev/null) == *"version $llvm."* ]]; then
    profdata=$program
    break
  fi
done
if [[ ${1:-} == --print-profdata ]]; then
  echo "$profdata"
  exit
fi
if [[ -z $profdata ]]; then
  echo "tune.sh needs llvm-profdata of LLVM $llvm: run 'rustup component add llvm-tools' or 'apt-get install llvm-$llvm'" >&2
  exit 1
fi

work=$(mktemp -d "$target/tuning.XXXXXX")
trap 'rm -r "$work"' EXIT
built=$work/$host/dist/quorated
options=("$@")
read -ra own_flags <<<"${RUSTFLAGS:-}"

# Builds quorated with the given rustc flags. --target keeps them from applying to build scripts and proc macros.
build() {
  local flags
  flags=$(printf '%s\037' ${own_flags[@]+"${own_flags[@]}"} "$@")
  CARGO_ENCODED_RUSTFLAGS=${flags%?} \
    cargo build --locked --profile dist -p quorate-server --target "$host" --target-dir "$work" ${options[@]+"${options[@]}"}
}

echo "1/4 building the load generator" >&2
cargo build --locked --profile dist -p quorate-bench

echo "2/4 building the instrumented server" >&2
build "-Cprofile-generate=$work/profile"

echo "3/4 running the training load" >&2
QUORATED=$built RUST_CLIENT=$target/dist/quorate-bench bench/run.py train
"$profdata" merge --output "$work/profile.profdata" "$work/profile"

echo "4/4 building the optimised server" >&2
tuning=("-Cprofile-use=$work/profile.profdata")
# Keep cold code in a separate section, so that it is never paged in. lld (this target's linker) needs a flag; GNU ld does not.
if [[ $host == x86_64-unknown-linux-gnu ]]; then tuning+=("-Clink-arg=-Wl,-z,keep-text-section-prefix"); fi
build "${tuning[@]}"

mkdir -p "$target/tuned"
install "$built" "$target/tuned"
# The benchmark names the build in the captions of its tables.
echo profile-guided >"$target/tuned/build.txt"
echo "$target/tuned/quorated"
